//! Logs the fatal signal when the process crashes, for example after a stack overflow or a failed
//! allocation.
//!
//! A signal handler must neither lock nor allocate, so the log lines are formatted in advance and
//! carry no timestamp.

use std::ffi::{CString, c_int};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::sync::OnceLock;

use aryavarth_settings::{Config, LogFormat};

const SIGNALS: [(c_int, &str); 5] = [
    (libc::SIGABRT, "SIGABRT (out of memory, a failed check, or the watchdog of systemd)"),
    (libc::SIGSEGV, "SIGSEGV (stack overflow, or an invalid address)"),
    (libc::SIGBUS, "SIGBUS"),
    (libc::SIGFPE, "SIGFPE"),
    (libc::SIGILL, "SIGILL"),
];

/// Seconds after which a crashed process exits even if it is still blocked writing its final log
/// line.
const WRITE_TIMEOUT_SECONDS: u32 = 2;

struct Prepared {
    logfile: Option<CString>,
    lines: [(c_int, String); SIGNALS.len()],
}

static PREPARED: OnceLock<Prepared> = OnceLock::new();

/// Installs signal handlers that log a crash. Only binaries should call this, and they must do so
/// before opening a store, because the engine handles `SIGBUS` for its own files and forwards other
/// faults to the previous handler.
///
/// # Errors
/// Fails if the operating system refuses to install a handler.
pub fn install_crash_handlers(config: &Config) -> io::Result<()> {
    let logfile = config.logfile.as_ref().map(|path| CString::new(path.as_os_str().as_bytes()));
    let lines = SIGNALS.map(|(signal, name)| {
        let message = format!("process crashed by {name}: please report it");
        match config.log_format {
            LogFormat::Text => (signal, format!("ERROR {message}\n")),
            LogFormat::Json => {
                (signal, format!("{{\"level\":\"ERROR\",\"message\":\"{message}\"}}\n"))
            }
        }
    });
    // A process has only one log, so a repeated call keeps the first configuration.
    let _ = PREPARED.set(Prepared { logfile: logfile.transpose()?, lines });
    // SAFETY: `sigaction` is plain data, and the all-zero value means no flags and an empty signal
    // mask.
    let mut action: libc::sigaction = unsafe { std::mem::zeroed() };
    action.sa_sigaction = on_crash as extern "C" fn(c_int) as libc::sighandler_t;
    // Run the handler on the alternate stack, because the thread's own stack may have overflowed.
    action.sa_flags = libc::SA_ONSTACK;
    for (signal, _) in SIGNALS {
        // SAFETY: `action` is initialised, and its handler is async-signal-safe.
        if unsafe { libc::sigaction(signal, &action, std::ptr::null_mut()) } != 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

extern "C" fn on_crash(signal: c_int) {
    if let Some(Prepared { logfile, lines }) = PREPARED.get()
        && let Some((_, line)) = lines.iter().find(|(known, _)| *known == signal)
    {
        crate::logging::flush();
        // `SIGALRM` needs a handler, because PID 1 in a container ignores signals that have none.
        //
        // SAFETY: both `signal` and the handler are async-signal-safe.
        unsafe {
            libc::signal(libc::SIGALRM, on_timeout as extern "C" fn(c_int) as libc::sighandler_t)
        };
        // SAFETY: `alarm` has no preconditions, and is async-signal-safe.
        unsafe { libc::alarm(WRITE_TIMEOUT_SECONDS) };
        let file = logfile.as_ref().map(|path| {
            // SAFETY: `path` is a NUL-terminated string.
            unsafe { libc::open(path.as_ptr(), libc::O_WRONLY | libc::O_APPEND) }
        });
        let file = file.filter(|file| *file >= 0).unwrap_or(libc::STDERR_FILENO);
        // SAFETY: the pointer is valid for reads of `line.len()` bytes.
        unsafe { libc::write(file, line.as_ptr().cast(), line.len()) };
    }
    // Terminate the process with the original signal, which produces a core dump if they are
    // enabled.
    let _ = signal_hook::low_level::emulate_default_handler(signal);
}

/// Terminates a crashed process that cannot write its final log line, using the exit code that a
/// shell reports for `SIGABRT`.
extern "C" fn on_timeout(_: c_int) {
    signal_hook::low_level::exit(128 + libc::SIGABRT);
}
