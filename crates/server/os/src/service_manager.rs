//! Reports the server's state to the service manager using the `sd_notify(3)` protocol.
//!
//! Sending blocks while the manager's socket is full, so notifications are sent from a dedicated
//! thread.

use std::sync::LazyLock;
use std::sync::mpsc::{self, Receiver, Sender, SyncSender};
use std::time::Duration;

use libsystemd::daemon::{self, NotifyState};
use rustix::time::{ClockId, clock_gettime};

/// Further notifications are dropped while this many are waiting to be sent.
const QUEUE_LENGTH: usize = 64;
/// How long [`notify`] waits for its notification to be sent.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of keep-alives sent per watchdog timeout period of the service manager.
const KEEP_ALIVES_PER_TIMEOUT: u32 = 4;

struct Notification {
    states: Vec<NotifyState>,
    /// Dropped once the notification has been sent, which wakes the waiting caller.
    _sent: Sender<()>,
}

/// The queue of the thread that sends notifications, or `None` if there is no service manager.
static QUEUE: LazyLock<Option<SyncSender<Notification>>> = LazyLock::new(|| {
    std::env::var_os("NOTIFY_SOCKET")?;
    let (sender, receiver) = mpsc::sync_channel(QUEUE_LENGTH);
    let thread = std::thread::Builder::new().name("aryavarth-notify".to_owned());
    let started = thread.spawn(|| send_all(receiver));
    started
        .inspect_err(|error| tracing::warn!(%error, "cannot notify the service manager"))
        .ok()?;
    Some(sender)
});

/// Returns whether a service manager has asked this process for notifications.
pub fn is_supervised() -> bool {
    QUEUE.is_some()
}

fn send_all(notifications: Receiver<Notification>) {
    for notification in notifications {
        let unsets_variable = false;
        let states = &notification.states;
        if let Err(error) = daemon::notify(unsets_variable, states) {
            tracing::warn!(%error, "cannot notify the service manager: {states:?}");
        }
    }
}

/// Queues a notification. The returned channel closes once the notification has been sent or
/// discarded.
fn enqueue(states: Vec<NotifyState>) -> Receiver<()> {
    let (sent, closed) = mpsc::channel();
    if let Some(queue) = &*QUEUE {
        // Discard the notification if the queue is full. A service manager that is so far behind is
        // not waiting for it.
        let _ = queue.try_send(Notification { states, _sent: sent });
    }
    closed
}

fn monotonic_time() -> Duration {
    let time = clock_gettime(ClockId::Monotonic);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Sends periodic keep-alives so that the service manager's watchdog (`WatchdogSec=` in systemd)
/// does not restart the server.
#[derive(Debug)]
pub struct KeepAlive {
    interval: Duration,
    /// The monotonic time at which the next keep-alive is due.
    due_at: Duration,
}

impl KeepAlive {
    /// Returns a keep-alive sender if the service manager expects keep-alives from this process.
    pub fn from_env() -> Option<KeepAlive> {
        let unsets_variables = false;
        let timeout = daemon::watchdog_enabled(unsets_variables).filter(|it| !it.is_zero())?;
        Some(KeepAlive { interval: timeout / KEEP_ALIVES_PER_TIMEOUT, due_at: Duration::ZERO })
    }

    /// Returns the longest time that may pass between two calls of
    /// [`send_if_due`](KeepAlive::send_if_due).
    pub fn interval(&self) -> Duration {
        self.interval
    }

    /// Sends a keep-alive unless the last one is recent. It does not block.
    pub fn send_if_due(&mut self) {
        let now = monotonic_time();
        if now >= self.due_at {
            self.due_at = now + self.interval;
            enqueue(vec![NotifyState::Watchdog]);
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceState {
    Ready,
    /// The server is reloading certificates and users while it continues to serve requests.
    Reloading,
    Stopping,
}

/// Notifies the service manager, if there is one. Waits for at most a second, so that the
/// notification is normally sent even if the process exits right afterwards.
pub fn notify(progress: ServiceState) {
    let states = match progress {
        ServiceState::Ready => vec![NotifyState::Ready],
        ServiceState::Reloading => {
            // The service manager compares this with its own reading of the same clock.
            let now = format!("MONOTONIC_USEC={}", monotonic_time().as_micros());
            vec![NotifyState::Reloading, NotifyState::Other(now)]
        }
        ServiceState::Stopping => vec![NotifyState::Stopping],
    };
    let _ = enqueue(states).recv_timeout(SEND_TIMEOUT);
}

#[cfg(test)]
mod tests {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};
    use std::process::Command;

    use super::*;

    #[test]
    #[ignore = "the process that the other tests start"]
    fn notifying_process() {
        [ServiceState::Ready, ServiceState::Reloading, ServiceState::Stopping]
            .into_iter()
            .for_each(notify);
    }

    #[test]
    fn each_state_reaches_a_socket_with_a_path_or_an_abstract_name() {
        let directory = tempfile::tempdir().unwrap();
        let path = format!("{}/notify", directory.path().display());
        for (variable, address) in [
            (path.clone(), SocketAddr::from_pathname(&path)),
            (format!("@{path}"), SocketAddr::from_abstract_name(&path)),
        ] {
            let manager = UnixDatagram::bind_addr(&address.unwrap()).unwrap();
            manager.set_nonblocking(true).unwrap();
            let mut process = Command::new(std::env::current_exe().unwrap());
            process.args(["--ignored", "notifying_process"]).env("NOTIFY_SOCKET", variable);
            assert!(process.output().unwrap().status.success());
            for state in ["READY=1\n", "RELOADING=1\nMONOTONIC_USEC=", "STOPPING=1\n"] {
                let mut bytes = [0; 64];
                manager.recv(&mut bytes).unwrap();
                assert!(bytes.starts_with(state.as_bytes()), "{state}");
            }
        }
    }
}
