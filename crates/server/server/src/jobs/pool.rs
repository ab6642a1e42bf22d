//! A thread pool that grows on demand and is shared fairly among the owners of its tasks.
//!
//! ```text
//!  new task ─▶ is a shared thread free, or does the task's owner have no running task?
//!                ├─ yes ─▶ ready queue ─▶ a thread runs the task
//!                │             ▲ when a task ends, the owner with the fewest threads goes next
//!                └─ no ──▶ the owner's wait queue
//! ```
//!
//! Running tasks cannot be preempted, so one user could occupy all shared threads for a long time.
//! An owner with no running task therefore gets an extra thread, and the operating system shares
//! the CPU time between them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{Builder, JoinHandle};

use parking_lot::{Condvar, Mutex};

/// The thread configuration of a [`Pool`].
pub(super) struct PoolConfig {
    /// The prefix of the thread names, to which each thread's number is appended.
    pub name: &'static str,
    /// Maximum number of threads that can run the tasks of a single `TaskOwner` at the same time.
    pub shared: usize,
    /// Maximum number of threads in the pool. The threads in excess of `shared` are reserved for
    /// task owners that have no task running yet.
    pub most: usize,
    /// Stack size of each thread, in bytes.
    pub stack_size: usize,
}

/// The party on whose behalf a task runs. A pool shares its threads fairly among owners.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TaskOwner {
    Server,
    /// Internal requests from the other nodes of the cluster.
    Nodes,
    User(Arc<[u8]>),
}

/// The scheduling state of one task owner, such as a user, that currently has tasks in the pool.
struct Share<T> {
    /// Number of this owner's tasks that are ready or running.
    admitted: usize,
    waiting: VecDeque<T>,
    /// The value of [`Schedule::turns`] when this owner first appeared or last had a task admitted.
    last_turn: u64,
}

/// Decides the order in which a pool's tasks run.
struct Schedule<T> {
    kind: &'static PoolConfig,
    shares: BTreeMap<TaskOwner, Share<T>>,
    ready: VecDeque<(TaskOwner, T)>,
    /// Number of ready or running tasks across all owners.
    admitted: usize,
    turns: u64,
}

impl<T> Schedule<T> {
    fn new(kind: &'static PoolConfig) -> Schedule<T> {
        Schedule { kind, shares: BTreeMap::new(), ready: VecDeque::new(), admitted: 0, turns: 0 }
    }

    fn add(&mut self, owner: TaskOwner, work: T) {
        self.turns += 1;
        let new = || Share { admitted: 0, waiting: VecDeque::new(), last_turn: self.turns };
        self.shares.entry(owner).or_insert_with(new).waiting.push_back(work);
        self.admit();
    }

    /// Records that one of `owner`'s tasks has finished, and admits the next task.
    fn finish(&mut self, owner: &TaskOwner) {
        self.admitted -= 1;
        let share = self.shares.get_mut(owner).expect("admitted work keeps its share");
        share.admitted -= 1;
        if share.admitted == 0 && share.waiting.is_empty() {
            self.shares.remove(owner);
        }
        self.admit();
    }

    /// Moves the next task to the ready queue if it may start. Each submission or completion admits
    /// at most one task.
    fn admit(&mut self) {
        if self.admitted == self.kind.most {
            return;
        }
        let waiting = self.shares.iter_mut().filter(|(_, share)| !share.waiting.is_empty());
        if let Some((owner, share)) = waiting.min_by_key(|(_, it)| (it.admitted, it.last_turn))
            && (self.admitted < self.kind.shared || share.admitted == 0)
            && let Some(work) = share.waiting.pop_front()
        {
            self.turns += 1;
            self.admitted += 1;
            (share.admitted, share.last_turn) = (share.admitted + 1, self.turns);
            self.ready.push_back((owner.clone(), work));
        }
    }

    fn remove_waiting(&mut self, is_removed: impl Fn(&T) -> bool) -> Vec<T> {
        let mut removed = Vec::new();
        self.shares.retain(|_, share| {
            if share.waiting.iter().any(&is_removed) {
                let (gone, kept): (VecDeque<T>, _) = share.waiting.drain(..).partition(&is_removed);
                removed.extend(gone);
                share.waiting = kept;
            }
            share.admitted > 0 || !share.waiting.is_empty()
        });
        removed
    }
}

