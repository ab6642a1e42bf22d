//! Gives a worker a second chance to compile a script.
//!
//! Compilation counts against a script's short time limit on a worker, and a stopped compilation
//! leaves nothing in the worker's interpreter. A script that is slow to compile would therefore
//! exhaust that limit and move to another thread on every call. To prevent this, the worker
//! compiles it once more with a longer limit, for the benefit of later calls.
//!
//! Each such attempt is followed by a proportional pause in which the worker makes no others, so
//! clients cannot multiply the allowance by using more scripts, requests or connections.

use std::cell::Cell;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_lua::{Interpreter, Script};
use aryavarth_settings::LiveConfig;

use super::loading_host::{LoadingHost, NEVER_CANCELLED};
use super::with_interpreter;

/// CPU time limit for one attempt.
const ATTEMPT_TIME: Duration = Duration::from_millis(50);
/// The pause after an attempt is this many times as long as the attempt.
const PAUSE_FACTOR: u32 = 20;

thread_local! {
    /// The monotonic time before which this worker makes no further attempt.
    static PAUSED_UNTIL: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Tries to compile a script that is leaving this worker, unless it is already compiled here.
/// Errors are ignored, because the thread that runs the script reports its own.
#[cold]
pub(crate) fn compile_for_later_calls(config: &LiveConfig, script: &Script) {
    let _ = with_interpreter(config, |it| attempt(it, script, clock::monotonic_now()));
}

fn attempt(interpreter: &mut Interpreter, script: &Script, now: Duration) {
    if now < PAUSED_UNTIL.get() {
        return;
    }
    let _ = interpreter.compile(script, &mut LoadingHost::new(ATTEMPT_TIME, NEVER_CANCELLED));
    let end = clock::monotonic_now();
    PAUSED_UNTIL.set(end + end.saturating_sub(now).min(ATTEMPT_TIME) * PAUSE_FACTOR);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scripting::COMPILE_TIME_ON_WORKER;

    /// Returns a script whose compilation time is quadratic in `length`.
    fn chain(length: usize) -> Script {
        Script::new(format!("local a return a{}", " and a".repeat(length)).as_bytes()).unwrap()
    }

    fn compiles_within(lua: &mut Interpreter, script: &Script, limit: Duration) -> bool {
        lua.compile(script, &mut LoadingHost::new(limit, NEVER_CANCELLED)).is_ok()
    }

    #[test]
    fn a_script_that_exceeds_the_ordinary_limit_is_cached() {
        let mut lua = Interpreter::new(64 << 20).unwrap();
        let script = (2..200)
            .map(|hundreds| chain(100 * hundreds))
            .find(|script| !compiles_within(&mut lua, script, COMPILE_TIME_ON_WORKER))
            .unwrap();
        attempt(&mut lua, &script, clock::monotonic_now());
        assert!(compiles_within(&mut lua, &script, Duration::ZERO));
    }

    #[test]
    fn an_attempt_is_bounded_and_postpones_the_next() {
        let mut lua = Interpreter::new(64 << 20).unwrap();
        let start = clock::monotonic_now();
        for (script, now) in [(chain(100_000), start), (chain(200), start + 10 * ATTEMPT_TIME)] {
            attempt(&mut lua, &script, now);
            assert!(!compiles_within(&mut lua, &script, Duration::ZERO));
        }
        attempt(&mut lua, &chain(200), clock::monotonic_now() + ATTEMPT_TIME * PAUSE_FACTOR);
        assert!(compiles_within(&mut lua, &chain(200), Duration::ZERO));
    }
}
