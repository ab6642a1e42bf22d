//! Resources of the process: open files, memory, CPU time. Mostly 0 where `/proc` is missing.

use std::time::Duration;

use aryavarth_settings::Config;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};

use crate::system::{self, kibibytes, read};

/// Files besides client connections: segments of the log, listeners, event loops and others.
pub const RESERVED_FILES: u64 = 512;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Total of all CPUs.
    pub cpu: CpuTime,
    /// Resident memory in bytes.
    pub resident: u64,
    /// Virtual memory in bytes.
    pub virtual_memory: u64,
    pub open_files: u64,
    /// Maximum number of open files.
    pub most_files: u64,
}

/// Lowers `maxclients` and `sentinel-maxclients` to what the limit of open files allows.
pub fn fit_clients(config: &mut Config) {
    let sentinel = u64::from(config.sentinel_connections());
    let wanted = u64::from(config.maxclients) + sentinel;
    let mut room = make_room(wanted);
    if room < wanted && sentinel > (room / 4).max(1) {
        config.sentinel_maxclients = u32::try_from(room / 4).unwrap_or(u32::MAX).max(1);
        tracing::warn!(
            wanted = sentinel,
            room = config.sentinel_maxclients,
            "sentinel-maxclients is lowered to fit the open file limit"
        );
    }
    room = room.saturating_sub(u64::from(config.sentinel_connections())).max(1);
    if room < u64::from(config.maxclients) {
        tracing::warn!(
            wanted = config.maxclients,
            room,
            "maxclients is lowered to fit the open file limit (ulimit -n, LimitNOFILE)"
        );
        config.maxclients = u32::try_from(room).unwrap_or(u32::MAX);
    }
}

/// Raises the limit of open files for this many clients, as far as possible. Returns how many
/// clients it allows.
pub fn make_room(clients: u64) -> u64 {
    let wanted = clients.saturating_add(RESERVED_FILES);
    let limit = getrlimit(Resource::Nofile);
    // `None` means no limit.
    let (Some(current), most) = (limit.current, limit.maximum) else { return clients };
    let reachable = most.unwrap_or(u64::MAX);
    if current < wanted {
        let raised = Rlimit { current: Some(wanted), maximum: Some(reachable.max(wanted)) };
        let keeping = Rlimit { current: Some(wanted.min(reachable)), maximum: most };
        // Only a privileged process may raise the maximum.
        let raised =
            setrlimit(Resource::Nofile, if wanted <= reachable { keeping } else { raised });
        if raised.is_err() && setrlimit(Resource::Nofile, keeping).is_err() {
            return current.saturating_sub(RESERVED_FILES).max(1);
        }
    }
    let allowed = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    clients.min(allowed.saturating_sub(RESERVED_FILES).max(1))
}

/// Values that the operating system does not provide are 0.
pub fn usage() -> Usage {
    let pages = memory_pages().unwrap_or_default();
    let page = rustix::param::page_size() as u64;
    Usage {
        cpu: cpu_time(),
        resident: pages.1 * page,
        virtual_memory: pages.0 * page,
        open_files: open_files(),
        most_files: getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX),
    }
}

#[cfg(target_os = "linux")]
fn thread_usage() -> libc::rusage {
    // SAFETY: the struct has only integers.
    let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
    // SAFETY: the pointer is valid for the write. With these arguments, the call cannot fail.
    unsafe { libc::getrusage(libc::RUSAGE_THREAD, &raw mut usage) };
    usage
}

/// Blocks that this thread has read from devices. Major page faults are no substitute: each new page
/// of the log counts as one.
#[cfg(target_os = "linux")]
pub fn thread_blocks_read() -> Option<u64> {
    thread_usage().ru_inblock.try_into().ok()
}

/// `None`: only Linux counts the reads of a thread.
#[cfg(not(target_os = "linux"))]
pub fn thread_blocks_read() -> Option<u64> {
    None
}

/// The CPU time of this thread outside of the kernel, so without that of page faults and reads.
#[cfg(target_os = "linux")]
pub fn thread_user_time() -> Duration {
    let usage = thread_usage();
    Duration::new(usage.ru_utime.tv_sec as u64, usage.ru_utime.tv_usec as u32 * 1000)
}

/// All CPU time of this thread: only Linux reports its parts.
#[cfg(not(target_os = "linux"))]
pub fn thread_user_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Bytes of memory that the process can use for its own data, according to the hardware, the control
/// group and `ulimit -v`. The latter also counts what stacks and the allocator reserve, so only half of it remains.
pub fn usable_memory() -> u64 {
    let addresses = address_space().map(|limit| limit / 2);
    let group = crate::control_group::memory().map(|group| group.limit);
    let limits = [Some(system::total_memory()), group, addresses];
    limits.into_iter().flatten().filter(|limit| *limit > 0).min().unwrap_or(u64::MAX)
}

/// Bytes that the process could still take, if it gave up the page cache. `None` if the operating system
/// does not report that.
pub fn memory_left() -> Option<u64> {
    // A large mapped log needs many page tables, which count against the group's limit.
    let tables = || kibibytes("/proc/self/status", "VmPTE:");
    let group = crate::control_group::memory();
    let in_group = group.map(|group| group.limit.saturating_sub(group.used + tables()));
    in_group.into_iter().chain(system::available_memory()).min()
}

/// The limit of `ulimit -v` in bytes, if there is one.
pub fn address_space() -> Option<u64> {
    getrlimit(Resource::As).current
}

/// In bytes.
pub fn resident_memory() -> u64 {
    memory_pages().unwrap_or_default().1 * rustix::param::page_size() as u64
}

/// Returns the resident bytes of the heap and the stacks.
pub fn anonymous_memory() -> u64 {
    kibibytes("/proc/self/status", "RssAnon:")
}

/// Resident bytes of mapped files, mostly of the log. The operating system frees them when it needs
/// memory.
pub fn mapped_files() -> u64 {
    kibibytes("/proc/self/status", "RssFile:")
}

/// Resident bytes that the operating system cannot take back: all but the [`mapped_files`].
pub fn needed_memory() -> u64 {
    resident_memory().saturating_sub(mapped_files())
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CpuTime {
    /// In user mode.
    pub user: Duration,
    /// In the kernel.
    pub system: Duration,
}

impl CpuTime {
    pub fn total(self) -> Duration {
        self.user + self.system
    }
}

pub fn cpu_time() -> CpuTime {
    let text = read("/proc/self/stat").unwrap_or_default();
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

/// Virtual and resident pages.
fn memory_pages() -> Option<(u64, u64)> {
    let text = read("/proc/self/statm")?;
    let mut numbers = text.split(' ').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

#[expect(clippy::disallowed_methods, reason = "`/proc` is no part of the store")]
fn open_files() -> u64 {
    // The directory is open itself while it is read.
    std::fs::read_dir("/proc/self/fd").map_or(0, |files| files.count().saturating_sub(1) as u64)
}

/// The CPU time that this thread has used. Each call is a system call.
pub fn thread_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_takes_something() {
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
    fn mapped_files_are_a_part_of_what_is_in_memory() {
        let mapped = mapped_files();
        assert!(mapped > 0 && mapped < resident_memory());
    }

    #[test]
    fn there_is_room_for_what_the_system_allows() {
        assert_eq!(make_room(16), 16);
        let most = getrlimit(Resource::Nofile).maximum;
        if let Some(most) = most.filter(|most| *most < 1 << 40) {
            assert!(make_room(u64::MAX - RESERVED_FILES) >= most - RESERVED_FILES);
        }
    }
}
