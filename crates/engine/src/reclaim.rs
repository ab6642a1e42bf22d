//! Epoch-based memory reclamation for lock-free readers.
//!
//! A writer cannot free a value as soon as it has replaced it, because readers may still be using
//! it. Each reader therefore calls [`pin`] before it follows a [`RcuCell`] pointer. A replaced
//! value is freed once every reader that was pinned at the time of the replacement has unpinned:
//!
//! ```text
//! reader    pin ──── load ── reads A ───────────── unpin
//! writer              replace(A by B) ·············│ A is freed from here on
//! reader                       pin ── load ── reads B ──── unpin
//! ```
//!
//! This module is a safe wrapper around `crossbeam-epoch`, and is the only module that uses that
//! crate.
//!
//! Tests under `cfg(loom)` use loom's atomic pointer instead, and keep replaced values until their
//! [`RcuCell`] is dropped. This allows data structures built on this module to be model-checked.
//!
//! # Invariants
//! * A published value never changes, except through its own interior mutability.
//! * A value is retired at most once, by the swap that removed it.
//! * The borrow returned by [`RcuCell::load`] outlives neither the pin nor the [`RcuCell`].

#[cfg(not(all(test, loom)))]
pub use epoch::{Guard, RcuCell, collect, defer, is_pinned, pin, wait_for_readers};
#[cfg(all(test, loom))]
pub use kept::{Guard, RcuCell, collect, defer, is_pinned, pin, wait_for_readers};

/// Waits like [`wait_for_readers`], but for up to about ten seconds. This is used when the disk is
/// full, where a removal fails unless space can be reclaimed. Returns `false` immediately if the
/// caller holds a guard.
pub fn wait_for_slow_readers() -> bool {
    const WAITS: u32 = 20;
    !is_pinned() && (0..WAITS).any(|_| wait_for_readers())
}

impl<T: Send + Sync + 'static> std::fmt::Debug for RcuCell<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RcuCell")
    }
}

#[cfg(not(all(test, loom)))]
mod epoch {
    use std::cell::Cell;
    use std::mem;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    pub use crossbeam_epoch::is_pinned;
    use crossbeam_epoch::{Atomic, Owned, Shared};

    /// An epoch guard. Values that the thread loads cannot be freed while the guard is alive.
    pub struct Guard(crossbeam_epoch::Guard);

    /// Pins the current thread as an active reader. This takes a few nanoseconds, or less if the
    /// thread is already pinned.
    #[inline]
    pub fn pin() -> Guard {
        Guard(crossbeam_epoch::pin())
    }

    impl Guard {
        /// Unpins and immediately repins the thread, so that a long read does not delay
        /// reclamation. Has no effect while the thread holds another guard.
        pub fn repin(&mut self) {
            self.0.repin();
        }

        /// Temporarily unpins the thread while `work` runs, which allows previously loaded values
        /// to be freed. The thread stays pinned if it holds another guard.
        pub fn run_unpinned<R>(&mut self, work: impl FnOnce() -> R) -> R {
            self.0.repin_after(work)
        }

        /// Publishes this thread's deferred actions and runs any that are ready. Does nothing when
        /// called from a deferred action. Otherwise each action would run the next one recursively,
        /// and a chain of thousands would overflow the stack.
        fn flush(&self) {
            if !ACTING.get() {
                self.0.flush();
            }
        }
    }

    thread_local! {
        /// Whether this thread is currently running a deferred action.
        static ACTING: Cell<bool> = const { Cell::new(false) };
    }

    /// Schedules `action` to run once all existing guards have been dropped. It should be short,
    /// because it runs on an arbitrary thread during a later [`pin`], unpin or
    /// [`RcuCell::replace`].
    pub fn defer(guard: &Guard, action: impl FnOnce() + Send + 'static) {
        guard.0.defer(move || {
            let outer = ACTING.replace(true);
            action();
            ACTING.set(outer);
        });
        guard.flush();
    }

