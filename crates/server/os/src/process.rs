//! Reports the process's use of file descriptors, memory and CPU time. Most values are 0 on systems
//! without `/proc`.

use std::sync::OnceLock;
use std::time::Duration;

use aryavarth_settings::Config;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};

use crate::system::{self, read_memory_field, read_proc_file};

/// File descriptors reserved for everything other than client connections, such as log segments,
/// listeners and event loops.
pub const RESERVED_FILES: u64 = 512;

/// The `memory` setting in bytes, if it is set. Like a cgroup's limit, it covers the whole process.
static CONFIGURED_MEMORY: OnceLock<u64> = OnceLock::new();

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResourceUsage {
    /// CPU time used by the process, summed over all CPUs.
    pub cpu: CpuTime,
    /// Resident memory in bytes.
    pub resident: u64,
    /// Virtual memory in bytes.
    pub virtual_memory: u64,
    pub open_files: u64,
    /// Maximum number of open files.
    pub most_files: u64,
}

/// Lowers `maxclients` and `sentinel-maxclients` if necessary to fit within the open file limit.
pub fn clamp_max_clients(config: &mut Config) {
    let sentinel = u64::from(config.max_sentinel_connections());
    let wanted = u64::from(config.maxclients) + sentinel;
    let mut room = raise_open_file_limit(wanted);
    if room < wanted && sentinel > (room / 4).max(1) {
        config.sentinel_maxclients = u32::try_from(room / 4).unwrap_or(u32::MAX).max(1);
        tracing::warn!(
            wanted = sentinel,
            room = config.sentinel_maxclients,
            "sentinel-maxclients is lowered to fit the open file limit"
        );
    }
    room = room.saturating_sub(u64::from(config.max_sentinel_connections())).max(1);
    if room < u64::from(config.maxclients) {
        tracing::warn!(
            wanted = config.maxclients,
            room,
            "maxclients is lowered to fit the open file limit (ulimit -n, LimitNOFILE)"
        );
        config.maxclients = u32::try_from(room).unwrap_or(u32::MAX);
    }
}

/// Tries to raise the open file limit enough for the given number of clients. Returns the number of
/// clients that the resulting limit allows.
pub fn raise_open_file_limit(clients: u64) -> u64 {
    let wanted = clients.saturating_add(RESERVED_FILES);
    let limit = getrlimit(Resource::Nofile);
    // `None` means no limit.
    let (Some(current), most) = (limit.current, limit.maximum) else { return clients };
    let reachable = most.unwrap_or(u64::MAX);
    if current < wanted {
        let raised = Rlimit { current: Some(wanted), maximum: Some(reachable.max(wanted)) };
        let keeping = Rlimit { current: Some(wanted.min(reachable)), maximum: most };
        // Only a privileged process may raise the hard limit.
        let raised =
            setrlimit(Resource::Nofile, if wanted <= reachable { keeping } else { raised });
        if raised.is_err() && setrlimit(Resource::Nofile, keeping).is_err() {
            return current.saturating_sub(RESERVED_FILES).max(1);
        }
    }
    let allowed = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    clients.min(allowed.saturating_sub(RESERVED_FILES).max(1))
}

/// Returns the current resource usage of the process. Values that the operating system does not
/// provide are 0.
pub fn usage() -> ResourceUsage {
    let pages = memory_pages().unwrap_or_default();
    let page = rustix::param::page_size() as u64;
    ResourceUsage {
        cpu: cpu_time(),
        resident: pages.1 * page,
        virtual_memory: pages.0 * page,
        open_files: open_files(),
        most_files: getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX),
    }
}

#[cfg(target_os = "linux")]
fn thread_usage() -> libc::rusage {
    // SAFETY: `rusage` contains only integers, so the all-zero value is valid.
    let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
    // SAFETY: the pointer is valid for the write. With these arguments, the call cannot fail.
    unsafe { libc::getrusage(libc::RUSAGE_THREAD, &raw mut usage) };
    usage
}

