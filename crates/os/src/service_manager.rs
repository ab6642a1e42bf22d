//! Notifies the service manager of the server's state: `sd_notify(3)`.

use libsystemd::daemon::{self, NotifyState};
use rustix::time::{ClockId, clock_gettime};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    Ready,
    /// The server reloads certificates and users, and keeps serving.
    Reloading,
    Stopping,
}

/// Notifies the service manager, if there is one.
pub fn notify(progress: Progress) {
    let states = match progress {
        Progress::Ready => vec![NotifyState::Ready],
        Progress::Reloading => {
            // The service manager compares this with its own reading of the same clock.
            let time = clock_gettime(ClockId::Monotonic);
            let now = format!("MONOTONIC_USEC={}", time.tv_sec * 1_000_000 + time.tv_nsec / 1000);
            vec![NotifyState::Reloading, NotifyState::Other(now)]
        }
        Progress::Stopping => vec![NotifyState::Stopping],
    };
    let unsets_variable = false;
    if let Err(error) = daemon::notify(unsets_variable, &states) {
        tracing::warn!(%error, "cannot notify the service manager: {progress:?}");
    }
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
        [Progress::Ready, Progress::Reloading, Progress::Stopping].into_iter().for_each(notify);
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
