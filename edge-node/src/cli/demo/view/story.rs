//! The words and the screen of the story. The full screen has 24 lines of 79 columns.

use super::terminal::{BOLD, CYAN, DIM, GREEN, Line, RED, RESET, Rank, YELLOW};
use super::{Sample, chart_row};
use crate::cli::demo::world::{Phase, Story, World};
use crate::cli::output::folded;
use std::collections::VecDeque;
use weir_admin::text::counted;
use weir_admin::text::units::{format_age, format_count};

/// The title and the caption of each step. A caption fits two lines.
pub const STEPS: [(&str, &str); 7] = [
    (
        "Readings flow to the centre",
        "Sensors publish over MQTT. The gateway stores each reading on disk, acknowledges it, and \
         forwards it to the centre.",
    ),
    (
        "The link is cut",
        "The centre is out of reach, but the sensors do not notice. The gateway keeps their \
         readings on disk, and the backlog grows.",
    ),
    (
        "The gateway is killed",
        "It has no chance to save anything. Sensors hold on to the readings that \
         it has not acknowledged.",
    ),
    (
        "The gateway restarts",
        "The backlog is still on disk. Sensors reconnect and resend with MQTT QoS 2, so no \
         reading is stored twice.",
    ),
    (
        "The link returns",
        "The gateway asks the centre what it already has, and sends the rest in order, in Kafka \
         transactions.",
    ),
    (
        "The counts are compared",
        "The sensors pause while every reading that they sent is checked against the centre's \
         topics.",
    ),
    (
        "The centre asks for more",
        "No mirror sends the freezer's readings. A signed question fetches them from the gateway, \
         as `weir fleet pull` does.",
    ),
];

/// The index of the step that compares the counts.
const VERDICT: usize = 5;
const FULL_COLUMNS: usize = 79;
/// The width of the text in a box, and of the arrow between two boxes.
const BOX_COLUMNS: usize = 17;
const ARROW_COLUMNS: usize = 7;
const CHART_ROWS: u64 = 2;