/// Returns the number of blocks that this thread has read from storage devices. Major page faults
/// cannot be used instead, because the first access to each new log page also counts as a major
/// fault.
#[cfg(target_os = "linux")]
pub fn thread_blocks_read() -> Option<u64> {
    thread_usage().ru_inblock.try_into().ok()
}

/// Returns `None`, because only Linux counts block reads per thread.
#[cfg(not(target_os = "linux"))]
pub fn thread_blocks_read() -> Option<u64> {
    None
}

/// Cumulative counters that show how a thread has spent its time.
#[derive(Clone, Copy, Debug, Default)]
pub struct ThreadActivity {
    /// CPU time in user and kernel mode.
    pub cpu_time: Duration,
    /// Number of times that the scheduler took the CPU away although the thread could have run.
    pub preemptions: u64,
    /// Number of blocks read from storage devices.
    pub blocks_read: u64,
}

/// Returns this thread's activity so far, which takes two system calls.
#[cfg(target_os = "linux")]
pub fn thread_activity() -> Option<ThreadActivity> {
    let usage = thread_usage();
    Some(ThreadActivity {
        // The times in `usage` can be a whole scheduler tick out of date.
        cpu_time: thread_cpu_time(),
        preemptions: usage.ru_nivcsw.try_into().ok()?,
        blocks_read: usage.ru_inblock.try_into().ok()?,
    })
}

/// Returns `None`, because only Linux counts preemptions and block reads per thread.
#[cfg(not(target_os = "linux"))]
pub fn thread_activity() -> Option<ThreadActivity> {
    None
}

/// Returns this thread's user-mode CPU time, which excludes kernel time spent on page faults and
/// reads.
#[cfg(target_os = "linux")]
pub fn thread_user_time() -> Duration {
    let usage = thread_usage();
    Duration::new(usage.ru_utime.tv_sec as u64, usage.ru_utime.tv_usec as u32 * 1000)
}

/// Returns this thread's total CPU time as an approximation of its user-mode time, which only Linux
/// reports separately.
#[cfg(not(target_os = "linux"))]
pub fn thread_user_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Makes [`usable_memory`] and [`remaining_memory`] respect the `memory` setting. Must be called
/// once at startup, before any limit is derived from them.
pub fn apply_memory_setting(config: &Config) {
    if config.memory.0 > 0 {
        CONFIGURED_MEMORY.get_or_init(|| config.memory.0);
    }
}

/// Returns the bytes of memory that the process can use for its own data, as limited by the
/// `memory` setting, the hardware, the cgroup and `ulimit -v`. Only half of `ulimit -v` is
/// considered usable, because it also covers address space reserved by stacks and the allocator.
pub fn usable_memory() -> u64 {
    let addresses = address_space_limit().map(|limit| limit / 2);
    let group = crate::control_group::read_cgroup_memory().map(|group| group.limit);
    let limits = [CONFIGURED_MEMORY.get().copied(), Some(system::total_memory()), group, addresses];
    limits.into_iter().flatten().filter(|limit| *limit > 0).min().unwrap_or(u64::MAX)
}

/// Returns how many more bytes the process could allocate if the page cache were reclaimed, or
/// `None` if the operating system does not report this.
pub fn remaining_memory() -> Option<u64> {
    // A large memory-mapped log needs many page tables, which count against the cgroup's limit.
    let tables = || read_memory_field("/proc/self/status", "VmPTE:");
    let group = crate::control_group::read_cgroup_memory();
    let in_group = group.map(|group| group.limit.saturating_sub(group.used + tables()));
    let configured =
        CONFIGURED_MEMORY.get().map(|total| total.saturating_sub(anonymous_memory() + tables()));
    in_group.into_iter().chain(configured).chain(system::available_memory()).min()
}

/// Returns the address space limit (`ulimit -v`) in bytes, if one is set.
pub fn address_space_limit() -> Option<u64> {
    getrlimit(Resource::As).current
}

