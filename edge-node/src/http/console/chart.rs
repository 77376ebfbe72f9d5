//! Time series charts. The server sends the points, and `chart.js` draws them with uPlot.

use super::files;
use maud::{Markup, html};
use serde::Serialize;

/// One line of a chart, with a value or a gap for each time.
#[derive(Serialize)]
pub struct Line<'a> {
    pub label: &'a str,
    pub values: &'a [Option<f64>],
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Unit {
    Number,
    /// A whole number, on an axis that starts at zero.
    Count,
    Bytes,
    /// 0 or 1, drawn as steps. The words name the two states.
    States([&'static str; 2]),
}

/// A chart of `lines` over `times`, which are in ascending milliseconds since 1970.
///
/// The style sheet's `--chart-height` sets its height. If an enclosing element has a `data-zoom`
/// address, a zoomed chart links to it with the parameters `since` and `until`.
pub fn chart(title: &str, unit: Unit, times: &[i64], lines: &[Line<'_>]) -> Markup {
    let data = serde_json::json!({ "unit": unit, "times": times, "lines": lines });
    let has_values = lines.iter().any(|line| line.values.iter().any(Option::is_some));
    html! {
        figure.chart {
            figcaption { (title) }
            @if has_values {
                div data-chart=(data) data-script=(files::CHARTS.address()) {}
                noscript { p.soft { "Charts need JavaScript." } }
            } @else {
                p.soft { "No data yet." }
            }
        }
    }
}
