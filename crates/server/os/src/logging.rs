//! Writes the process log to the console or a file, as text or JSON.
//!
//! ```text
//!  tracing ─▶ level filter ─▶ format as text or JSON ─▶ escape ─▶ queue ─▶ console or `logfile`
//! ```
//!
//! Clients control some of the logged text, such as names, addresses and script messages. Control
//! characters are therefore escaped after formatting, whichever field they appear in, so that each
//! event is exactly one line.
//!
//! Logging never blocks, because a dedicated thread does the writing. A process must therefore
//! [`flush`] the log before it exits.
//!
//! A process has only one log, so only binaries call `init`.

mod queue;
pub mod rate_limit;

use std::borrow::Cow;
use std::fmt::Write as _;
use std::fs::OpenOptions;
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;

use aryavarth_settings::{Config, LogFormat, LogLevel};
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Registry, fmt, reload};

pub use self::queue::{dropped_lines, enqueue_print, flush};

/// The prefix shared by the tracing targets of all Aryavarth crates.
const OWN_TARGET_PREFIX: &str = "aryavarth";
/// The tracing target for audit events, which record who did what. They are logged regardless of
/// the log level.
pub const AUDIT: &str = "aryavarth::audit";

/// The stream that receives the log when no `logfile` is configured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConsoleStream {
    /// Standard output, which is where Redis logs and where programs that launch Redis expect its
    /// log.
    Stdout,
    Stderr,
}

impl ConsoleStream {
    pub fn writer(self) -> Box<dyn Write> {
        match self {
            ConsoleStream::Stdout => Box::new(io::stdout()),
            ConsoleStream::Stderr => Box::new(io::stderr()),
        }
    }

    fn is_terminal(self) -> bool {
        match self {
            ConsoleStream::Stdout => io::stdout().is_terminal(),
            ConsoleStream::Stderr => io::stderr().is_terminal(),
        }
    }
}

/// A handle for changing the log level at runtime.
#[derive(Clone, Debug)]
pub struct LogLevelHandle {
    filter: reload::Handle<Targets, Registry>,
}

/// Initializes logging for this process. If logging is already initialized, it is left unchanged
/// and the returned handle has no effect.
///
/// # Errors
/// Fails if the log writer thread cannot be spawned.
pub fn init(config: &Config, console: ConsoleStream) -> io::Result<LogLevelHandle> {
    queue::start()?;
    let (filter, handle) = reload::Layer::new(filter(config.log_level));
    let writer = QueuedWriter { logfile: config.logfile.as_deref().map(Arc::from), console };
    let lines = fmt::layer().with_writer(move || Escaping(writer.clone()));
    let lines = match config.log_format {
        LogFormat::Text => {
            let for_people = config.logfile.is_none()
                && console.is_terminal()
                && std::env::var_os("NO_COLOR").is_none();
            lines.with_target(false).with_ansi(for_people).boxed()
        }
        LogFormat::Json => lines.json().flatten_event(true).with_ansi(false).boxed(),
    };
    // This fails only if a subscriber is already installed.
    let _ = tracing_subscriber::registry().with(filter).with(lines).try_init();
    Ok(LogLevelHandle { filter: handle })
}

/// A writer that hands each log line to the background [`queue`].
#[derive(Clone)]
struct QueuedWriter {
    logfile: Option<Arc<Path>>,
    console: ConsoleStream,
}

impl QueuedWriter {
    /// Writes to the log file, or to the console if there is none or it cannot be opened. The file
    /// is opened for each line, so that it can be rotated.
    fn write_now(&self, line: &[u8]) -> io::Result<()> {
        match self.logfile.as_deref().map(open_log) {
            Some(Ok(mut file)) => file.write_all(line),
            Some(Err(_)) | None => self.console.writer().write_all(line),
        }
    }
}

impl Write for QueuedWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let writer = self.clone();
        let owned = line.to_vec();
        queue::push(line.len(), move || writer.write_now(&owned));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Opens the log file for appending, creating it if necessary.
///
/// # Errors
/// Returns the I/O error if the file cannot be opened or created.
#[expect(clippy::disallowed_methods, reason = "the log is no part of the store")]
pub fn open_log(path: &Path) -> io::Result<std::fs::File> {
    OpenOptions::new().append(true).create(true).mode(0o640).open(path)
}