/// One of the three boxes: sensors, gateway and centre.
struct Panel {
    title: String,
    colour: &'static str,
    /// Each row has a style and a text.
    rows: [(&'static str, String); 3],
}

/// Returns the first lines of plain output.
pub fn introduction(world: &World) -> Vec<String> {
    let (Some(story), Some(gateway)) = (&world.story, &world.gateway) else { return Vec::new() };
    vec![
        format!(
            "Weir demo: {}, a gateway, and a centre (a second Weir standing in for Kafka)",
            counted(world.sensors, "simulated sensor"),
        ),
        format!("Console: http://{}/", gateway.http.as_deref().unwrap_or_default()),
        format!("Gateway: Kafka {}, MQTT {}", gateway.kafka, gateway.mqtt),
        format!("Centre: Kafka {}", story.centre),
    ]
}

pub(super) fn screen(
    world: &World,
    story: &Story,
    samples: &VecDeque<Sample>,
    columns: usize,
) -> Vec<Line> {
    let name = format!(" {BOLD}{CYAN}Weir demo{RESET}");
    let Some(gateway) = &world.gateway else {
        return vec![(Rank::Essential, format!("{name}  Starting a gateway and a centre..."))];
    };
    let is_wide = columns >= FULL_COLUMNS;
    let blank = || (Rank::Decoration, String::new());
    let clock = format!("{}, Ctrl-C stops", format_age(world.started.elapsed()));
    let title = match is_wide {
        true => format!("{name}  Every reading arrives, exactly once{DIM}{clock:>31}{RESET}"),
        false => format!("{name}  {DIM}{clock}{RESET}"),
    };
    let mut lines = vec![(Rank::Detail, title), blank()];
    let panels = panels(world, story);
    lines.extend(if is_wide { diagram(world, story, &panels) } else { list(story, &panels) });
    lines.extend(chart(world, samples, columns));
    lines.push(blank());
    lines.extend(steps(world, story, is_wide));
    // The last frame leaves room for the summary.
    if world.phase == Phase::Done {
        return lines;
    }
    lines.push(blank());
    let caption = folded(&caption(world, story), columns.clamp(20, FULL_COLUMNS) - 1);
    let mut caption: Vec<&str> = caption.lines().map(str::trim).collect();
    caption.resize(caption.len().max(2), "");
    lines.extend(caption.iter().map(|line| (Rank::Detail, format!(" {line}"))));
    lines.push(blank());
    let console = gateway.http.as_deref().unwrap_or_default();
    lines.push((Rank::Essential, format!(" Console  {BOLD}{CYAN}http://{console}/{RESET}")));
    let (kafka, mqtt, centre) = (&gateway.kafka, &gateway.mqtt, &story.centre);
    if is_wide {
        let text = format!(" {DIM}Kafka    {kafka}    MQTT {mqtt}    Centre {centre}{RESET}");
        lines.push((Rank::Decoration, text));
    }
    lines
}

fn panels(world: &World, story: &Story) -> [Panel; 3] {
    let ledger = &world.ledger;
    let count = |count: u64, what: &str| format!("{:>7} {what}", format_count(count));
    let is_up = story.gateway_pid.is_some();
    let pace = match world.in_step_from {
        Some(_) => format!("report every {}", format_age(world.period)),
        None => "simulated".into(),
    };
    let activity = match world.phase {
        _ if ledger.connected == 0 && !is_up => (YELLOW, "reconnecting"),
        Phase::Publishing if world.is_backlog_full() => (YELLOW, "backlog is full"),
        Phase::Publishing => (DIM, pace.as_str()),
        Phase::Comparing => (DIM, "paused"),
        _ => (DIM, "stopped"),
    };
    let sensors = Panel {
        title: counted(world.sensors, "sensor"),
        colour: "",
        rows: [
            (BOLD, count(ledger.published, "readings")),
            (if is_up { "" } else { YELLOW }, count(ledger.published - ledger.acked, "buffered")),
            (activity.0, activity.1.into()),
        ],
    };
    let backlog = count(ledger.missing(&ledger.centre), "backlog");
    let gateway = Panel {
        title: "Weir gateway".into(),
        colour: if is_up { "" } else { RED },
        rows: [
            (BOLD, count(ledger.acked, "stored")),
            (if story.is_link_cut { YELLOW } else { "" }, backlog),
            story.gateway_pid.map_or((RED, "KILLED".into()), |pid| (DIM, format!("process {pid}"))),
        ],
    };
    let centre = Panel {
        title: "Centre".into(),
        colour: "",
        rows: [
            (BOLD, count(ledger.centre.read, "arrived")),
            (DIM, "a second Weir, in".into()),
            (DIM, "place of Kafka".into()),
        ],
    };
    [sensors, gateway, centre]
}

/// Draws the panels side by side, with arrows between them.
fn diagram(world: &World, story: &Story, panels: &[Panel; 3]) -> Vec<Line> {
    let is_up = story.gateway_pid.is_some();
    let arrows = [arrow(world, "MQTT", is_up), arrow(world, "link", !story.is_link_cut)];
    let draw = |row: usize| {
        let mut line = String::from(" ");
        for (at, Panel { title, colour, rows }) in panels.iter().enumerate() {
            let rule = |taken: usize| "─".repeat(BOX_COLUMNS - taken);
            line += &match row {
                0 => {
                    format!("{colour}┌ {BOLD}{title}{RESET}{colour} {}┐{RESET}", rule(title.len()))
                }
                4 => format!("{colour}└─{}─┘{RESET}", rule(0)),
                _ => {
                    let (style, text) = &rows[row - 1];
                    // A long count takes the place of the padding.
                    let (text, width) = (format!(" {text}"), BOX_COLUMNS + 2);
                    format!("{colour}│{RESET}{style}{text:<width$.width$}{RESET}{colour}│{RESET}")
                }
            };
            match (arrows.get(at), row) {
                (Some(arrow), 1..=3) => line += &arrow[row - 1],
                (Some(_), _) => line += &" ".repeat(ARROW_COLUMNS),
                (None, _) => {}
            }
        }
        (if matches!(row, 1 | 2) { Rank::Essential } else { Rank::Context }, line)
    };
    (0..5).map(draw).collect()
}

/// Returns three rows: a label, an arrow with a moving dot, and the state.
fn arrow(world: &World, label: &str, is_up: bool) -> [String; 3] {
    let label = format!("{label:^ARROW_COLUMNS$}");
    if !is_up {
        let state = format!("{RED}{BOLD}{:^ARROW_COLUMNS$}{RESET}", "DOWN");
        return [label, format!("{RED}── ✗ ──{RESET}"), state];
    }
    let dot = (world.started.elapsed().as_millis() / 200) as usize % (ARROW_COLUMNS - 1);
    let is_dot = |at| at == dot && world.phase == Phase::Publishing;
    let shaft: String =
        (0..ARROW_COLUMNS - 1).map(|at| if is_dot(at) { '●' } else { '─' }).collect();
    [label, format!("{GREEN}{shaft}►{RESET}"), " ".repeat(ARROW_COLUMNS)]
}

/// Lists the panels one below the other, for a narrow terminal.
fn list(story: &Story, [sensors, gateway, centre]: &[Panel; 3]) -> Vec<Line> {
    let line = |name: &str, (style, text): &(&str, String)| {
        (Rank::Essential, format!(" {name:<8}{style}{text}{RESET}"))
    };
    let state = |is_up: bool, down: &str| match is_up {
        true => (GREEN, format!("{:>7}", "up")),
        false => (RED, format!("{down:>7}")),
    };
    vec![
        line("Sensors", &sensors.rows[0]),
        line(
            "Gateway",
            if story.gateway_pid.is_some() { &gateway.rows[0] } else { &gateway.rows[2] },
        ),
        line("", &gateway.rows[1]),
        line("Link", &state(!story.is_link_cut, "DOWN")),
        line("Centre", &centre.rows[0]),
        (Rank::Context, format!(" {DIM}(a second Weir, in place of Kafka){RESET}")),
    ]
}

/// Draws the backlog of the last minute.
fn chart(world: &World, samples: &VecDeque<Sample>, columns: usize) -> Vec<Line> {
    const LABEL_COLUMNS: usize = 10;
    let hidden = samples.len().saturating_sub(columns.saturating_sub(LABEL_COLUMNS));
    let values: Vec<u64> = samples.iter().skip(hidden).map(|sample| sample.backlog).collect();
    // The few readings that are always in transit should not look like a backlog.
    let floor = (20.0 * world.sensors as f64 / world.period.as_secs_f64().min(1.0)).min(5e3);
    let top = values.iter().copied().fold(floor as u64, u64::max);
    let draw = |row| {
        let label = if row == 0 { " Backlog" } else { "" };
        let bars = chart_row(&values, top, (row, CHART_ROWS));
        (Rank::Detail, format!("{label:<LABEL_COLUMNS$}{YELLOW}{bars}{RESET}"))
    };
    (0..CHART_ROWS).rev().map(draw).collect()
}

fn steps(world: &World, story: &Story, is_wide: bool) -> Vec<Line> {
    let current = story.results.len();
    let draw = |(index, (title, _)): (usize, &(&str, &str))| {
        let step = format!("{} {title:<29}", index + 1);
        // The verdict stays in view after the story.
        let shown = if current == STEPS.len() { VERDICT } else { current };
        let rank = if index == shown { Rank::Essential } else { Rank::Detail };
        let text = match story.results.get(index) {
            Some(result) if rank == Rank::Essential && is_wide => {
                format!(" {GREEN}{BOLD}✓ {step}{result}{RESET}")
            }
            Some(result) if is_wide => format!(" {GREEN}✓{RESET} {step}{result}"),
            Some(_) if rank == Rank::Essential => format!(" {GREEN}✓ 6 The counts match{RESET}"),
            Some(_) => format!(" {GREEN}✓{RESET} {step}"),
            None if index > current => format!("   {DIM}{step}{RESET}"),
            None if world.failure().is_some() => format!(" {RED}{BOLD}✗ {step}{RESET}"),
            None => format!(" {CYAN}{BOLD}► {step}{RESET}"),
        };
        (rank, text)
    };
    STEPS.iter().enumerate().map(draw).collect()
}

fn caption(world: &World, story: &Story) -> String {
    match (world.phase, STEPS.get(story.results.len())) {
        (Phase::Ending | Phase::Leaving, _) => {
            "Stopping: checking the last readings. Press Ctrl-C to skip the check.".into()
        }
        (_, Some((_, caption))) => (*caption).into(),
        (_, None) => "The counts match. The demo keeps running: open the console to browse the \
                      sensors, with a day of simulated history."
            .into(),
    }
}
