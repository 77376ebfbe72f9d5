//! Determines how much memory the gateway may use, and returns unused memory to the system.
//!
//! Raspberry Pi OS boots with the cgroup memory controller disabled (`cgroup_disable=memory`), so
//! the unit's `MemoryMax` has no effect there. The gateway enforces its own limits, which are
//! derived from the available memory.

use rustix::process::{Resource, getrlimit};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::{env, fs};
use weir_net::runtime::lock;

/// Address space that is reserved but hardly used, mostly for thread stacks. It takes no memory,
/// but `RLIMIT_DATA` counts it. The stacks of a gateway with every feature must fit into this.
const RESERVED_BYTES: u64 = 32 << 20;

/// Determined once, so that all limits follow from the same figure.
static AVAILABLE: Mutex<Option<u64>> = Mutex::new(None);

/// Bytes of memory that this process may use: the machine's, or what its control group, its
/// container or its `RLIMIT_DATA` (`LimitDATA` of a systemd unit, `ulimit -d`) allows.
pub fn available() -> u64 {
    *lock(&AVAILABLE).get_or_insert_with(lowest_limit)
}

/// Replaces the result of [`available`], to check a configuration for another machine.
pub fn assume_available(bytes: u64) {
    *lock(&AVAILABLE) = Some(bytes);
}

/// The limit of the systemd service, while that runs. A command in a shell is not subject to it.
pub fn service_limit() -> Option<u64> {
    let service = Path::new("/sys/fs/cgroup/system.slice/weir.service");
    group_limit(service, "").map(|(bytes, _)| bytes)
}

fn lowest_limit() -> u64 {
    let info = rustix::system::sysinfo();
    let machine = (info.totalram as u64).saturating_mul(u64::from(info.mem_unit));
    let group = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let data = getrlimit(Resource::Data).current.unwrap_or(u64::MAX);
    let data = data.saturating_sub(RESERVED_BYTES);
    let group = group_limit(Path::new("/sys/fs/cgroup"), &group);
    machine.min(data).min(group.map_or(u64::MAX, |(bytes, _)| bytes))
}

/// The lowest limit of a control group and its ancestors, and the directory of the group that has
/// it; `own` is `/proc/self/cgroup`, see cgroups(7). Above `memory.high` the kernel slows the
/// process down, so that is a limit, too.
pub(super) fn group_limit(root: &Path, own: &str) -> Option<(u64, PathBuf)> {
    let lowest = |root: &Path, marker: &str, files: &[&str]| {
        let path = own.lines().find_map(|line| line.split_once(marker)).map_or("", |it| it.1);
        let group = root.join(path);
        let groups = group.ancestors().take_while(|group| group.starts_with(root));
        let files = groups.flat_map(|group| files.iter().map(|file| group.join(file)));
        // "max" does not parse, and means no limit.
        let limit = |file: PathBuf| {
            let bytes: u64 = fs::read_to_string(&file).ok()?.trim().parse().ok()?;
            Some((bytes, file.parent()?.to_path_buf()))
        };
        files.filter_map(limit).min()
    };
    let version_1 = lowest(&root.join("memory"), ":memory:/", &["memory.limit_in_bytes"]);
    lowest(root, "0::/", &["memory.max", "memory.high"]).into_iter().chain(version_1).min()
}

/// Sets up glibc's allocator; call it before the second thread starts.
///
/// All threads share one heap: with an arena per thread, free memory is unavailable to the others,
/// and malloc_trim(3) does not trim its top. The buffers of a few commits stay in the heap until
/// [`trim_heap`], because faulting their pages in for each commit took a quarter of a fast
/// producer's CPU.
///
/// A gateway with less than 256 MiB cannot afford that. The largest requests do not fit into the
/// gaps that those buffers leave, so it would need memory for both. It maps each large buffer
/// separately instead, which returns the memory as soon as the buffer is freed. glibc maps a buffer
/// only if the heap has no room for it (mallopt(3)), so the free top must stay below that size too.
/// This saves a busy station about 2 MiB, and costs up to 40% more CPU at full speed.
#[allow(unsafe_code)]
pub fn set_up_heap() {
    #[cfg(target_env = "gnu")]
    let (map_from, trim_from) =
        if available() < 256 << 20 { (256 << 10, 256 << 10) } else { (4 << 20, 16 << 20) };
    // SAFETY: mallopt(3) takes two numbers, and no other thread allocates meanwhile.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 1);
        // A 32-bit system may reject this threshold, in which case both stay dynamic.
        if libc::mallopt(libc::M_MMAP_THRESHOLD, map_from) == 1 {
            libc::mallopt(libc::M_TRIM_THRESHOLD, trim_from);
        }
    }
}

