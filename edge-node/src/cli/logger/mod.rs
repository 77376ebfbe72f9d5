//! Writes log messages to standard error, one line each.
//!
//! Under systemd, the journal adds the time and expects the level as a prefix (sd-daemon(3)).

mod targets;

use crate::machine::recent;
use log::{Level, LevelFilter, Log, Metadata, Record};
use rustix::fs::fstat;
use std::cmp::Reverse;
use std::io::{IsTerminal, Write};
use std::os::fd::AsFd;
use std::sync::Mutex;
use std::time::{Duration, Instant};
use weir_admin::text::moment::{Moment, format_time};
use weir_net::runtime::lock;
use weir_net::text::{Replacement, replace_controls};
use weir_protocol::limits::LOG_TARGET;
use weir_protocol::small::SmallMap;

/// The minimum time between two messages about the same limit.
const LIMIT_INTERVAL: Duration = Duration::from_secs(60);

struct Logger {
    default: LevelFilter,
    /// Levels by module path. The longest matching path applies.
    targets: Vec<(String, LevelFilter)>,
    style: Style,
    limits: Mutex<Repeats>,
}

/// For each source line that reports a limit: when it was last logged, and how many messages have
/// been suppressed since.
#[derive(Default)]
struct Repeats(SmallMap<(&'static str, u32), (Instant, u64)>);

impl Repeats {
    /// Returns `None` to suppress the message, or else the number suppressed before it.
    fn admit(&mut self, source: (&'static str, u32), now: Instant) -> Option<u64> {
        match self.0.get_mut(&source) {
            Some((logged, skipped)) if now < *logged + LIMIT_INTERVAL => {
                *skipped += 1;
                None
            }
            _ => Some(self.0.insert(source, (now, 0)).map_or(0, |(_, skipped)| skipped)),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Style {
    Plain,
    Terminal,
    Journal,
}

/// Starts logging. `verbosity` counts `-v`; `filter` is `WEIR_LOG`, such as
/// `debug,weir_core::log=trace`. Fails if the filter is invalid.
pub fn start(verbosity: u8, filter: Option<&str>) -> Result<(), String> {
    let default = match verbosity {
        0 => LevelFilter::Info,
        1 => LevelFilter::Debug,
        _ => LevelFilter::Trace,
    };
    let (default, targets) = parse(default, filter.unwrap_or(""))?;
    let stream = std::env::var("JOURNAL_STREAM").unwrap_or_default();
    let style = if is_journal(&stream, &std::io::stderr()) {
        Style::Journal
    } else if std::io::stderr().is_terminal() {
        Style::Terminal
    } else {
        Style::Plain
    };
    let max = targets.iter().map(|(_, level)| *level).fold(default, Ord::max);
    log::set_max_level(max);
    // Only tests call this twice; the second call has no effect.
    let logger = Logger { default, targets, style, limits: Mutex::default() };
    let _ = log::set_logger(Box::leak(Box::new(logger)));
    Ok(())
}

/// Keeps the error that has ended a gateway with its log lines. It is printed, not logged.
pub fn close(error: Option<&String>) {
    if let Some(error) = error {
        let message = replace_controls(error, char::is_control, Replacement::SPACE);
        recent::append(&format!("{} {} weir: {message}", now(), Level::Error));
    }
    recent::close();
}

/// Whether a descriptor is the connection to the journal that `JOURNAL_STREAM` names by device and
/// inode (systemd.exec(5)). A service's child processes inherit the variable even if they write to
/// a file.
fn is_journal(stream: &str, descriptor: &impl AsFd) -> bool {
    let Some((device, inode)) = stream.split_once(':') else { return false };
    let numbers = device.parse::<u64>().ok().zip(inode.parse::<u64>().ok());
    fstat(descriptor).is_ok_and(|stat| numbers == Some((stat.st_dev, stat.st_ino)))
}

type Filters = (LevelFilter, Vec<(String, LevelFilter)>);

fn parse(mut default: LevelFilter, filter: &str) -> Result<Filters, String> {
    let mut targets = Vec::new();
    for part in filter.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let (target, level) = part.split_once('=').map_or(("", part), |(t, l)| (t.trim(), l));
        let level = level.trim().parse::<LevelFilter>().map_err(|_| {
            format!(
                "WEIR_LOG: unknown level \"{}\"; expected off, error, warn, info, debug or trace, \
                 for example WEIR_LOG=info,weir_core::log=debug",
                level.trim()
            )
        })?;
        if target.is_empty() {
            default = level;
        } else {
            targets.push((target.to_string(), level));
        }
    }
    Ok((default, targets))
}

impl Log for Logger {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.level() <= self.level_of(&targets::released(metadata.target()))
    }

    fn log(&self, record: &Record<'_>) {
        let target = targets::released(record.target());
        if record.level() > self.level_of(&target) {
            return;
        }
        let mut skipped = 0;
        if record.target() == LOG_TARGET {
            let source = (record.file_static().unwrap_or(""), record.line().unwrap_or(0));
            let Some(count) = lock(&self.limits).admit(source, Instant::now()) else { return };
            skipped = count;
        }
        // Text from clients must not be able to forge lines or control a terminal.
        let text = record.args().to_string();
        let mut message = replace_controls(&text, char::is_control, Replacement::SPACE);
        if skipped > 0 {
            message += &format!(" ({skipped} more times since this was last logged)");
        }
        let plain = format!("{} {:5} {target}: {message}", now(), record.level());
        recent::append(&plain);
        let line = match self.style {
            Style::Journal => format!("<{}>{target}: {message}\n", priority(record.level())),
            Style::Plain => plain + "\n",
            Style::Terminal => format!(
                "\x1b[2m{}\x1b[0m {}{:5}\x1b[0m \x1b[2m{target}:\x1b[0m {message}\n",
                now(),
                color(record.level()),
                record.level(),
            ),
        };
        // A failure to write to standard error cannot be reported anywhere.
        let _ = std::io::stderr().write_all(line.as_bytes());
    }

    fn flush(&self) {}
}

impl Logger {
    fn level_of(&self, target: &str) -> LevelFilter {
        let matching = self.targets.iter().filter(|(path, _)| targets::is_within(target, path));
        let longest = matching.min_by_key(|(path, _)| Reverse(path.len()));
        longest.map_or(self.default, |(_, level)| *level)
    }
}

fn priority(level: Level) -> u8 {
    match level {
        Level::Error => 3,
        Level::Warn => 4,
        Level::Info => 6,
        Level::Debug | Level::Trace => 7,
    }
}

fn color(level: Level) -> &'static str {
    match level {
        Level::Error => "\x1b[31m",
        Level::Warn => "\x1b[33m",
        Level::Info => "\x1b[32m",
        Level::Debug | Level::Trace => "\x1b[36m",
    }
}

fn now() -> String {
    format_time(Moment::now().0 as u64)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn each_limit_is_logged_once_a_minute() {
        let (mut repeats, start) = (Repeats::default(), Instant::now());
        let mut admit =
            |line, seconds| repeats.admit(("a.rs", line), start + Duration::from_secs(seconds));
        assert_eq!([admit(1, 0), admit(1, 1), admit(2, 2)], [Some(0), None, Some(0)]);
        assert_eq!([admit(1, 59), admit(1, 60), admit(1, 61)], [None, Some(2), None]);
    }

    #[test]
    fn the_most_specific_target_decides() {
        let filter = "warn,weir_core=debug,weir_core::log=trace";
        let (default, targets) = parse(LevelFilter::Info, filter).unwrap();
        let logger = Logger { default, targets, style: Style::Plain, limits: Mutex::default() };
        assert_eq!(logger.level_of("weir::driver"), LevelFilter::Warn);
        assert_eq!(logger.level_of("weir_core::node"), LevelFilter::Debug);
        assert_eq!(logger.level_of(&targets::released("weir_log::commit")), LevelFilter::Trace);
        assert_eq!(logger.level_of("weir_core::logger"), LevelFilter::Debug);
        assert!(parse(LevelFilter::Info, "loud").unwrap_err().contains("loud"));
    }

    #[test]
    fn only_the_stream_that_is_named_goes_to_the_journal() {
        let file = std::fs::File::open("/dev/null").unwrap();
        let stat = fstat(&file).unwrap();
        assert!(is_journal(&format!("{}:{}", stat.st_dev, stat.st_ino), &file));
        for other in [format!("{}:{}", stat.st_dev, stat.st_ino + 1), "8:1".into(), "".into()] {
            assert!(!is_journal(&other, &file), "{other}");
        }
    }
}