    /// Frees retired values that are no longer in use. An idle store must call this because it has
    /// no readers to trigger collection.
    pub fn collect() {
        crossbeam_epoch::pin().flush();
    }

    /// Waits until all existing guards have been dropped. Returns `false` after a timeout of half a
    /// second, for example if the caller itself holds a guard.
    pub fn wait_for_readers() -> bool {
        /// The number of polls before the loop starts sleeping, and the total number of polls. Each
        /// sleep lasts one millisecond.
        const POLLS: (u32, u32) = (64, 500);
        let gone = Arc::new(AtomicBool::new(false));
        let noted = Arc::clone(&gone);
        defer(&pin(), move || noted.store(true, Ordering::Release));
        for look in 0..POLLS.1 {
            collect();
            if gone.load(Ordering::Acquire) {
                return true;
            }
            if look >= POLLS.0 {
                std::thread::sleep(std::time::Duration::from_millis(1));
            }
        }
        false
    }

    /// A nullable atomic pointer to an owned value, which can be read without locking.
    pub struct RcuCell<T: Send + Sync + 'static>(Atomic<T>);

    impl<T: Send + Sync + 'static> RcuCell<T> {
        pub fn empty() -> RcuCell<T> {
            RcuCell(Atomic::null())
        }

        pub fn new(value: T) -> RcuCell<T> {
            RcuCell(Atomic::new(value))
        }

        #[inline]
        pub fn load<'g>(&'g self, guard: &'g Guard) -> Option<&'g T> {
            let shared = self.0.load(Ordering::Acquire, &guard.0);
            // SAFETY: a non-null pointer came from `Owned::new` and was published with release
            // ordering, so it points to a fully initialized `T`. The value cannot be freed by
            // `drop` while `self` is borrowed. `replace` defers freeing it until `guard` is
            // dropped, and `guard` was pinned before the load and outlives the returned reference.
            unsafe { shared.as_ref() }
        }

        /// Atomically replaces the value. The old value is freed once all readers that could see it
        /// have unpinned.
        pub fn replace(&self, value: Option<T>, guard: &Guard) {
            let new = value.map_or(Shared::null(), |value| Owned::new(value).into_shared(&guard.0));
            let old = self.0.swap(new, Ordering::AcqRel, &guard.0);
            if old.is_null() {
                return;
            }
            // SAFETY: the swap unlinked `old`, so no later load can observe it. Only this swap
            // returned it, so it is retired exactly once. `T: Send + 'static` allows any thread to
            // drop it at any time.
            unsafe { guard.0.defer_destroy(old) };
            guard.flush();
        }

        /// Clears the pointer without flushing deferred work. The old value is freed once its
        /// readers have unpinned and this thread has retired more values. This is cheaper than
        /// [`replace`](RcuCell::replace) for small, frequently replaced values.
        pub fn clear(&self, guard: &Guard) {
            let old = self.0.swap(Shared::null(), Ordering::AcqRel, &guard.0);
            if !old.is_null() {
                // SAFETY: the swap unlinked `old`, so no later load can observe it. No other swap
                // can have returned `old`, so it is retired exactly once. `T: Send + 'static`
                // allows any thread to drop it at any time.
                unsafe { guard.0.defer_destroy(old) };
            }
        }
    }

    impl<T: Send + Sync + 'static> Drop for RcuCell<T> {
        fn drop(&mut self) {
            let last = mem::replace(&mut self.0, Atomic::null());
            // SAFETY: every reference returned by `load` borrows `self`, which is now borrowed
            // exclusively, so no other thread can access the value. It was still the current value,
            // so it has not been retired.
            drop(unsafe { last.try_into_owned() });
        }
    }
}

#[cfg(all(test, loom))]
#[allow(missing_docs, reason = "as in `epoch`")]
mod kept {
    use std::ptr;
    use std::sync::{Mutex, PoisonError};

