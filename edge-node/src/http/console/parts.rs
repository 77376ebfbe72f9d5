//! Building blocks of the pages: tables, lists and form fields.

use maud::{Markup, html};
use std::time::Duration;
use weir_admin::text::moment::format_time;
use weir_admin::text::units::{format_age, format_count};

/// A table. A head that starts with `#` marks a numeric column; `rows` holds the `tr` elements.
pub fn table(label: &str, heads: &[&str], rows: Markup) -> Markup {
    html! {
        div.scroll tabindex="0" role="region" aria-label=(label) {
            table {
                thead {
                    tr {
                        @for head in heads {
                            @match head.strip_prefix('#') {
                                Some(head) => th.n scope="col" { (head) },
                                None => th scope="col" { (head) },
                            }
                        }
                    }
                }
                tbody { (rows) }
            }
        }
    }
}

/// A table with more columns than fit a phone, which shows each row as a block instead.
pub fn wide_table(label: &str, heads: &[&str], rows: Markup) -> Markup {
    html! { div.stacked { (table(label, heads, rows)) } }
}

pub fn facts(pairs: &[(&str, String)]) -> Markup {
    html! { dl { @for (name, value) in pairs { dt { (name) } dd { (value) } } } }
}

pub fn field(name: &str, label: &str, value: &str) -> Markup {
    html! { label { (label) input name=(name) value=(value) autocomplete="off"; } }
}

/// A text field that must be filled in.
pub fn required(name: &str, label: &str) -> Markup {
    html! { label { (label) input name=(name) autocomplete="off" required; } }
}

/// A field for a new password, which the browser neither shows nor fills in.
pub fn password(label: &str) -> Markup {
    html! {
        label {
            (label)
            input name="password" type="password" autocomplete="new-password" required;
        }
    }
}

pub fn checkbox(name: &str, label: &str) -> Markup {
    switch(name, label, false)
}

/// A checkbox that shows a current value.
pub fn switch(name: &str, label: &str, is_on: bool) -> Markup {
    html! { label.tick { input name=(name) type="checkbox" value="1" checked[is_on]; (label) } }
}

pub fn choice(name: &str, label: &str, options: &[(&str, &str)], chosen: &str) -> Markup {
    html! {
        label {
            (label)
            select name=(name) {
                @for (value, text) in options {
                    option value=(value) selected[*value == chosen] { (text) }
                }
            }
        }
    }
}

/// A button that acts on one item. It is a form of its own, so it needs no script.
pub fn button(action: &str, name: &str, text: &str) -> Markup {
    html! {
        form.small method="post" action=(action) {
            input type="hidden" name="name" value=(name);
            button aria-label=(format!("{text} {name}")) { (text) }
        }
    }
}

/// A timestamp in UTC, which the script converts to the browser's time zone.
pub fn time(ms: i64) -> Markup {
    let text = u64::try_from(ms).map(format_time).unwrap_or_default();
    html! { time datetime=(text) { (text.replace('T', " ").trim_end_matches('Z')) } }
}

pub fn ago(ms: i64, now: i64) -> String {
    format_age(Duration::from_millis(now.saturating_sub(ms).max(0) as u64))
}

/// Formats a rate. An unknown rate is a dash, not zero.
pub fn rate(per_second: Option<f64>) -> String {
    match per_second {
        None => "–".into(),
        Some(rate) if rate > 0.0 && rate < 10.0 => format!("{rate:.1}"),
        Some(rate) => format_count(rate.round() as u64),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_from_a_device_is_escaped() {
        let evil = "\"><script>alert(1)</script>";
        for markup in
            [field("a", evil, evil), button("topics?do=x", evil, "Go"), required("a", evil)]
        {
            assert!(!markup.into_string().contains("<script"));
        }
    }

    #[test]
    fn an_unknown_rate_is_not_shown_as_zero() {
        assert_eq!([rate(None), rate(Some(0.0)), rate(Some(0.25))], ["–", "0", "0.2"]);
        assert_eq!(rate(Some(12345.6)), "12,346");
    }
}
