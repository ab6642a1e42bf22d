//! Epoch-based memory reclamation for readers that take no locks.
//!
//! A reader calls [`pin`] and then follows a [`Published`] pointer. A writer replaces the value.
//! The old value is freed once every reader that was pinned at that time has unpinned:
//!
//! ```text
//! reader    pin ──── load ── reads A ───────────── unpin
//! writer              replace(A by B) ·············│ A is freed from here on
//! reader                       pin ── load ── reads B ──── unpin
//! ```
//!
//! This module is a safe wrapper of `crossbeam-epoch`. No other module uses that crate.
//!
//! In tests under `cfg(loom)` the pointer is loom's, and replaced values are freed only together with their
//! [`Published`]. So data structures built on it can be model-checked.
//!
//! # Invariants
//! * A published value never changes, except through its own interior mutability.
//! * A value is retired at most once, by the swap that removed it.
//! * The borrow returned by [`Published::load`] outlives neither the pin nor the [`Published`].

#[cfg(not(all(test, loom)))]
pub use epoch::{Guard, Published, collect, defer, is_pinned, pin, wait_for_readers};
#[cfg(all(test, loom))]
pub use kept::{Guard, Published, collect, defer, is_pinned, pin, wait_for_readers};

/// As [`wait_for_readers`], but for about ten seconds. For a full disk, where a remove fails if no
/// space is freed. Returns false at once if the caller holds a guard.
pub fn wait_for_slow_readers() -> bool {
    const WAITS: u32 = 20;
    !is_pinned() && (0..WAITS).any(|_| wait_for_readers())
}