    use loom::sync::atomic::{AtomicPtr, Ordering};

    pub struct Guard(());

    pub fn pin() -> Guard {
        Guard(())
    }

    impl Guard {
        pub fn repin(&mut self) {}

        pub fn run_unpinned<R>(&mut self, work: impl FnOnce() -> R) -> R {
            work()
        }
    }

    /// Always returns `false`, because the loom model does not track guards.
    pub fn is_pinned() -> bool {
        false
    }

    /// Does nothing, because the loom model keeps replaced values until their pointer is dropped.
    pub fn collect() {}

    /// Always returns `false`, because the loom model assumes that some reader stays pinned
    /// forever.
    pub fn wait_for_readers() -> bool {
        false
    }

    /// Leaks `action` without running it, because the loom model assumes that some reader stays
    /// pinned forever.
    pub fn defer(_guard: &Guard, action: impl FnOnce() + Send + 'static) {
        std::mem::forget(action);
    }

    pub struct RcuCell<T: Send + Sync + 'static> {
        current: AtomicPtr<T>,
        retired: Mutex<Vec<Retired<T>>>,
    }

    /// A replaced value, kept until its `RcuCell` is dropped. It is a raw pointer instead of a
    /// `Box` because readers may still hold references to it.
    struct Retired<T>(*mut T);

    // SAFETY: the pointer owns its `T` like a `Box` does, and `Box<T>` is `Send` whenever `T` is.
    unsafe impl<T: Send> Send for Retired<T> {}

    impl<T: Send + Sync + 'static> RcuCell<T> {
        pub fn empty() -> RcuCell<T> {
            RcuCell { current: AtomicPtr::new(ptr::null_mut()), retired: Mutex::default() }
        }

        pub fn new(value: T) -> RcuCell<T> {
            let current = AtomicPtr::new(Box::into_raw(Box::new(value)));
            RcuCell { current, retired: Mutex::default() }
        }

        pub fn load<'g>(&'g self, _guard: &'g Guard) -> Option<&'g T> {
            let pointer = self.current.load(Ordering::Acquire);
            // SAFETY: a non-null pointer came from `Box::into_raw` and was published with release
            // ordering. Only `drop` frees it, which cannot run while `self` is borrowed.
            unsafe { pointer.as_ref() }
        }

        /// Replaces the value, keeping the old one alive until `self` is dropped.
        pub fn replace(&self, value: Option<T>, _guard: &Guard) {
            let new = value.map_or(ptr::null_mut(), |value| Box::into_raw(Box::new(value)));
            let old = self.current.swap(new, Ordering::AcqRel);
            let mut retired = self.retired.lock().unwrap_or_else(PoisonError::into_inner);
            retired.push(Retired(old));
        }

        /// Clears the pointer, keeping the old value alive until `self` is dropped.
        pub fn clear(&self, guard: &Guard) {
            self.replace(None, guard);
        }
    }

    impl<T: Send + Sync + 'static> Drop for RcuCell<T> {
        fn drop(&mut self) {
            let last = Retired(self.current.with_mut(|pointer| *pointer));
            let retired = self.retired.get_mut().unwrap_or_else(PoisonError::into_inner);
            for Retired(pointer) in retired.drain(..).chain([last]).filter(|r| !r.0.is_null()) {
                // SAFETY: the pointer came from `Box::into_raw`, and either a swap or this
                // exclusive borrow gave us sole ownership. No reference from `load` remains,
                // because each one borrows `self`.
                drop(unsafe { Box::from_raw(pointer) });
            }
        }
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
    use std::sync::mpsc;
    use std::thread;

    use super::*;

    /// A test value that counts drops and exposes use after drop.
    struct Probe {
        drops: Arc<AtomicUsize>,
        intact: bool,
    }

    impl Probe {
        fn new(drops: &Arc<AtomicUsize>) -> Probe {
            Probe { drops: Arc::clone(drops), intact: true }
        }
    }

    impl Drop for Probe {
        fn drop(&mut self) {
            assert!(std::mem::replace(&mut self.intact, false));
            self.drops.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Repeatedly pins and unpins until `done` returns `true`, because the collector frees values
    /// incrementally.
    fn churn_until(done: impl Fn() -> bool) {
        aryavarth_testkit::eventually("everything is reclaimed", || {
            (0..1_000).for_each(|_| defer(&pin(), || ()));
            done()
        });
    }

    #[test]
    fn load_returns_the_latest_value() {
        let place = RcuCell::empty();
        assert!(place.load(&pin()).is_none());
        place.replace(Some(1), &pin());
        assert_eq!(place.load(&pin()), Some(&1));
        place.replace(Some(2), &pin());
        assert_eq!(place.load(&pin()), Some(&2));
        place.replace(None, &pin());
        assert!(place.load(&pin()).is_none());
        assert_eq!(RcuCell::new(3).load(&pin()), Some(&3));
    }

    #[test]
    fn every_value_is_dropped_exactly_once() {
        let drops = Arc::new(AtomicUsize::new(0));
        let place = RcuCell::new(Probe::new(&drops));
        for _ in 0..1_000 {
            place.replace(Some(Probe::new(&drops)), &pin());
        }
        place.replace(None, &pin());
        place.replace(Some(Probe::new(&drops)), &pin());
        drop(place);
        churn_until(|| drops.load(Ordering::SeqCst) == 1_002);
    }

    #[test]
    fn a_replaced_value_outlives_existing_guards() {
        let drops = Arc::new(AtomicUsize::new(0));
        let place = RcuCell::new(Probe::new(&drops));
        let guard = pin();
        let old = place.load(&guard).expect("it was put in");
        thread::scope(|scope| {
            scope.spawn(|| {
                place.replace(Some(Probe::new(&drops)), &pin());
                for _ in 0..10_000 {
                    defer(&pin(), || ());
                }
            });
        });
        assert!(old.intact);
        assert_eq!(drops.load(Ordering::SeqCst), 0);
        drop(guard);
        churn_until(|| drops.load(Ordering::SeqCst) == 1);
    }

    #[test]
    fn a_deferred_action_waits_for_existing_guards() {
        let ran = Arc::new(AtomicBool::new(false));
        let reader = pin();
        thread::scope(|scope| {
            scope.spawn(|| {
                let flag = Arc::clone(&ran);
                defer(&pin(), move || flag.store(true, Ordering::SeqCst));
                for _ in 0..10_000 {
                    defer(&pin(), || ());
                }
            });
        });
        assert!(!ran.load(Ordering::SeqCst));
        drop(reader);
        churn_until(|| ran.load(Ordering::SeqCst));
    }

    /// Models many segments being removed during a long read. Each deferred action retires another
    /// value, and this must not overflow the stack.
    #[test]
    fn actions_that_retire_something_themselves_are_not_nested() {
        const ACTIONS: usize = 20_000;
        let ran = Arc::new(AtomicUsize::new(0));
        let reader = pin();
        let (all_deferred, deferred) = mpsc::channel();
        let (leave, left) = mpsc::channel();
        let retiring = {
            let ran = Arc::clone(&ran);
            thread::Builder::new().stack_size(256 << 10).spawn(move || {
                for _ in 0..ACTIONS {
                    let ran = Arc::clone(&ran);
                    let place = RcuCell::new(1);
                    defer(&pin(), move || {
                        place.replace(None, &pin());
                        ran.fetch_add(1, Ordering::SeqCst);
                    });
                }
                all_deferred.send(()).unwrap();
                left.recv().unwrap();
                churn_until(|| ran.load(Ordering::SeqCst) == ACTIONS);
            })
        };
        deferred.recv().unwrap();
        drop(reader);
        leave.send(()).unwrap();
        retiring.unwrap().join().unwrap();
    }
}
