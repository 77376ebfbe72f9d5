//! Measures how much more memory the process can take before it reaches any of its limits.
//!
//! | limit | counts |
//! |---|---|
//! | the machine | everything that the kernel cannot reclaim, of all programs |
//! | a control group | the same for the group's processes, including their socket buffers |
//! | `RLIMIT_DATA` | all private writable mappings, touched or not, including thread stacks |

use super::memory::{available, free_heap_bytes, group_limit, trim_heap};
use super::read;
use rustix::process::{Resource, getrlimit};
use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use weir_protocol::limits::Memory;

/// The memory that stays free for the broker's buffers, at most. It does not grow with the machine,
/// or else other programs could stop all queries on one that has gigabytes left.
const HEADROOM_BYTES_MAX: u64 = 32 << 20;
/// The time for which the memory of other processes is taken to be unchanged.
const CEILING_AGE_MAX: Duration = Duration::from_secs(1);
/// The counters in a control group's `memory.stat` that the kernel cannot reclaim. The last is that
/// of version 1.
const UNRECLAIMABLE: [&str; 7] = [
    "anon ",
    "shmem ",
    "sock ",
    "kernel_stack ",
    "pagetables ",
    "slab_unreclaimable ",
    "total_rss ",
];

pub struct Gauge {
    available_bytes: u64,
    /// The limit of the control group, and its directory.
    group: Option<(u64, PathBuf)>,
    ceiling: Cell<Option<(Instant, Size)>>,
}

/// The size of the process, in both ways of counting.
#[derive(Clone, Copy)]
struct Size {
    resident_bytes: u64,
    mapped_bytes: u64,
}

impl Default for Gauge {
    fn default() -> Gauge {
        let group = group_limit(Path::new("/sys/fs/cgroup"), &read("/proc/self/cgroup"));
        Gauge { available_bytes: available(), group, ceiling: Cell::new(None) }
    }
}

impl Gauge {
    /// The memory in use, on the scale of the budget: it reaches [`Memory::granting_bytes_max`]
    /// when any limit leaves no more than the broker's headroom.
    pub fn used_bytes(&self) -> Option<usize> {
        let size = Size::current()?;
        let used = on_budget_scale(self.available_bytes, size, self.ceiling(size));
        Some(usize::try_from(used).unwrap_or(usize::MAX))
    }

    /// Whether this process has left so little memory that the kernel may kill it, or stall. Once
    /// `was_full`, that lasts until much more is free.
    pub fn is_full(&self, was_full: bool) -> bool {
        let large = Size::current().filter(|size| size.resident_bytes > self.available_bytes / 4);
        let free_min = self.available_bytes / if was_full { 8 } else { 32 };
        large.is_some_and(|it| it.resident_bytes + free_min > self.ceiling(it).resident_bytes)
    }

    /// The size to which the process can grow.
    fn ceiling(&self, size: Size) -> Size {
        if let Some((_, ceiling)) = self.ceiling.get().filter(|it| it.0.elapsed() < CEILING_AGE_MAX)
        {
            return ceiling;
        }
        let machine = number(&read("/proc/meminfo"), "MemAvailable:").map(|kib| kib << 10);
        let group = self.group.as_ref().map(|(limit, directory)| {
            limit.saturating_sub(unreclaimable(&read(directory.join("memory.stat")), size))
        });
        let free = machine.into_iter().chain(group).min().unwrap_or(u64::MAX);
        let mut ceiling = Size {
            resident_bytes: size.resident_bytes.saturating_add(free),
            mapped_bytes: getrlimit(Resource::Data).current.unwrap_or(u64::MAX),
        };
        // Memory that was freed after a peak must not keep work waiting. The heap's gaps stay
        // mapped, and not every allocation fits into one, so half of them count as free.
        if size.resident_bytes > self.available_bytes / 2 {
            trim_heap();
        }
        if size.mapped_bytes > ceiling.mapped_bytes / 2 {
            ceiling.mapped_bytes += free_heap_bytes() / 2;
        }
        self.ceiling.set(Some((Instant::now(), ceiling)));
        ceiling
    }
}

impl Size {
    fn current() -> Option<Size> {
        let status = read("/proc/self/status");
        let bytes = |name| number(&status, name).map(|kib| kib << 10);
        Some(Size { resident_bytes: bytes("RssAnon:")?, mapped_bytes: bytes("VmData:")? })
    }
}

fn on_budget_scale(available_bytes: u64, size: Size, ceiling: Size) -> u64 {
    let free = ceiling.resident_bytes.saturating_sub(size.resident_bytes);
    let free = free.min(ceiling.mapped_bytes.saturating_sub(size.mapped_bytes));
    let granting_max = Memory::new(available_bytes).granting_bytes_max() as u64;
    let full = granting_max + (available_bytes / 4).min(HEADROOM_BYTES_MAX);
    full.saturating_sub(free).max(size.resident_bytes)
}

/// The memory of a control group, which is at least that of this process.
fn unreclaimable(stat: &str, own: Size) -> u64 {
    UNRECLAIMABLE.iter().filter_map(|name| number(stat, name)).sum::<u64>().max(own.resident_bytes)
}

/// The number on the line that starts with `name`.
fn number(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn size(resident_mib: u64, mapped_mib: u64) -> Size {
        Size { resident_bytes: resident_mib << 20, mapped_bytes: mapped_mib << 20 }
    }

    #[test]
    fn the_budget_may_grant_what_the_nearest_limit_leaves_beyond_the_headroom() {
        const NONE: u64 = 1 << 30;
        let grantable_mib = |mib: u64, size, ceiling| {
            let max = Memory::new(mib << 20).granting_bytes_max() as u64;
            max.saturating_sub(on_budget_scale(mib << 20, size, ceiling)) >> 20
        };
        assert_eq!(grantable_mib(128, size(50, 90), size(128, NONE)), 46);
        // Sockets or other processes hold 40 MiB of the control group.
        assert_eq!(grantable_mib(128, size(50, 90), size(88, NONE)), 6);
        // RLIMIT_DATA counts pages that were never touched.
        assert_eq!(grantable_mib(128, size(10, 124), size(NONE, 160)), 4);
        // Other programs use most of a large machine.
        assert_eq!(grantable_mib(2_048, size(20, 60), size(220, NONE)), 168);
        assert_eq!(grantable_mib(64, size(40, 90), size(64, NONE)), 8);
    }

    #[test]
    fn a_control_group_counts_its_sockets_but_not_its_page_cache() {
        let stat = "anon 1000\nfile 900000\nsock 200\nanon_thp 7\nslab_unreclaimable 30\n";
        assert_eq!(unreclaimable(stat, size(0, 0)), 1_230);
        assert_eq!(unreclaimable("cache 9\nrss 5\ntotal_rss 80\n", size(0, 0)), 80);
        assert_eq!(unreclaimable("", size(1, 0)), 1 << 20);
        assert!(Gauge::default().used_bytes().is_some_and(|bytes| bytes > 0));
    }
}
