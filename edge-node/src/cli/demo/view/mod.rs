//! Displays the demo: a live screen on a terminal, or one line per second otherwise.

mod load;
pub mod story;
mod terminal;

use super::ledger::{Latencies, Reads};
use super::world::{Phase, Shared, World, until};
use std::collections::VecDeque;
use std::io::{self, ErrorKind, Write};
use std::time::{Duration, Instant};
use terminal::{GREEN, RED, RESET, Terminal};
use weir_admin::text::units::format_count;

const FRAME_INTERVAL: Duration = Duration::from_millis(200);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// The number of samples in a chart.
const SAMPLES_MAX: usize = 60;

/// The figures of one second.
#[derive(Clone, Copy, Default)]
struct Sample {
    acked_per_second: u64,
    read_per_second: u64,
    backlog: u64,
}

struct Samples {
    /// Oldest first.
    recent: VecDeque<Sample>,
    taken_at: Instant,
    acked: u64,
    read: u64,
}

/// Draws until the demo is done.
pub async fn show(world: Shared) {
    let mut terminal = Terminal::detect();
    let mut samples =
        Samples { recent: VecDeque::new(), taken_at: Instant::now(), acked: 0, read: 0 };
    let mut is_introduced = false;
    loop {
        let is_last = world.borrow().phase == Phase::Done;
        let text = {
            let world = &mut *world.borrow_mut();
            let sample = samples.take(world);
            let news = world.story.as_mut().map(|story| std::mem::take(&mut story.news));
            match (&mut terminal, &world.story) {
                (Some(terminal), Some(state)) => {
                    let lines = story::screen(world, state, &samples.recent, terminal.columns());
                    terminal.frame(lines)
                }
                (Some(terminal), None) => terminal.frame(load::screen(world, &samples.recent)),
                (None, _) => {
                    let mut lines = Vec::new();
                    if !is_introduced && world.gateway.is_some() {
                        is_introduced = true;
                        lines = story::introduction(world);
                    }
                    lines.extend(news.into_iter().flatten());
                    lines.extend(sample.map(|sample| status_line(world, sample)));
                    lines.iter().map(|line| format!("{line}\n")).collect()
                }
            }
        };
        // A reader that does not keep up must not stall the sensors.
        if !text.is_empty() && !smol::unblock(move || write(&text)).await {
            world.borrow_mut().is_interrupted = true;
        }
        if is_last {
            return;
        }
        until(&world, FRAME_INTERVAL, &|world| world.phase == Phase::Done).await;
    }
}

/// Prints the final counts. Scripts read the first line, so its words must not change.
pub fn print_summary(world: &World, is_success: bool, directory: Option<&str>) {
    let (ledger, reads) = (&world.ledger, destination(world));
    let (colour, reset) = match Terminal::detect().filter(Terminal::has_colour) {
        Some(_) => (if is_success { GREEN } else { RED }, RESET),
        None => ("", ""),
    };
    let removed = directory.map(|it| format!("stopped the demo gateway and removed {it}\n"));
    write(&format!(
        "\n{colour}{} readings acknowledged, {} read, {} missing, {} repeated{reset}\n{}\n{}\n{}",
        format_count(ledger.acked),
        format_count(reads.read),
        format_count(ledger.missing(reads)),
        format_count(reads.repeated),
        latency("publish to ack", &ledger.ack_latency),
        latency("publish to read", &ledger.read_latency),
        removed.unwrap_or_default(),
    ));
}

/// Returns false if the reader or the terminal has gone. A full disk does not stop the demo.
fn write(text: &str) -> bool {
    let mut output = io::stdout().lock();
    let written = output.write_all(text.as_bytes()).and_then(|()| output.flush());
    !written
        .is_err_and(|it| it.kind() == ErrorKind::BrokenPipe || it.raw_os_error() == Some(libc::EIO))
}

/// Returns the reads at the end of the readings' journey.
fn destination(world: &World) -> &Reads {
    if world.story.is_some() { &world.ledger.centre } else { &world.ledger.group }
}

impl Samples {
    /// Takes a sample if one is due.
    fn take(&mut self, world: &World) -> Option<Sample> {
        let elapsed = self.taken_at.max(world.started).elapsed();
        if world.gateway.is_none() || elapsed < SAMPLE_INTERVAL {
            return None;
        }
        let (ledger, reads) = (&world.ledger, destination(world));
        let rate = |count: u64| (count as f64 / elapsed.as_secs_f64()).round() as u64;
        let sample = Sample {
            acked_per_second: rate(ledger.acked - self.acked),
            read_per_second: rate(reads.read - self.read),
            backlog: ledger.missing(reads),
        };
        (self.taken_at, self.acked, self.read) = (Instant::now(), ledger.acked, reads.read);
        if self.recent.len() == SAMPLES_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back(sample);
        Some(sample)
    }
}

fn status_line(world: &World, sample: Sample) -> String {
    format!(
        "{:>4} s: {} sensors, {} acknowledged ({}/s), {} read ({}/s), lag {}; {}",
        world.started.elapsed().as_secs(),
        world.ledger.connected,
        world.ledger.acked,
        sample.acked_per_second,
        destination(world).read,
        sample.read_per_second,
        sample.backlog,
        latency("publish to ack", &world.ledger.ack_latency),
    )
}

fn latency(what: &str, latencies: &Latencies) -> String {
    let ms = |duration: Duration| duration.as_secs_f64() * 1e3;
    match latencies.percentiles() {
        Some((p50, p99)) => format!("{what}: p50 {:.1} ms, p99 {:.1} ms", ms(p50), ms(p99)),
        None => format!("{what}: -"),
    }
}

/// Draws one row of a bar chart that is `height` rows high. Row 0 is at the bottom.
fn chart_row(values: &[u64], top: u64, (row, height): (u64, u64)) -> String {
    const BARS: [char; 9] = [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
    let eighths = |value: u64| (value * height * 8 / top.max(1)).max(1);
    values.iter().map(|it| BARS[eighths(*it).saturating_sub(row * 8).min(8) as usize]).collect()
}
