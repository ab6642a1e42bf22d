//! Fuzz target for Lua scripts and the libraries available to them.
//!
//! ```text
//!  script │ 0xFE │ ARGV[1] │ 0xFE │ ARGV[2] …      a one-byte script selects an entry of CALLS
//! ```

use aryavarth_lua::{Host, Interpreter, LogLevel, Script, ScriptControl, ScriptRng};
use aryavarth_resp::{OwnedRequest, Protocol, Reply, is_single_reply};

/// Fixed scripts that pass fuzzed arguments to the library functions that parse input. They are
/// needed because fuzzing the script text itself usually just produces syntax errors.
const CALLS: [&str; 8] = [
    "local v = cjson.decode(ARGV[1]) return {v, cjson.encode(v), cmsgpack.pack(v)}",
    "local v = {cmsgpack.unpack(ARGV[1])} return {v, cmsgpack.pack(v), cjson.encode(v)}",
    "return {{cmsgpack.unpack_limit(unpack(ARGV))}, {cmsgpack.unpack_one(unpack(ARGV))}}",
    "return {{struct.unpack(unpack(ARGV))}, struct.size(ARGV[1])}",
    "return struct.pack(unpack(ARGV))",
    "local s, p, r, n = unpack(ARGV) return {{s:find(p, n)}, {s:gfind(p)()}, s:gsub(p, r, n)}",
    "return string.format(unpack(ARGV))",
    "return {_G[ARGV[1]][ARGV[2]](unpack(ARGV, 3))}",
];
/// The interpreter's memory limit in bytes, kept small so that scripts can reach it.
const MEMORY: usize = 1 << 20;
/// Number of periodic interrupt checks after which a script is stopped.
const CHECKS: usize = 100;

/// Runs a script. Returns 1 if it produces a reply, and 0 otherwise.
///
/// # Panics
/// Panics if the reply is not valid RESP.
pub fn fuzz_lua(bytes: &[u8]) -> usize {
    let mut parts = bytes.split(|byte| *byte == 0xFE);
    let code = match parts.next().unwrap_or_default() {
        [choice] => CALLS[usize::from(*choice) % CALLS.len()].as_bytes(),
        code => code,
    };
    let Ok(script) = Script::new(code) else { return 0 };
    let words = OwnedRequest::from_arguments(parts);
    let mut output = Vec::new();
    let mut interpreter = Interpreter::new(MEMORY).expect("the memory is enough");
    let mut reply = Reply::new(&mut output, [Protocol::Two, Protocol::Three][bytes.len() % 2]);
    let outcome =
        interpreter.eval(&script, words.args().split_at(0), &mut Echo::default(), &mut reply);
    assert!(outcome.is_err() || is_single_reply(&output), "{}", output.escape_ascii());
    usize::from(outcome.is_ok())
}

/// A script host that answers each command by echoing its arguments.
#[derive(Default)]
struct Echo {
    checks: usize,
    random: ScriptRng,
}

impl Host for Echo {
    fn call(&mut self, words: &OwnedRequest, reply: &mut Reply<'_>) {
        reply.array_header(words.args().len());
        words.args().iter().for_each(|word| reply.bulk(word));
    }

    fn may_run(&mut self, _: &OwnedRequest) -> Option<bool> {
        Some(true)
    }

    fn log(&mut self, _: LogLevel, _: &str) {}

    fn check(&mut self) -> ScriptControl {
        self.checks += 1;
        if self.checks < CHECKS { ScriptControl::Continue } else { ScriptControl::Stop }
    }

    fn check_time(&mut self) -> ScriptControl {
        self.check()
    }

    fn longest_block(&self) -> usize {
        usize::MAX
    }

    fn random(&self) -> &ScriptRng {
        &self.random
    }
}
