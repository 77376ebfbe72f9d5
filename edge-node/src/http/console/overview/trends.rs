//! Charts of the history, for the overview and the pages of groups and mirrors.

use super::super::Context;
use super::super::chart::{Line, Unit, chart};
use crate::status::history::{Span, Values};
use crate::status::{Kind, Status, excerpt};
use maud::{Markup, html};
use std::cmp::Reverse;
use weir_client::escaped;

const LABEL_CHARACTERS_MAX: usize = 32;

/// The limits on a chart's lines and points.
#[derive(Clone, Copy)]
pub struct Detail {
    pub lines_max: usize,
    pub points_max: usize,
}

/// Keeps the overview small.
pub const BRIEF: Detail = Detail { lines_max: 3, points_max: 96 };
/// Every sample, and as many lines as the chart has colours.
pub const FULL: Detail = Detail { lines_max: 6, points_max: usize::MAX };

/// Selects the charts of a page, and the series in them.
pub struct Trends<'a> {
    context: &'a Context<'a>,
    status: &'a Status,
    span: Span,
    detail: Detail,
    /// The only group, mirror or sink to show.
    name: Option<&'a str>,
}

impl<'a> Trends<'a> {
    pub fn new(context: &'a Context<'a>, status: &'a Status, detail: Detail) -> Trends<'a> {
        let span = context.query.get("span").and_then(Span::parse).unwrap_or(Span::Hour);
        Trends { context, status, span, detail, name: context.query.get("name") }
    }

    /// The charts under a heading with the choice of the span; nothing if there are none.
    pub fn section(&self, page: &str, charts: &[Option<Markup>]) -> Markup {
        let name = self.name.map(|name| format!("name={}&", escaped(name))).unwrap_or_default();
        html! {
            @if charts.iter().any(Option::is_some) {
                section #history {
                    div.heading {
                        h2 { "History" }
                        @for span in [Span::Hour, Span::Day] {
                            a href=(format!("{page}?{name}span={}#history", span.name()))
                                aria-current=[(span == self.span).then_some("true")] {
                                "Last " (span.name())
                            }
                        }
                    }
                    div.trends { @for chart in charts.iter().flatten() { (chart) } }
                }
            }
        }
    }

    pub fn written(&self) -> Option<Markup> {
        self.chart("Bytes written per second", Unit::Bytes, &|kind, _| kind == Kind::Storage)
    }

    pub fn lag(&self) -> Option<Markup> {
        let sink = self.name.and_then(|name| self.status.sink_of_group(name));
        let is_wanted = |kind, name: &str| match sink {
            Some(sink) => kind == Kind::Sink && sink.name == name,
            None if kind != Kind::Group || !self.is_named(name) => false,
            None => self.status.node.groups.iter().any(|group| group.id == name),
        };
        self.chart("Consumer lag in records", Unit::Count, &is_wanted)
    }

    pub fn backlog(&self) -> Option<Markup> {
        let is_wanted = |kind, name: &str| match kind {
            _ if !self.is_named(name) => false,
            Kind::Mirror => self.status.mirror.routes.iter().any(|route| route.name == name),
            Kind::Sink => self.status.sinks.iter().any(|sink| sink.name == name),
            _ => false,
        };
        self.chart("Mirror and sink backlog in records", Unit::Count, &is_wanted)
    }

    fn is_named(&self, name: &str) -> bool {
        self.name.is_none_or(|wanted| wanted == name)
    }

    /// A chart of the wanted series with the highest peaks; `None` if none has a history yet.
    fn chart(
        &self,
        title: &str,
        unit: Unit,
        wanted: &dyn Fn(Kind, &str) -> bool,
    ) -> Option<Markup> {
        let Detail { lines_max, points_max } = self.detail;
        let mut view = self.context.state.trends.borrow().view(self.span, points_max, wanted);
        let count = view.series.len();
        while view.series.len() > lines_max {
            let peaks = view.series.iter().map(|series| series.values.iter().max());
            let (_, Reverse(lowest)) = peaks.zip((0..count).map(Reverse)).min()?;
            view.series.remove(lowest);
        }
        let numbers = |series: &Values| series.values.iter().map(|it| it.map(f64::from)).collect();
        let series: Vec<(String, Vec<Option<f64>>)> =
            view.series.iter().map(|series| (label(series), numbers(series))).collect();
        let lines: Vec<_> = series.iter().map(|(label, values)| Line { label, values }).collect();
        let title = match count > lines_max {
            true => format!("{title} (highest {lines_max} of {count})"),
            false => title.into(),
        };
        (count > 0).then(|| chart(&title, unit, &view.times, &lines))
    }
}

fn label(series: &Values) -> String {
    let name = excerpt(&series.name, LABEL_CHARACTERS_MAX);
    match series.kind {
        Kind::Storage => "written".into(),
        Kind::Sink => format!("sink {name}"),
        _ => name,
    }
}
