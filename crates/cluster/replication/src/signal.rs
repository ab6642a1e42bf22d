//! A change counter that can wake threads waiting outside the async runtime.

use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32};

/// Notifies waiting threads of changes. To avoid lost wake-ups, a waiter first reads the
/// [count](Signal::change_count), then checks its condition, and then sleeps unless the count
/// [has changed](Signal::has_changed).
#[derive(Default)]
pub struct Signal {
    count: AtomicU32,
    is_awaited: AtomicBool,
    wake: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl Signal {
    /// Sets the function that wakes all waiters. That function must not block. Only the first call
    /// to `set_waker` has an effect.
    pub fn set_waker(&self, wake: impl Fn() + Send + Sync + 'static) {
        let _ = self.wake.set(Box::new(wake));
    }

    /// Records a change and wakes any waiters.
    pub fn notify_change(&self) {
        self.count.fetch_add(1, SeqCst);
        if self.is_awaited.swap(false, SeqCst)
            && let Some(wake) = self.wake.get()
        {
            wake();
        }
    }

    /// Returns the number of changes so far, wrapping on overflow.
    pub fn change_count(&self) -> u32 {
        self.count.load(SeqCst)
    }

    /// Returns whether the count differs from `last_seen_count`, and arranges for the next change
    /// to wake the waiters.
    pub fn has_changed(&self, last_seen_count: u32) -> bool {
        self.is_awaited.store(true, SeqCst);
        self.change_count() != last_seen_count
    }
}

impl fmt::Debug for Signal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Signal").field(&self.change_count()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_awaited_change_wakes() {
        let signal = Signal::default();
        let (sender, wakes) = std::sync::mpsc::channel();
        signal.set_waker(move || sender.send(()).unwrap());
        signal.notify_change();
        assert_eq!(wakes.try_iter().count(), 0);
        let seen = signal.change_count();
        assert!(!signal.has_changed(seen));
        signal.notify_change();
        signal.notify_change();
        assert_eq!(wakes.try_iter().count(), 1);
        assert!(signal.has_changed(seen));
    }
}
