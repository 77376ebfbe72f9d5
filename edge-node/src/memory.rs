//! How much memory there is for the gateway, and giving back what it no longer uses.
//!
//! Raspberry Pi OS boots with the memory controller of cgroups off (`cgroup_disable=memory`), so
//! `MemoryMax` of the unit does nothing there: the gateway holds its limits itself, and they follow
//! from the memory that there is.

use std::fs;
use std::path::Path;

/// Bytes of memory that this process may use: the machine's, or what its control group or container
/// allows.
pub fn available() -> u64 {
    let info = rustix::system::sysinfo();
    let machine = (info.totalram as u64).saturating_mul(u64::from(info.mem_unit));
    let group = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    machine.min(group_limit(Path::new("/sys/fs/cgroup"), &group))
}

/// The least limit of a control group (cgroup v2) and of those around it. Above `memory.high` the
/// kernel slows the process down, so that is one, too.
fn group_limit(root: &Path, own: &str) -> u64 {
    let own = own.lines().find_map(|line| line.strip_prefix("0::/")).unwrap_or("");
    let groups = root.join(own);
    let groups = groups.ancestors().take_while(|group| group.starts_with(root));
    let files = groups.flat_map(|group| [group.join("memory.max"), group.join("memory.high")]);
    // "max" is no number, and no limit.
    let limits = files.filter_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok());
    limits.min().unwrap_or(u64::MAX)
}

/// Sets up glibc's allocator; call it before the second thread starts.
///
/// All threads share one heap: in an arena for each, the others cannot use what is free, and
/// malloc_trim(3) leaves its top. The buffers of a few commits stay there until [`give_back`]:
/// getting their pages anew for each commit took a quarter of a fast producer's CPU.
#[allow(unsafe_code)]
pub fn set_up_heap() {
    // SAFETY: mallopt(3) takes two numbers, and no other thread allocates meanwhile.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 1);
        // With 32 bits it may refuse so much; then both thresholds stay dynamic.
        if libc::mallopt(libc::M_MMAP_THRESHOLD, 4 << 20) == 1 {
            libc::mallopt(libc::M_TRIM_THRESHOLD, 16 << 20);
        }
    }
}

/// Gives free memory back to the system. glibc keeps what was freed between blocks that are in use,
/// so a gateway would stay as large as it has ever been.
#[cfg(target_env = "gnu")]
#[allow(unsafe_code)]
pub fn give_back() {
    // SAFETY: malloc_trim(3) touches free memory only, and may be called by any thread.
    unsafe { libc::malloc_trim(0) };
}

/// musl gives back by itself.
#[cfg(not(target_env = "gnu"))]
pub fn give_back() {}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_least_limit_of_all_control_groups_holds() {
        let root = std::env::temp_dir().join(format!("weir-cgroup-{}", std::process::id()));
        let own = root.join("system.slice/weir.service");
        fs::create_dir_all(&own).unwrap();
        let limit = || group_limit(&root, "1:name=systemd:/x\n0::/system.slice/weir.service\n");
        assert_eq!(limit(), u64::MAX);
        fs::write(own.join("memory.max"), "335544320\n").unwrap();
        fs::write(own.join("memory.high"), "max\n").unwrap();
        assert_eq!(limit(), 335_544_320);
        fs::write(root.join("memory.max"), "1000000\n").unwrap();
        assert_eq!(limit(), 1_000_000);
        fs::remove_dir_all(&root).unwrap();
        assert!(available() > 16 << 20);
    }
}
