//! Short lists of sensors for other pages: the silent ones, and those of one device.
//!
//! These pages must also appear when the log cannot be read, and may stay open all day. They
//! therefore read only briefly in each update, and give up on a read that hangs.

use super::{gaps, sensor_row, sensor_table, sorted};
use crate::http::browse::{self, Selection};
use crate::http::console::Context;
use maud::{Markup, html};
use std::time::Duration;
use weir_admin::readings::{Coverage, Kinds, View};
use weir_admin::text::counted;
use weir_admin::text::units::format_count;
use weir_client::escaped;
use weir_net::runtime::within;

const READ_TIME: Duration = Duration::from_millis(150);
const TIMEOUT: Duration = Duration::from_secs(1);
const SILENT_ROWS_MAX: usize = 5;
const PUBLISHED_ROWS_MAX: usize = 10;

/// Returns the number of silent sensors that were found, and the overview's section about them.
pub async fn silent(context: &Context<'_>) -> (usize, Markup) {
    let selection = Selection { kinds: Kinds::Silent, ..Selection::default() };
    let found = read(context, selection, &silent_section).await;
    found.unwrap_or_else(|| (0, html! { p.soft { "Still checking for silent sensors." } }))
}

/// The topics that a device has published to, each with its own latest value.
pub async fn published(context: &Context<'_>, client_id: &str) -> Markup {
    let selection = Selection { device: Some(client_id), ..Selection::default() };
    let found = read(context, selection, &published_list).await;
    let (count, list) = found.unwrap_or_else(|| (0, html! { p { "Still reading the log." } }));
    html! {
        section.sensors {
            div.heading {
                h3 { "Publishes" }
                @if count > PUBLISHED_ROWS_MAX {
                    a href={ "readings?device=" (escaped(client_id)) } {
                        "Show all " (counted(count, "topic"))
                    }
                }
            }
            (list)
        }
    }
}

/// Returns the number of selected sensors and their rendering, or `None` after the timeout.
async fn read(
    context: &Context<'_>,
    selection: Selection<'_>,
    render: &dyn Fn(&View<'_>) -> Markup,
) -> Option<(usize, Markup)> {
    let show = |view: &View<'_>| (view.count(), render(view));
    // No user is waiting for the update of an open page, so it may take longer.
    let factor = if context.memory.is_stream { 3 } else { 1 };
    let (time, timeout) = (factor * READ_TIME, factor * TIMEOUT);
    let read = browse::readings(context.state, context.access, (selection, time), show);
    let failed = |error| (0, html! { p.soft { (format!("The sensors cannot be read: {error}")) } });
    Some(within(timeout, read).await?.unwrap_or_else(failed))
}

fn silent_section(view: &View<'_>) -> Markup {
    let sensors = counted(view.sensor_count(), "sensor");
    // A sensor that has just stopped matters more than a test message from last week.
    let sorted = sorted(view, &|at| {
        (view.sensor(at).interval_ms().is_none(), view.sensor(at).timestamp().saturating_neg())
    });
    let rows = html! {
        @for (_, at) in sorted.iter().take(SILENT_ROWS_MAX) { (sensor_row(view, *at, 0, None)) }
    };
    html! {
        @if view.count() > 0 {
            section.sensors.problem {
                div.heading {
                    h2 { "Silent sensors" }
                    @if view.count() > SILENT_ROWS_MAX {
                        a href="readings?silent=1" {
                            "Show all " (format_count(view.count() as u64))
                        }
                    } @else {
                        a href="readings" { (view.count()) " of " (sensors) }
                    }
                }
                (sensor_table("Silent sensors", "Sensor", rows))
                (gaps(view))
            }
        } @else if *view.coverage() != Coverage::Complete || view.is_full() {
            (gaps(view))
        } @else if view.sensor_count() > 0 {
            p.soft { a href="readings" { (sensors) } ", none silent." }
        } @else {
            p.soft { "No sensors yet. They appear when a device publishes a reading." }
        }
    }
}

fn published_list(view: &View<'_>) -> Markup {
    let sorted = sorted(view, &|at| {
        (view.sensor(at).is_auxiliary(), i64::from(!view.sensor(at).is_silent()))
    });
    // Auxiliary topics follow the sensors only if all of them fit.
    let shown = match view.sensor_count() {
        sensors @ 1..PUBLISHED_ROWS_MAX if view.count() > PUBLISHED_ROWS_MAX => sensors,
        _ => PUBLISHED_ROWS_MAX,
    };
    let rows = html! {
        @for (_, at) in sorted.iter().take(shown) { (sensor_row(view, *at, 0, None)) }
    };
    html! {
        @if view.count() > 0 { (sensor_table("Publishes", "Topic", rows)) }
        @else { p { "No messages from this device were found in the log." } }
        (gaps(view))
    }
}
