//! `weir doctor`: checks whether a board is fit to be a gateway, and prints a report.
//!
//! It writes only to a temporary directory on the card. It opens neither a gateway's log nor the
//! watchdog, which opening would start. The report has no host name or serial number, so that it
//! can be shared.

mod board;
mod card;
mod flushes;
mod rate;
mod report;
#[cfg(test)]
mod tests;

use super::args::doctor::DoctorArgs;
use super::output::{print_either, print_notice};
use super::scratch::{DOCTOR_PREFIX, Directory};
use super::{Failure, Outcome, connect};
use crate::driver::is_clock_synchronized;
use crate::storage::check_free_space;
use board::{Board, Heat};
use card::Card;
use flushes::Flushes;
use report::{Check, Report, Verdict};
use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_thread_gid, set_thread_groups, set_thread_uid};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;
use weir_net::runtime::wall_ms;

/// The data directory of packages and cards.
const DATA: &str = "/var/lib/weir";

pub fn command(args: &DoctorArgs) -> Outcome {
    let default = Path::new(if Path::new(DATA).is_dir() { DATA } else { "." });
    let given = args.data.as_deref().unwrap_or(default);
    let data = fs::canonicalize(given).ok().filter(|it| it.is_dir()).ok_or_else(|| {
        let given = given.display();
        Failure::Usage(format!(
            "cannot find the directory {given}: name one on the card with --data"
        ))
    })?;
    let (board, card) = (Board::new(Path::new("/")), Card::of(&data));
    let mut heat = Heat::of(&board);
    give_way(&data);
    let measured = connect::run(measure(args, &data, &card, &mut || heat.sample(&board)))?;
    let [flushes, flush_time, rate] = measured.unwrap_or_else(|error| {
        let skipped = || Check::new(Verdict::Unknown, "not measured");
        [explain(&error), skipped(), skipped()]
    });
    let report = Report::new(
        board.facts().into_iter().chain(card.facts()).collect(),
        vec![
            ("flushes", flushes),
            ("flush_time", flush_time),
            ("rate", rate),
            ("temperature", heat.check()),
            ("clock", board.clock(is_clock_synchronized(), wall_ms() / 1_000)),
            ("watchdog", board.watchdog()),
        ],
    );
    print_either(args.json, &report.json(), &report.text())?;
    Ok(report.outcome()?)
}

/// Has the kernel end the check, not a running gateway, if memory runs out. Root also becomes the
/// directory's owner, who could otherwise redirect its writes with links. No other thread exists
/// yet, so this applies to the whole process.
fn give_way(data: &Path) {
    _ = fs::write("/proc/self/oom_score_adj", "1000");
    if let Some(owner) = fs::metadata(data).ok().filter(|_| geteuid().is_root()) {
        _ = set_thread_groups(&[]);
        _ = set_thread_gid(Gid::from_raw(owner.gid()));
        _ = set_thread_uid(Uid::from_raw(owner.uid()));
    }
}

/// Runs the checks that write. Dropping the future stops them, and removes their files.
async fn measure(
    args: &DoctorArgs,
    data: &Path,
    card: &Card,
    under_load: &mut dyn FnMut(),
) -> io::Result<[Check; 3]> {
    remove_leftovers(data)?;
    // As much again stays free for a running gateway.
    check_free_space(data, 2 * rate::LOG_BYTES)
        .map_err(|why| io::Error::new(ErrorKind::StorageFull, why))?;
    let directory = Directory::create(data, DOCTOR_PREFIX)?;
    let in_use = File::open(directory.path())?;
    _ = in_use.lock();
    let duration = Duration::from_secs(args.seconds);
    print_notice("Timing flushes...\n");
    let flushes = Flushes::measure(directory.path(), card, duration).await?;
    print_notice(&format!("Loading a scratch gateway for {} s...\n", args.seconds));
    let rate = rate::measure(&directory, duration, args.write_max, under_load).await;
    let rate = rate.unwrap_or_else(|error| Check::new(Verdict::Failed, &error.to_string()));
    Ok([flushes.durability(card), card.qualify(flushes.time()), card.qualify(rate)])
}

/// Removes the directories of checks that a power cut has ended. A running check locks its own.
fn remove_leftovers(data: &Path) -> io::Result<()> {
    for entry in fs::read_dir(data)?.flatten() {
        let (name, path) = (entry.file_name(), entry.path());
        let id = name.to_str().and_then(|name| name.strip_prefix(DOCTOR_PREFIX));
        let is_ours = id.is_some_and(|id| id.trim_end_matches('x').parse::<u32>().is_ok())
            && path.join(flushes::FILE).exists();
        if is_ours && File::open(&path).is_ok_and(|it| it.try_lock().is_ok()) {
            _ = fs::remove_dir_all(path);
        }
    }
    Ok(())
}

fn explain(error: &io::Error) -> Check {
    let (verdict, advice) = match error.kind() {
        ErrorKind::PermissionDenied => (Verdict::Unknown, "Run the command with sudo."),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::ReadOnlyFilesystem => {
            (Verdict::Unknown, "Name a writable directory with free space on the card with --data.")
        }
        _ => (Verdict::Failed, "The card may be faulty: see dmesg."),
    };
    Check::new(verdict, &format!("cannot write: {error}")).advice(advice)
}
