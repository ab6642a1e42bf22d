//! Captures the warnings and errors logged by simulated nodes. A thread-local buffer suffices,
//! because all nodes of a script run on the script's thread.

use std::cell::RefCell;
use std::io::{self, Write};
use std::sync::Once;

use tracing_subscriber::filter::LevelFilter;

thread_local! {
    static LOG: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

struct LogOfThread;

impl Write for LogOfThread {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        LOG.with_borrow_mut(|log| log.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Starts capturing log output on this thread, discarding anything captured earlier.
pub fn start_capture() {
    static SUBSCRIBED: Once = Once::new();
    SUBSCRIBED.call_once(|| {
        let format = tracing_subscriber::fmt().without_time().with_target(false).with_ansi(false);
        format.with_max_level(LevelFilter::WARN).with_writer(|| LogOfThread).init();
    });
    LOG.take();
}

/// Returns the captured log lines that contain `text`.
pub fn lines_containing(text: &str) -> String {
    let log = LOG.with_borrow(|log| String::from_utf8_lossy(log).into_owned());
    log.split_inclusive('\n').filter(|line| line.contains(text)).map(str::trim_start).collect()
}
