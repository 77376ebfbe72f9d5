//! Reports the progress of a campaign, and ends the program if it makes none.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

static CHECKED: AtomicU64 = AtomicU64::new(0);

pub fn count_image() {
    CHECKED.fetch_add(1, Ordering::Relaxed);
}

/// Exits with an error once `limit_minutes` have passed without another image being checked.
pub fn start(limit_minutes: u64) {
    thread::spawn(move || {
        let (mut reported, mut idle_minutes) = (0, 0);
        while idle_minutes < limit_minutes {
            thread::sleep(Duration::from_secs(60));
            let checked = CHECKED.load(Ordering::Relaxed);
            if checked == reported {
                idle_minutes += 1;
            } else {
                eprintln!("{checked} images checked");
                (reported, idle_minutes) = (checked, 0);
            }
        }
        eprintln!("no progress for {limit_minutes} minutes");
        std::process::exit(1);
    });
}
