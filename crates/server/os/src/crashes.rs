//! Logs the signal by which the process crashes, as after a stack overflow or a failed allocation.
//!
//! A handler must neither lock nor allocate, so its lines are prepared and have no timestamp.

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

/// Seconds after which a crashed process ends even if the write of its last line is still blocked.
const WRITE_TIMEOUT_SECONDS: u32 = 2;

struct Prepared {
    logfile: Option<CString>,
    lines: [(c_int, String); SIGNALS.len()],
}

static PREPARED: OnceLock<Prepared> = OnceLock::new();

/// From now on, a crash is logged. Only binaries call this, and before they open a store: the
/// engine handles `SIGBUS` of its files, and passes on the others.
///
/// # Errors
/// Of the operating system.
pub fn log_crashes(config: &Config) -> io::Result<()> {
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
    // A process has one log.
    let _ = PREPARED.set(Prepared { logfile: logfile.transpose()?, lines });
    // SAFETY: the struct is plain data, and all zeros are no flags and an empty mask.
    let mut action: libc::sigaction = unsafe { std::mem::zeroed() };
    action.sa_sigaction = on_crash as extern "C" fn(c_int) as libc::sighandler_t;
    // The stack of the thread may be full.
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
        // The first process of a container ignores signals for which it has no handler.
        // SAFETY: `signal` is async-signal-safe, and so is the handler.
        unsafe {
            libc::signal(libc::SIGALRM, on_timeout as extern "C" fn(c_int) as libc::sighandler_t)
        };
        // SAFETY: `alarm` has no preconditions, and is async-signal-safe.
        unsafe { libc::alarm(WRITE_TIMEOUT_SECONDS) };
        let file = logfile.as_ref().map(|path| {
            // SAFETY: the path ends with a zero.
            unsafe { libc::open(path.as_ptr(), libc::O_WRONLY | libc::O_APPEND) }
        });
        let file = file.filter(|file| *file >= 0).unwrap_or(libc::STDERR_FILENO);
        // SAFETY: the line has this length.
        unsafe { libc::write(file, line.as_ptr().cast(), line.len()) };
    }
    // Ends the process by this signal, with a core dump if those are on.
    let _ = signal_hook::low_level::emulate_default_handler(signal);
}

/// Ends a crashed process whose last line cannot be written, with the exit code of a shell for `SIGABRT`.
extern "C" fn on_timeout(_: c_int) {
    signal_hook::low_level::exit(128 + libc::SIGABRT);
}