pub(super) struct Pool<T>(Arc<Shared<T>>);

struct Shared<T> {
    state: Mutex<State<T>>,
    changed: Condvar,
    /// Total number of tasks that the threads have started.
    started: AtomicU64,
}

struct State<T> {
    schedule: Schedule<T>,
    /// The pool's threads, or `None` while it is not allowed to start any.
    threads: Option<Vec<JoinHandle<()>>>,
    is_closed: bool,
}

impl<T: Send + 'static> Pool<T> {
    pub fn new(config: &'static PoolConfig) -> Pool<T> {
        let state = State { schedule: Schedule::new(config), threads: None, is_closed: false };
        Pool(Arc::new(Shared {
            state: Mutex::new(state),
            changed: Condvar::new(),
            started: AtomicU64::new(0),
        }))
    }

    /// Lets [`submit`](Pool::submit) start threads.
    pub fn enable_thread_spawning(&self) {
        self.0.state.lock().threads.get_or_insert_default();
    }

    /// Starts all shared threads now. `make_handler` creates the closure with which each thread
    /// runs its tasks.
    pub fn spawn_shared_threads<P>(&self, make_handler: impl Fn() -> P) -> std::io::Result<()>
    where
        P: Fn(T) + Send + 'static,
    {
        let mut state = self.0.state.lock();
        // Start enough threads for any tasks that were admitted before this call.
        (0..state.schedule.kind.shared.max(state.schedule.admitted))
            .try_for_each(|_| self.start_thread(&mut state, make_handler()))
    }

    /// Submits a task, starting a thread if necessary. A closed pool drops the task, because all
    /// connections have closed by then.
    pub fn submit<P>(&self, owner: TaskOwner, task: T, make_handler: impl FnOnce() -> P)
    where
        P: Fn(T) + Send + 'static,
    {
        let mut state = self.0.state.lock();
        if state.is_closed {
            // Release the lock before dropping the task, because the task's destructor may submit
            // another task.
            return drop(state);
        }
        state.schedule.add(owner, task);
        if state.threads.as_ref().is_some_and(|threads| threads.len() < state.schedule.admitted) {
            self.grow(&mut state, make_handler());
        }
        drop(state);
        self.0.changed.notify_one();
    }

    /// Tries to start a thread if the pool has none yet. Returns whether the pool now has at least
    /// one thread.
    pub fn ensure_thread<P>(&self, make_task_handler: impl FnOnce() -> P) -> bool
    where
        P: Fn(T) + Send + 'static,
    {
        let mut state = self.0.state.lock();
        if state.threads.as_ref().is_some_and(Vec::is_empty) {
            self.grow(&mut state, make_task_handler());
        }
        state.threads.as_ref().is_some_and(|threads| !threads.is_empty())
    }

    fn grow(&self, state: &mut State<T>, perform: impl Fn(T) + Send + 'static) {
        if let Err(error) = self.start_thread(state, perform) {
            tracing::warn!(%error, pool = state.schedule.kind.name, "cannot start a thread");
        }
    }

    fn start_thread(
        &self,
        state: &mut State<T>,
        perform: impl Fn(T) + Send + 'static,
    ) -> std::io::Result<()> {
        let kind = state.schedule.kind;
        let threads = state.threads.get_or_insert_default();
        let name = match kind.most {
            1 => kind.name.to_owned(),
            _ => format!("{}-{}", kind.name, threads.len()),
        };
        let shared = Arc::clone(&self.0);
        let thread = Builder::new().name(name).stack_size(kind.stack_size);
        threads.push(thread.spawn(move || shared.serve(perform))?);
        Ok(())
    }

    /// Returns a function with which the watchdog samples the pool's progress. The function returns
    /// the number of tasks started so far, or `None` if no task is ready to start.
    ///
    /// If a task is ready, the function also wakes another thread, in case the one that was woken
    /// first is stuck.
    pub fn progress_sampler(&self) -> impl FnMut() -> Option<u64> + Send + use<T> {
        let shared = Arc::clone(&self.0);
        move || {
            if shared.state.try_lock().is_some_and(|state| state.schedule.ready.is_empty()) {
                return None;
            }
            shared.changed.notify_one();
            Some(shared.started.load(Ordering::Relaxed))
        }
    }

    /// Returns whether any task is waiting for other tasks to finish.
    pub fn has_waiting_tasks(&self) -> bool {
        self.0.state.lock().schedule.shares.values().any(|share| !share.waiting.is_empty())
    }

    /// Removes and returns the waiting tasks that match `should_remove`.
    pub fn remove_waiting_tasks(&self, should_remove: impl Fn(&T) -> bool) -> Vec<T> {
        self.0.state.lock().schedule.remove_waiting(should_remove)
    }

    /// Runs the next piece of work on this thread. Returns whether there was one.
    #[cfg(feature = "simulation")]
    pub fn run_next(&self, perform: impl FnOnce(T)) -> bool {
        let Some((owner, work)) = self.0.state.lock().schedule.ready.pop_front() else {
            return false;
        };
        perform(work);
        self.0.state.lock().schedule.finish(&owner);
        true
    }
}