/// Executes this program again with a limit on glibc's per-thread caches of freed blocks, unless
/// the operator has configured them. Returns if that is unnecessary or impossible.
///
/// By default each thread keeps up to 230 KiB, which malloc_trim(3) cannot return. The caches fill
/// over weeks, and a station with every feature grew by 3 MiB. Small blocks, for which speed
/// matters, stay cached. glibc reads the limit only from the environment, as a program starts:
/// <https://sourceware.org/glibc/manual/latest/html_node/Memory-Allocation-Tunables.html>
pub fn limit_thread_caches() {
    const TUNABLES: &str = "GLIBC_TUNABLES";
    const LIMIT: &str = "glibc.malloc.tcache_max=128";
    /// Prevents a loop: glibc ignores and removes tunables if the program has file capabilities.
    const DONE: &str = "GLIBC_TUNABLES_SET_BY_WEIR";
    let chosen = env::var(TUNABLES).unwrap_or_default();
    if !cfg!(target_env = "gnu") || chosen.contains("tcache") || env::var_os(DONE).is_some() {
        return;
    }
    let (Ok(program), mut arguments) = (env::current_exe(), env::args_os()) else { return };
    let Some(name) = arguments.next().filter(|_| is_run_directly(&program)) else { return };
    let tunables = if chosen.is_empty() { LIMIT.into() } else { format!("{chosen}:{LIMIT}") };
    let mut again = Command::new(program);
    let error = again.arg0(name).args(arguments).env(TUNABLES, tunables).env(DONE, "1").exec();
    log::debug!("cannot limit the allocator's caches: {error}");
}

/// Whether the kernel has executed this program, rather than an emulator or the dynamic loader.
fn is_run_directly(program: &Path) -> bool {
    /// The kernel truncates the name (proc_pid_comm(5)).
    const NAME_BYTES_MAX: usize = 15;
    let name = program.file_name().unwrap_or_default().as_encoded_bytes();
    let process = fs::read("/proc/self/comm").unwrap_or_default();
    !name.starts_with(b"ld-") && process.trim_ascii_end() == &name[..name.len().min(NAME_BYTES_MAX)]
}

/// Returns free memory to the system. glibc keeps freed memory between blocks that are in use, so a
/// gateway would otherwise stay at its peak size.
#[cfg(target_env = "gnu")]
#[allow(unsafe_code)]
pub fn trim_heap() {
    // SAFETY: malloc_trim(3) touches free memory only, and may be called by any thread.
    unsafe { libc::malloc_trim(0) };
}

/// musl returns free memory by itself.
#[cfg(not(target_env = "gnu"))]
pub fn trim_heap() {}

/// The size of the gaps in the heap, which are mapped but free.
#[cfg(target_env = "gnu")]
#[allow(unsafe_code)]
pub fn free_heap_bytes() -> u64 {
    // SAFETY: mallinfo(3) only reads the allocator's lists, under its lock. `mallinfo2` would need
    // glibc 2.33.
    u64::try_from(unsafe { libc::mallinfo() }.fordblks).unwrap_or(0)
}

#[cfg(not(target_env = "gnu"))]
pub fn free_heap_bytes() -> u64 {
    0
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_all_control_groups_applies() {
        let root = std::env::temp_dir().join(format!("weir-cgroup-{}", std::process::id()));
        let own = root.join("system.slice/weir.service");
        fs::create_dir_all(&own).unwrap();
        let limit = || group_limit(&root, "1:name=systemd:/x\n0::/system.slice/weir.service\n");
        assert_eq!(limit(), None);
        fs::write(own.join("memory.max"), "335544320\n").unwrap();
        fs::write(own.join("memory.high"), "max\n").unwrap();
        assert_eq!(limit(), Some((335_544_320, own)));
        fs::write(root.join("memory.max"), "1000000\n").unwrap();
        assert_eq!(limit(), Some((1_000_000, root.clone())));
        fs::create_dir_all(root.join("memory/docker")).unwrap();
        fs::write(root.join("memory/docker/memory.limit_in_bytes"), "4096\n").unwrap();
        assert_eq!(group_limit(&root, "4:memory:/docker/weir\n0::/\n").unwrap().0, 4_096);
        fs::remove_dir_all(&root).unwrap();
        assert!(available() > 16 << 20);
    }
}