/// Returns the resident set size of the process in bytes.
pub fn resident_memory() -> u64 {
    memory_pages().unwrap_or_default().1 * rustix::param::page_size() as u64
}

/// Returns the resident bytes of the heap and the stacks.
pub fn anonymous_memory() -> u64 {
    read_memory_field("/proc/self/status", "RssAnon:")
}

/// Returns the resident bytes of memory-mapped files, mostly the log. The operating system reclaims
/// these pages under memory pressure.
pub fn mapped_file_bytes() -> u64 {
    read_memory_field("/proc/self/status", "RssFile:")
}

/// Returns the resident bytes that the operating system cannot reclaim, which is everything except
/// [`mapped_file_bytes`].
pub fn unreclaimable_memory() -> u64 {
    resident_memory().saturating_sub(mapped_file_bytes())
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CpuTime {
    /// CPU time spent in user mode.
    pub user: Duration,
    /// CPU time spent in the kernel.
    pub system: Duration,
}

impl CpuTime {
    pub fn total(self) -> Duration {
        self.user + self.system
    }
}

pub fn cpu_time() -> CpuTime {
    let text = read_proc_file("/proc/self/stat").unwrap_or_default();
    parse_cpu_time(&text, rustix::param::clock_ticks_per_second()).unwrap_or_default()
}

fn parse_cpu_time(text: &str, ticks_per_second: u64) -> Option<CpuTime> {
    // The name of the process is in parentheses, and may contain spaces and parentheses.
    let after_name = text.rsplit_once(')')?.1;
    let mut fields = after_name.split_whitespace().skip(11);
    let mut next = || {
        let ticks = fields.next()?.parse::<u64>().ok()?;
        Some(Duration::from_secs_f64(ticks as f64 / ticks_per_second as f64))
    };
    Some(CpuTime { user: next()?, system: next()? })
}

/// Returns the virtual and resident sizes of the process, in pages.
fn memory_pages() -> Option<(u64, u64)> {
    let text = read_proc_file("/proc/self/statm")?;
    let mut numbers = text.split(' ').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

#[expect(clippy::disallowed_methods, reason = "`/proc` is no part of the store")]
fn open_files() -> u64 {
    // Subtract the descriptor that is used to read the directory itself.
    std::fs::read_dir("/proc/self/fd").map_or(0, |files| files.count().saturating_sub(1) as u64)
}

/// Returns the CPU time used by this thread. Each call makes a system call.
pub fn thread_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resource_usage_is_nonzero() {
        let begun = usage().cpu.total();
        let busy = || (0..1_000_000_u64).fold(1, |sum: u64, n| std::hint::black_box(sum ^ n));
        while usage().cpu.total() == begun {
            assert_ne!(busy(), 0);
        }
        let usage = usage();
        assert!(usage.resident > 1 << 20 && usage.virtual_memory >= usage.resident);
        assert!(usage.open_files >= 3 && usage.most_files >= usage.open_files);
    }

    #[test]
    fn a_name_with_parentheses_does_not_mislead() {
        let text = "7 (a) b (c) S 1 7 7 0 -1 4194304 100 0 0 0 250 50 0 0 20 0 1 0 9 9 9";
        let time = parse_cpu_time(text, 100).unwrap();
        assert_eq!(
            time,
            CpuTime { user: Duration::from_millis(2500), system: Duration::from_millis(500) }
        );
        assert_eq!(parse_cpu_time("nothing", 100), None);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn mapped_files_are_part_of_resident_memory() {
        let mapped = mapped_file_bytes();
        assert!(mapped > 0 && mapped < resident_memory());
    }

    #[test]
    fn open_file_limit_is_raised_to_the_hard_limit() {
        assert_eq!(raise_open_file_limit(16), 16);
        let most = getrlimit(Resource::Nofile).maximum;
        if let Some(most) = most.filter(|most| *most < 1 << 40) {
            assert!(raise_open_file_limit(u64::MAX - RESERVED_FILES) >= most - RESERVED_FILES);
        }
    }
}