impl<T: Send + Sync + 'static> std::fmt::Debug for Published<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Published")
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

    /// Protects everything that its thread has loaded from being freed.
    pub struct Guard(crossbeam_epoch::Guard);

    /// Marks the thread as reading. Takes a few nanoseconds, or less if the thread is already
    /// pinned.
    #[inline]
    pub fn pin() -> Guard {
        Guard(crossbeam_epoch::pin())
    }

    impl Guard {
        /// Releases what was loaded so far and pins again, so that a long read does not delay
        /// reclamation. Does nothing while the thread holds another guard.
        pub fn repin(&mut self) {
            self.0.repin();
        }

        /// Runs `work` without the pin, so what was loaded may be freed. The thread stays pinned
        /// while it holds another guard.
        pub fn unpinned<R>(&mut self, work: impl FnOnce() -> R) -> R {
            self.0.repin_after(work)
        }

        /// Publishes deferred actions and frees what can be freed. Does nothing inside a deferred
        /// action: each would run the next, and thousands of them would overflow the stack.
        fn flush(&self) {
            if !ACTING.get() {
                self.0.flush();
            }
        }
    }

    thread_local! {
        /// Whether a deferred action runs on this thread.
        static ACTING: Cell<bool> = const { Cell::new(false) };
    }

    /// Runs `action` once all current guards are gone. It runs in a later [`pin`], unpin or
    /// [`Published::replace`] of any thread, so it should be short.
    pub fn defer(guard: &Guard, action: impl FnOnce() + Send + 'static) {
        guard.0.defer(move || {
            let outer = ACTING.replace(true);
            action();
            ACTING.set(outer);
        });
        guard.flush();
    }

    /// Frees what can be freed now. An idle store calls this, as no reader would do it.
    pub fn collect() {
        crossbeam_epoch::pin().flush();
    }

    /// Waits until all current guards are gone. Returns false after half a second, for example if
    /// the caller holds a guard.
    pub fn wait_for_readers() -> bool {
        /// The number of checks without a pause, and of all checks. A pause takes a millisecond.
        const LOOKS: (u32, u32) = (64, 500);
        let gone = Arc::new(AtomicBool::new(false));
        let noted = Arc::clone(&gone);
        defer(&pin(), move || noted.store(true, Ordering::Release));
        for look in 0..LOOKS.1 {
            collect();
            if gone.load(Ordering::Acquire) {
                return true;
            }
            if look >= LOOKS.0 {
                std::thread::sleep(std::time::Duration::from_millis(1));
            }
        }
        false
    }

    /// A pointer to a value or to nothing, read without a lock.
    pub struct Published<T: Send + Sync + 'static>(Atomic<T>);

    impl<T: Send + Sync + 'static> Published<T> {
        pub fn empty() -> Published<T> {
            Published(Atomic::null())
        }

        pub fn new(value: T) -> Published<T> {
            Published(Atomic::new(value))
        }

        #[inline]
        pub fn load<'g>(&'g self, guard: &'g Guard) -> Option<&'g T> {
            let shared = self.0.load(Ordering::Acquire, &guard.0);
            // SAFETY: a non-null pointer here came from `Owned::new` and was published with
            // release ordering, so it points at a whole `T`. It is freed either by `drop`, which
            // the borrow of `self` excludes, or by a `replace`, which defers that until `guard`,
            // pinned before the load and borrowed for as long as the result, is gone.
            unsafe { shared.as_ref() }
        }

        /// Replaces the value. The old value is freed when its readers have left.
        pub fn replace(&self, value: Option<T>, guard: &Guard) {
            let new = value.map_or(Shared::null(), |value| Owned::new(value).into_shared(&guard.0));
            let old = self.0.swap(new, Ordering::AcqRel, &guard.0);
            if old.is_null() {
                return;
            }
            // SAFETY: the swap took `old` out, so no later load can see it, and only this one swap
            // did, so it is retired once. `T: Send + 'static`, so any thread may drop it any time.
            unsafe { guard.0.defer_destroy(old) };
            guard.flush();
        }

        /// Removes the value. It is freed when its readers have left and the thread has retired
        /// more values. Cheaper than [`replace`](Published::replace) for small values that are
        /// replaced often.
        pub fn withdraw(&self, guard: &Guard) {
            let old = self.0.swap(Shared::null(), Ordering::AcqRel, &guard.0);
            if !old.is_null() {
                // SAFETY: as in `replace`.
                unsafe { guard.0.defer_destroy(old) };
            }
        }
    }

    impl<T: Send + Sync + 'static> Drop for Published<T> {
        fn drop(&mut self) {
            let last = mem::replace(&mut self.0, Atomic::null());
            // SAFETY: every borrow handed out by `load` also borrows `self`, which is now held
            // exclusively. So no other thread sees the value. It was not retired, as it is still
            // here.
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

        pub fn unpinned<R>(&mut self, work: impl FnOnce() -> R) -> R {
            work()
        }
    }

    /// Always false: the model does not track guards.
    pub fn is_pinned() -> bool {
        false
    }

    /// Frees nothing.
    pub fn collect() {}

    /// Always false: to the model, some reader never leaves.
    pub fn wait_for_readers() -> bool {
        false
    }

    /// Never runs `action`: to the model, some reader never leaves.
    pub fn defer(_guard: &Guard, action: impl FnOnce() + Send + 'static) {
        std::mem::forget(action);
    }

    pub struct Published<T: Send + Sync + 'static> {
        current: AtomicPtr<T>,
        retired: Mutex<Vec<Retired<T>>>,
    }

    /// A replaced value, kept until the end. A pointer and not a `Box`, as readers may still use
    /// it.
    struct Retired<T>(*mut T);

    // SAFETY: the pointer owns its `T` as a `Box` would, and a `Box<T>` may go where `T` may.
    unsafe impl<T: Send> Send for Retired<T> {}

    impl<T: Send + Sync + 'static> Published<T> {
        pub fn empty() -> Published<T> {
            Published { current: AtomicPtr::new(ptr::null_mut()), retired: Mutex::default() }
        }

        pub fn new(value: T) -> Published<T> {
            let current = AtomicPtr::new(Box::into_raw(Box::new(value)));
            Published { current, retired: Mutex::default() }
        }

        pub fn load<'g>(&'g self, _guard: &'g Guard) -> Option<&'g T> {
            let pointer = self.current.load(Ordering::Acquire);
            // SAFETY: a non-null pointer came from `Box::into_raw`, was published with release
            // ordering and is freed only by `drop`, which the borrow of `self` excludes.
            unsafe { pointer.as_ref() }
        }

        /// Replaces the value and keeps the old one until the end.
        pub fn replace(&self, value: Option<T>, _guard: &Guard) {
            let new = value.map_or(ptr::null_mut(), |value| Box::into_raw(Box::new(value)));
            let old = self.current.swap(new, Ordering::AcqRel);
            let mut retired = self.retired.lock().unwrap_or_else(PoisonError::into_inner);
            retired.push(Retired(old));
        }

        /// Removes the value and keeps it until the end.
        pub fn withdraw(&self, guard: &Guard) {
            self.replace(None, guard);
        }
    }

    impl<T: Send + Sync + 'static> Drop for Published<T> {
        fn drop(&mut self) {
            let last = Retired(self.current.with_mut(|pointer| *pointer));
            let retired = self.retired.get_mut().unwrap_or_else(PoisonError::into_inner);
            for Retired(pointer) in retired.drain(..).chain([last]).filter(|r| !r.0.is_null()) {
                // SAFETY: the pointer came from `Box::into_raw`; a swap, or this exclusive borrow,
                // made it ours alone; no borrow from `load` is left, as each borrows `self`.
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

    /// Counts how often it was dropped, and makes a use after the drop visible.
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

    /// Pins and unpins until `done`, as the collector frees in steps.
    fn churn_until(done: impl Fn() -> bool) {
        aryavarth_testkit::eventually("everything is reclaimed", || {
            (0..1_000).for_each(|_| defer(&pin(), || ()));
            done()
        });
    }

    #[test]
    fn a_place_holds_what_was_put_in_last() {
        let place = Published::empty();
        assert!(place.load(&pin()).is_none());
        place.replace(Some(1), &pin());
        assert_eq!(place.load(&pin()), Some(&1));
        place.replace(Some(2), &pin());
        assert_eq!(place.load(&pin()), Some(&2));
        place.replace(None, &pin());
        assert!(place.load(&pin()).is_none());
        assert_eq!(Published::new(3).load(&pin()), Some(&3));
    }

    #[test]
    fn every_value_is_dropped_exactly_once() {
        let drops = Arc::new(AtomicUsize::new(0));
        let place = Published::new(Probe::new(&drops));
        for _ in 0..1_000 {
            place.replace(Some(Probe::new(&drops)), &pin());
        }
        place.replace(None, &pin());
        place.replace(Some(Probe::new(&drops)), &pin());
        drop(place);
        churn_until(|| drops.load(Ordering::SeqCst) == 1_002);
    }

    #[test]
    fn a_replaced_value_outlives_the_guards_of_its_time() {
        let drops = Arc::new(AtomicUsize::new(0));
        let place = Published::new(Probe::new(&drops));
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
    fn a_deferred_action_waits_for_the_guards_of_its_time() {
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

    /// Like segments that are removed while a reader is pinned for long: each clears its entry in a
    /// table.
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
                    let place = Published::new(1);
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