/// A writer that escapes control characters. Each call to `write` must pass one complete event.
struct Escaping<W>(W);

impl<W: Write> Write for Escaping<W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event);
        self.0.write_all(escape(&text).as_bytes())?;
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Escapes the control characters in a log event, except for the trailing newline and color
/// sequences.
fn escape(event: &str) -> Cow<'_, str> {
    let (text, end) = event.strip_suffix('\n').map_or((event, ""), |text| (text, "\n"));
    if !text.chars().any(is_unsafe) {
        return Cow::Borrowed(event);
    }
    let mut escaped = String::with_capacity(event.len() + 16);
    for (position, character) in text.char_indices() {
        if !is_unsafe(character) || is_color(&text[position..]) {
            escaped.push(character);
        } else {
            // This escape syntax is also valid in JSON.
            write!(escaped, "\\u{:04x}", u32::from(character)).expect("a string takes everything");
        }
    }
    escaped.push_str(end);
    Cow::Owned(escaped)
}

/// Returns whether a character can break a line, control a terminal, or change the text direction.
fn is_unsafe(character: char) -> bool {
    (character.is_control() && character != '\t')
        || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Returns whether `text` starts with an ANSI escape sequence that only changes the color.
fn is_color(text: &str) -> bool {
    let Some(codes) = text.strip_prefix("\x1b[") else { return false };
    codes.trim_start_matches(|it: char| it.is_ascii_digit() || it == ';').starts_with('m')
}

impl LogLevelHandle {
    pub fn set_level(&self, level: LogLevel) {
        // Reloading fails only if the subscriber has been dropped.
        let _ = self.filter.reload(filter(level));
    }
}

/// Builds a filter that passes our own events at `level` or above, all audit events, and warnings
/// from other crates.
fn filter(level: LogLevel) -> Targets {
    let ours = match level {
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Trace => LevelFilter::TRACE,
    };
    Targets::new()
        .with_target(OWN_TARGET_PREFIX, ours)
        .with_target(AUDIT, LevelFilter::INFO)
        .with_default(ours.min(LevelFilter::WARN))
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    /// An in-memory buffer that captures a test's log output.
    #[derive(Clone, Default)]
    struct Lines(Arc<Mutex<Vec<u8>>>);

    impl Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn client_text_cannot_forge_a_log_line() {
        let text = "a\n2026-12-22 INFO forged\r\x1b[2J\u{85}\u{2028}\u{9b}1m\x08";
        for is_json in [false, true] {
            let lines = Lines::default();
            let writer = lines.clone();
            let layer = fmt::layer().with_writer(move || Escaping(writer.clone())).with_ansi(true);
            let layer = if is_json { layer.json().boxed() } else { layer.boxed() };
            tracing::subscriber::with_default(tracing_subscriber::registry().with(layer), || {
                tracing::info!(text, "script");
                tracing::info!(error = %text, "failed");
                tracing::info!("{text}");
            });
            let log = String::from_utf8(lines.0.lock().unwrap().clone()).unwrap();
            assert_eq!(log.lines().count(), 3, "{log:?}");
            let is_unsafe = |(at, it): (usize, char)| is_unsafe(it) && !is_color(&log[at..]);
            let others = log.char_indices().filter(|it| is_unsafe(*it) && it.1 != '\n');
            assert_eq!(others.count(), 0, "{log:?}");
        }
    }

    #[test]
    fn our_events_follow_the_level_and_others_do_not() {
        let filter = filter(LogLevel::Debug);
        assert!(filter.would_enable("aryavarth_server::server", &tracing::Level::DEBUG));
        assert!(!filter.would_enable("aryavarth_server::server", &tracing::Level::TRACE));
        assert!(filter.would_enable("hyper", &tracing::Level::WARN));
        assert!(!filter.would_enable("hyper", &tracing::Level::DEBUG));
    }

    #[test]
    fn no_level_hides_the_audit_lines() {
        assert!(filter(LogLevel::Error).would_enable(AUDIT, &tracing::Level::INFO));
    }
}