impl<T> Pool<T> {
    /// Tells the threads to exit once all tasks are done, and returns their join handles.
    pub fn close(&self) -> Vec<JoinHandle<()>> {
        let mut state = self.0.state.lock();
        state.is_closed = true;
        self.0.changed.notify_all();
        state.threads.take().unwrap_or_default()
    }
}

impl<T> Drop for Pool<T> {
    fn drop(&mut self) {
        self.close();
    }
}

impl<T> Shared<T> {
    fn serve(&self, perform: impl Fn(T)) {
        let mut state = self.state.lock();
        loop {
            self.changed.wait_while(&mut state, |it| it.schedule.ready.is_empty() && !it.is_closed);
            let Some((owner, work)) = state.schedule.ready.pop_front() else { return };
            self.started.fetch_add(1, Ordering::Relaxed);
            parking_lot::MutexGuard::unlocked(&mut state, || perform(work));
            state.schedule.finish(&owner);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIND: PoolConfig = PoolConfig { name: "test", shared: 2, most: 3, stack_size: 0 };

    fn user(work: &str) -> TaskOwner {
        TaskOwner::User(work.as_bytes()[..1].into())
    }

    /// Builds a schedule from space-separated task names. The first letter of each name identifies
    /// its user.
    fn schedule(arrivals: &'static str) -> Schedule<&'static str> {
        let mut schedule = Schedule::new(&KIND);
        arrivals.split(' ').for_each(|work| schedule.add(user(work), work));
        schedule
    }

    fn started(schedule: &mut Schedule<&'static str>) -> String {
        schedule.ready.drain(..).map(|(_, work)| work).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_user_without_a_thread_does_not_wait_for_another_user() {
        let mut schedule = schedule("a1 a2 a3 a4 b1 b2");
        assert_eq!(started(&mut schedule), "a1 a2 b1");
        for (ended, next) in [("a", ""), ("b", "b2"), ("b", "a3"), ("a", "a4")] {
            schedule.finish(&user(ended));
            assert_eq!(started(&mut schedule), next);
        }
    }

    #[test]
    fn more_users_than_threads_take_turns() {
        let mut schedule = schedule("a1 b1 c1 a2 a3 d1 d2");
        assert_eq!(started(&mut schedule), "a1 b1 c1");
        for (ended, next) in [("a", "a2"), ("a", "d1"), ("d", "a3"), ("a", "d2")] {
            schedule.finish(&user(ended));
            assert_eq!(started(&mut schedule), next);
        }
    }

    #[test]
    fn removed_work_leaves_nothing_behind() {
        let mut schedule = schedule("a1 a2 b1 a3 c1");
        assert_eq!(schedule.remove_waiting(|_| true), ["a3", "c1"]);
        ["a", "a", "b"].iter().for_each(|ended| schedule.finish(&user(ended)));
        assert!(schedule.shares.is_empty() && schedule.admitted == 0);
    }
}
