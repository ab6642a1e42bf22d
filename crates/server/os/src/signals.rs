//! The signals that the server handles.

use std::io;

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    /// SIGINT: stop gracefully.
    Interrupt,
    /// SIGTERM: stop gracefully.
    Terminate,
    /// SIGHUP: reload certificates and users.
    Reload,
}

/// Spawns a thread that calls `handle_signal` for every signal received until the process exits.
pub fn spawn_signal_handler(handle_signal: impl Fn(Signal) + Send + 'static) -> io::Result<()> {
    let mut signals = Signals::new([SIGINT, SIGTERM, SIGHUP])?;
    std::thread::Builder::new().name("aryavarth-signals".to_owned()).spawn(move || {
        for signal in signals.forever() {
            handle_signal(match signal {
                SIGINT => Signal::Interrupt,
                SIGTERM => Signal::Terminate,
                _ => Signal::Reload,
            });
        }
    })?;
    Ok(())
}
