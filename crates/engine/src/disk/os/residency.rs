//! Remembers which mapped pages a thread has just found in memory.
//!
//! A write command checks the same records several times, and successive commands often use the
//! same pages. Each check would otherwise be a system call. A page that was just used is unlikely
//! to be evicted, and an outdated answer only means that one read waits for the disk.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// The smallest page size of all supported systems, in bytes.
const PAGE: usize = 4 << 10;
/// Number of pages that each thread remembers.
const REMEMBERED_PAGES: usize = 256;
/// How long a page is assumed to stay in memory.
const VALIDITY: Duration = Duration::from_millis(10);

/// A page, identified by its address divided by [`PAGE`], and the time at which it was resident.
type Observation = Option<(usize, Instant)>;

thread_local! {
    static OBSERVED: [Cell<Observation>; REMEMBERED_PAGES] =
        const { [const { Cell::new(None) }; REMEMBERED_PAGES] };
}

/// Returns whether the `length` bytes at `address` are in memory. Calls `ask_system` unless all
/// their pages were resident shortly before `now`.
pub(super) fn is_resident(
    address: usize,
    length: usize,
    now: Instant,
    ask_system: impl FnOnce() -> bool,
) -> bool {
    // Long ranges belong to scans, which would only displace the pages that are used repeatedly.
    if length > PAGE {
        return ask_system();
    }
    let pages = address / PAGE..(address + length).div_ceil(PAGE);
    OBSERVED.with(|observed| {
        let is_known = |page: usize| {
            let observation = observed[page % REMEMBERED_PAGES].get();
            observation.is_some_and(|(known, at)| known == page && now - at < VALIDITY)
        };
        if pages.clone().all(is_known) {
            return true;
        }
        let is_resident = ask_system();
        if is_resident {
            pages.for_each(|page| observed[page % REMEMBERED_PAGES].set(Some((page, now))));
        }
        is_resident
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_resident_pages_are_remembered_and_only_briefly() {
        let now = Instant::now();
        assert!(!is_resident(PAGE, 8, now, || false));
        assert!(!is_resident(PAGE, 8, now, || false));
        assert!(is_resident(PAGE, 8, now, || true));
        assert!(is_resident(PAGE + 100, 8, now + VALIDITY / 2, || false));
        assert!(!is_resident(2 * PAGE - 4, 8, now, || false));
        assert!(!is_resident((1 + REMEMBERED_PAGES) * PAGE, 8, now, || false));
        assert!(!is_resident(PAGE, 8, now + VALIDITY, || false));
    }
}
