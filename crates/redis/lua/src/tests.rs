//! Checks that scripts return the same results as in Redis 7.

#![allow(clippy::disallowed_methods, reason = "tests measure the real time")]

mod hashing;
mod hostile;
mod limits;
mod reach;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use aryavarth_resp::{OwnedRequest, Protocol, Reply};

use crate::{Host, Interpreter, Library, LogLevel, RunError, Script, ScriptControl, ScriptRng};

/// A fake host with canned commands, such as `echo` and `fail`, that stops a script after a fixed
/// number of checks.
struct Echo {
    checks: u32,
    /// Deadline after which scripts are stopped, regardless of the remaining checks.
    until: Option<Instant>,
    longest_block: usize,
    random: ScriptRng,
}

impl Echo {
    fn new(checks: u32) -> Echo {
        Echo { checks, until: None, longest_block: usize::MAX, random: ScriptRng::default() }
    }
}

impl Host for Echo {
    fn call(&mut self, words: &OwnedRequest, reply: &mut Reply<'_>) {
        let words = words.args();
        match &words[0] {
            b"echo" => reply.bulk(&words[1]),
            b"nothing" => reply.null(),
            b"count" => reply.unsigned_integer(words.len() - 1),
            b"map" => {
                reply.map_header(1);
                reply.bulk(b"a");
                reply.double(1.5);
            }
            b"words" => {
                reply.array_header(words.len() - 1);
                words.starting_at(1).iter().for_each(|word| reply.bulk(word));
            }
            b"nested" => {
                reply.array_header(5);
                reply.integer(-7);
                reply.array_header(3);
                reply.bulk(b"a\r\n");
                reply.null_array();
                reply.array_header(0);
                reply.simple_string("fine");
                reply.error("WRONGTYPE no");
                reply.error("NO");
            }
            b"types" => {
                reply.array_header(6);
                reply.set_header(1);
                reply.bulk(b"a");
                reply.boolean(true);
                reply.verbatim("hi");
                reply.double(f64::INFINITY);
                reply.null();
                reply.buffer().extend_from_slice(b"(123\r\n");
            }
            b"many" => {
                let count = std::str::from_utf8(&words[1]).unwrap().parse().unwrap();
                reply.array_header(count);
                (0..count).for_each(|number| reply.bulk(format!("{number:0100}").as_bytes()));
            }
            b"panic" => panic!("the host panics"),
            _ => reply.error("WRONGTYPE no"),
        }
    }

    fn may_run(&mut self, _: &OwnedRequest) -> Option<bool> {
        Some(true)
    }

    fn log(&mut self, _: LogLevel, _: &str) {}

    fn check(&mut self) -> ScriptControl {
        self.checks = self.checks.saturating_sub(1);
        if self.checks == 0 || self.check_time() == ScriptControl::Stop {
            ScriptControl::Stop
        } else {
            ScriptControl::Continue
        }
    }

    fn check_time(&mut self) -> ScriptControl {
        match self.until.is_some_and(|until| Instant::now() > until) {
            true => ScriptControl::Stop,
            false => ScriptControl::Continue,
        }
    }

    fn longest_block(&self) -> usize {
        self.longest_block
    }

    fn random(&self) -> &ScriptRng {
        &self.random
    }
}

fn interpreter() -> Interpreter {
    Interpreter::new(64 << 20).unwrap()
}

fn run(interpreter: &mut Interpreter, body: &str, protocol: Protocol) -> String {
    let script = Script::new(body.as_bytes()).unwrap();
    let mut out = Vec::new();
    let mut reply = Reply::new(&mut out, protocol);
    let words = OwnedRequest::from_arguments([&b"k"[..], b"x", b"y"]);
    let words = words.args().split_at(1);
    match interpreter.eval(&script, words, &mut Echo::new(100), &mut reply) {
        Ok(()) => String::from_utf8_lossy(&out).replace("\r\n", " ").trim_end().to_owned(),
        // Strip the script's hash from the message.
        Err(RunError::Raised { text, .. } | RunError::OutOfMemory(text)) => {
            text.replace(&format!(" script: {}", script.sha()), "")
        }
        Err(RunError::Stopped) => "stopped".to_owned(),
    }
}

#[track_caller]
fn check(cases: &[(&str, &str)]) {
    let mut interpreter = interpreter();
    for (body, expected) in cases {
        assert_eq!(run(&mut interpreter, body, Protocol::Two), *expected, "{body}");
    }
}

#[test]
fn values_become_replies() {
    check(&[
        ("return 3.9", ":3"),
        ("return 'a'", "$1 a"),
        ("return true", ":1"),
        ("return false", "$-1"),
        ("return", "$-1"),
        ("return {1,'x',nil,4}", "*2 :1 $1 x"),
        ("return {ok='fine'}", "+fine"),
        ("return {err='My error'}", "-My error"),
        ("return {KEYS[1], ARGV[2]}", "*2 $1 k $1 y"),
        ("return redis.call('echo', 1.5)", "$3 1.5"),
        ("return redis.call('echo', 1e15)", "$16 1000000000000000"),
        ("return type(redis.call('nothing'))", "$7 boolean"),
        ("return redis.pcall('fail')", "-WRONGTYPE no"),
        ("return {pcall(redis.call, 'fail')}", "*2 $-1 $12 WRONGTYPE no"),
        ("return redis.error_reply('MY')", "-ERR MY"),
        ("return redis.sha1hex('')", "$40 da39a3ee5e6b4b0d3255bfef95601890afd80709"),
        ("redis.setresp(3) return redis.call('map').map.a.double", ":1"),
        ("redis.setresp(3) return type(redis.call('nothing'))", "$3 nil"),
    ]);
    let mut interpreter = interpreter();
    let body = "redis.setresp(3) return {map={a=true}}";
    assert_eq!(run(&mut interpreter, body, Protocol::Three), "%1 $1 a #t");
}

#[test]
fn strings_and_numbers_are_arguments() {
    let refused = "ERR Lua redis lib command arguments must be strings or integers";
    let returned = format!("${} {refused}", refused.len());
    let raised = format!("{refused}, on @user_script:1.");
    let raised = raised.as_str();
    check(&[
        (
            "return redis.call('words', 'a\\0b', '', 1, -0.5, 1e15, 1e300)",
            "*6 $3 a\0b $0  $1 1 $4 -0.5 $16 1000000000000000 $6 1e+300",
        ),
        ("local n = 7 redis.call('words', n) return type(n)", "$6 number"),
        ("return #redis.call('words', unpack({1, 2, 3}))", ":3"),
        ("redis.call('words', nil)", raised),
        ("redis.call('words', true)", raised),
        ("redis.call('words', 'a', {})", raised),
        ("redis.call(redis.call)", raised),
        ("return redis.pcall('words', {}).err", returned.as_str()),
        ("return redis.pcall().err:sub(1, 18)", "$18 ERR Please specify"),
        ("return redis.acl_check_cmd('get', 1)", ":1"),
        ("redis.acl_check_cmd('get', {})", raised),
        // Arguments left in the reused buffer must not leak into the next command.
        ("redis.call('words', 'long', 'words') return redis.call('words', 'a')", "*1 $1 a"),
    ]);
}

#[test]
fn replies_of_all_types_become_values() {
    check(&[
        (
            "local r = redis.call('nested') return {r[1], r[2][1], r[2][2] == false, #r[2][3]}",
            "*4 :-7 $3 a  :1 :0",
        ),
        ("return redis.call('nested')[3].ok", "$4 fine"),
        ("return redis.call('nested')[4].err", "$12 WRONGTYPE no"),
        ("return redis.call('nested')[5].err", "$6 ERR NO"),
        ("return #redis.call('nested')", ":5"),
        ("return redis.call('nested')", "*5 :-7 *3 $3 a  $-1 *0 +fine -WRONGTYPE no -ERR NO"),
        ("return redis.call('many', 100000)[100000]:sub(-6)", "$6 099999"),
        ("return #redis.call('many', 100000)", ":100000"),
        ("redis.setresp(3) return redis.call('types')[1].set.a", ":1"),
        ("redis.setresp(3) return redis.call('types')[2]", ":1"),
        ("redis.setresp(3) return redis.call('types')[3].verbatim_string.format", "$3 txt"),
        ("redis.setresp(3) return redis.call('types')[4].double == math.huge", ":1"),
        ("redis.setresp(3) return redis.call('types')[5]", "$-1"),
        ("redis.setresp(3) return redis.call('types')[6].big_number", "$3 123"),
    ]);
    let mut interpreter = interpreter();
    let body = "redis.setresp(3) local t = redis.call('types') t[5] = 1 return t";
    let expected = "*6 ~1 $1 a #t =6 txt:hi ,inf :1 (123";
    assert_eq!(run(&mut interpreter, body, Protocol::Three), expected);
}

#[test]
fn tables_are_written_up_to_a_depth() {
    let nested = |depth| format!("local t = 1 for i = 1, {depth} do t = {{t}} end return t");
    let expected = |depth, inner: &str| format!("{}{inner}", "*1 ".repeat(depth));
    check(&[
        (nested(500).as_str(), expected(500, ":1").as_str()),
        (nested(501).as_str(), expected(500, "-ERR reached lua stack limit").as_str()),
    ]);
}

/// A reply must match its declared length, even if the garbage collector removes entries from a
/// weak table while the table is being serialized.
#[test]
fn a_reply_has_as_many_elements_as_announced() {
    // Make the garbage collector clear the weak table partway through serialization. The long
    // string forces a collector step for each string read, and marking `live` delays the clearing
    // by a few hundred steps.
    let body = "local s, live, weak = ('x'):rep(1000000), {}, setmetatable({}, {__mode = 'k'}) \
                for i = 1, 5000 do live[i] = {} end \
                collectgarbage() \
                for i = 1, 1000 do weak[{}] = true end \
                local long = s .. s .. s .. s \
                return {set = weak, live = live}";
    let shown = run(&mut interpreter(), body, Protocol::Two);
    let words: Vec<&str> = shown.split(' ').collect();
    assert_eq!((words[0], words.len()), ("*1000", 1001));
    assert_eq!((words[1], words[1000]), ("*0", "$-1"), "nothing was collected");
}

#[test]
fn a_status_need_not_be_utf8() {
    let script = Script::new(b"return {ok='\\255\\n'}").unwrap();
    let mut out = Vec::new();
    let none = OwnedRequest::default();
    let mut reply = Reply::new(&mut out, Protocol::Two);
    let words = none.args().split_at(0);
    interpreter().eval(&script, words, &mut Echo::new(100), &mut reply).unwrap();
    assert_eq!(out, b"+\xff \r\n");
}

#[test]
fn errors_of_commands_are_marked() {
    let mut interpreter = interpreter();
    let mut is_counted = |body: &str| {
        let script = Script::new(body.as_bytes()).unwrap();
        let mut out = Vec::new();
        let none = OwnedRequest::default();
        let mut reply = Reply::new(&mut out, Protocol::Two);
        let words = none.args().split_at(0);
        match interpreter.eval(&script, words, &mut Echo::new(100), &mut reply) {
            Err(RunError::Raised { is_counted, .. }) => is_counted,
            other => panic!("{other:?}"),
        }
    };
    assert!(is_counted("redis.call('fail')"));
    assert!(is_counted("error(redis.pcall('fail'))"));
    assert!(!is_counted("redis.call({})"));
    assert!(!is_counted("error({err='WRONGTYPE no'})"));
}

#[test]
fn a_host_panic_stops_the_script_and_is_then_resumed() {
    let mut interpreter = interpreter();
    let body = "while true do pcall(redis.call, 'panic') end";
    let outcome = catch_unwind(AssertUnwindSafe(|| run(&mut interpreter, body, Protocol::Two)));
    assert_eq!(outcome.unwrap_err().downcast_ref::<&str>(), Some(&"the host panics"));
    assert_eq!(run(&mut interpreter, "return redis.call('echo', 'x')", Protocol::Two), "$1 x");
}

#[test]
fn errors_report_their_source_line() {
    check(&[
        ("return redis.call('fail')", "WRONGTYPE no, on @user_script:1."),
        ("\nerror('hi')", "ERR user_script:2: hi, on @user_script:2."),
        ("error({err='FOO bar'})", "FOO bar, on @user_script:1."),
        (
            "return ('x').y.z",
            "ERR user_script:1: attempt to index field 'y' (a nil value), on @user_script:1.",
        ),
        (
            "return redis.call()",
            "ERR Please specify at least one argument for this redis lib call, on @user_script:1.",
        ),
        (
            "syntax",
            "ERR Error compiling script (new function): user_script:1: '=' expected near '<eof>'",
        ),
    ]);
}

#[test]
fn a_script_changes_nothing_for_the_next() {
    let read_only = "ERR user_script:1: Attempt to modify a readonly table, on @user_script:1.";
    check(&[
        ("x = 1", read_only),
        ("string.rep = 1", read_only),
        ("redis.call = 1", read_only),
        ("_G.x = 1", read_only),
        (
            "return x",
            "ERR user_script:1: Script attempted to access nonexistent global variable 'x', on @user_script:1.",
        ),
        ("rawset(redis, 'call', 1) rawset(_G, 'x', 1) return x", ":1"),
        ("return {type(redis.call), type(rawget(_G, 'x'))}", "*2 $8 function $3 nil"),
        ("table.insert(string, 1) table.insert(_G, 1, 2) return string[1] + _G[1]", ":3"),
        ("return {#string, #_G}", "*2 :0 :0"),
        ("pcall(function() rawset(math, 'floor', 1) error() end)", "$-1"),
        ("return math.floor(1.5)", ":1"),
        (
            "return tostring(getmetatable('').__index)",
            "ERR user_script:1: attempt to index a boolean value, on @user_script:1.",
        ),
        ("return type(loadstring(string.dump(function() end)))", "$3 nil"),
        ("return loadstring('return 7')()", ":7"),
        ("return type(os.clock())", "$6 number"),
        ("cjson.new().encode = 1 return type(cjson.new().encode)", "$8 function"),
        (
            "return {xpcall(function() error('x', 0) end, function(it) return it .. '!' end)}",
            "*2 $-1 $2 x!",
        ),
    ]);
}

#[test]
fn scripts_that_set_globals_do_not_fill_the_stack() {
    let mut interpreter = interpreter();
    for _ in 0..9000 {
        assert_eq!(run(&mut interpreter, "rawset(_G, 'x', 1) return x", Protocol::Two), ":1");
    }
}

#[test]
fn an_infinite_loop_is_stopped_even_if_it_catches_errors() {
    check(&[
        ("while true do end", "stopped"),
        ("while true do pcall(function() while true do end end) end", "stopped"),
        ("coroutine.wrap(function() while true do end end)()", "stopped"),
        ("xpcall(function() while true do end end, function() while true do end end)", "stopped"),
        ("while true do xpcall(function() while true do end end, function() end) end", "stopped"),
        (
            "local function f() while true do coroutine.resume(coroutine.create(f)) end end f()",
            "stopped",
        ),
        // Each coroutine finishes before its instruction hook fires.
        (
            "local function f(depth) \
                 for i = 1, 30 do if depth > 0 then coroutine.wrap(f)(depth - 1) end end \
             end f(50)",
            "stopped",
        ),
        ("return 1", ":1"),
    ]);
}

#[test]
fn slow_builtin_functions_are_interrupted() {
    check(&[
        ("return ('a'):rep(40):match(('a?'):rep(40) .. ('a'):rep(41))", "stopped"),
        ("return ('a'):rep(1000000):match('.-.-.-b')", "stopped"),
        ("return ('a'):rep(1000000):gsub('.-.-b', '')", "stopped"),
        ("for _ in ('a'):rep(1000000):gmatch('.-.-b') do end", "stopped"),
        (
            "return ('a'):rep(100000):match(('a?'):rep(100000))",
            "ERR user_script:1: pattern too complex, on @user_script:1.",
        ),
        ("return #string.rep('', 2147483647)", ":0"),
        ("while true do collectgarbage() end", "stopped"),
        (
            "local t = {} for i = 1, 20000 do t[i] = 'nothing' end table.sort(t, redis.call)",
            "stopped",
        ),
        (
            "table.insert({}, -2147483648, 1)",
            "ERR user_script:1: bad argument #2 to 'insert' (position out of bounds), on @user_script:1.",
        ),
        ("return 1", ":1"),
    ]);
}

#[test]
fn what_a_script_returns_is_limited() {
    let doubled = "local t = {} for i = 1, 100 do t = {t, t} end";
    let eightfold = "local t = {} for i = 1, 15 do t = {t, t, t, t, t, t, t, t} end";
    check(&[
        ("local t = {} t[1] = t t[2] = t return t", "stopped"),
        (format!("{doubled} return cjson.encode(t)").as_str(), "stopped"),
        (format!("{doubled} return pcall(cjson.encode, t)").as_str(), "stopped"),
        (format!("{eightfold} return cmsgpack.pack(t)").as_str(), "stopped"),
        (
            "local s, t = ('x'):rep(1000000), {} for i = 1, 100 do t[i] = s end return t",
            "ERR the result is longer than script-memory-limit allows",
        ),
        (
            "local s, t = ('x'):rep(1000000), {} for i = 1, 100 do t[i] = s end \
             return redis.call('count', unpack(t))",
            "ERR The command is longer than script-memory-limit allows, on @user_script:1.",
        ),
        ("return 1", ":1"),
    ]);
}

/// The expected results come from the reference Lua interpreter.
#[test]
fn pattern_matching_agrees_with_reference_lua() {
    let cases = [
        (r#"('hello world'):find('o w')"#, "5 7"),
        (r#"('hello'):find('l+')"#, "3 4"),
        (r#"('hello'):find('')"#, "1 0"),
        (r#"('hello'):find('', 10)"#, "6 5"),
        (r#"('hello'):find('l', -2)"#, "4 4"),
        (r#"('a.b'):find('.', 1, true)"#, "2 2"),
        (r#"('key=value'):match('^(%w+)=(%w*)$')"#, "key value"),
        (r#"('  x '):match('^%s*(.-)%s*$')"#, "x"),
        (r#"('f(a(b)c)d'):match('%b()')"#, "(a(b)c)"),
        (r#"('THE (quick) fox'):find('%f[%a]%a+%f[%A]', 5)"#, "6 10"),
        (r#"('abcabc'):match('(a)(b)c%1%2')"#, "a b"),
        (r#"('hello'):match('()ll()')"#, "3 5"),
        (r#"('a-b]c'):match('[]%-]+')"#, "-"),
        (r#"('x^y'):match('[%^]')"#, "^"),
        (r#"('2024-01-31'):match('(%d+)-(%d+)-(%d+)')"#, "2024 01 31"),
        (r#"('abc'):gsub('%w', '%0%0')"#, "aabbcc 3"),
        (r#"('abc'):gsub('', '-')"#, "-a-b-c- 4"),
        (r#"('hello world'):gsub('o', {o='0'})"#, "hell0 w0rld 2"),
        (r#"('abc'):gsub('(a)(b)', '%2%1')"#, "bac 1"),
        (
            r#"('a b c'):gsub('%a', function(c) if c ~= 'b' then return c:upper() end end)"#,
            "A b C 3",
        ),
        (r#"('aaa'):gsub('a', 'b', 2)"#, "bba 2"),
        (r#"('aaa'):gsub('^a', 'b')"#, "baa 1"),
        (r#"('x'):rep(3):gsub('x', '%%')"#, "%%% 3"),
        (r#"('abc'):match('[a-c]+')"#, "abc"),
        (r#"('a\0b'):match('%z') == '\0'"#, "true"),
        (r#"('aXb'):match('%u')"#, "X"),
        (r#"('foo.bar'):match('[^.]+$')"#, "bar"),
        (r#"('ab'):match('a?b?c?')"#, "ab"),
        (r#"('aab'):match('a-b')"#, "aab"),
        (r#"('x'):match('y')"#, "nil"),
        (r#"string.find(12345, 34)"#, "3 4"),
        (r#"string.gsub('abc', 'b', 7)"#, "a7c 1"),
        (r#"('a$'):find('$', 1)"#, "3 2"),
        (r#"('a$b'):find('a$b')"#, "1 3"),
        (r#"('x'):match('%')"#, "user_script:1: malformed pattern (ends with '%')"),
        (r#"('x'):match('[a')"#, "user_script:1: malformed pattern (missing ']')"),
        (r#"('x'):match('(x')"#, "user_script:1: unfinished capture"),
        (r#"('x'):match('x)')"#, "user_script:1: invalid pattern capture"),
        (r#"('x'):match('%1')"#, "user_script:1: invalid capture index"),
        (r#"('xy'):match('%bx')"#, "user_script:1: unbalanced pattern"),
        (r#"('x'):match('%fx')"#, "user_script:1: missing '[' after '%f' in pattern"),
        (r#"('x'):gsub('x', '%2')"#, "user_script:1: invalid capture index"),
        (
            r#"('x'):gsub('x', true)"#,
            "user_script:1: bad argument #2 to 'gsub' (string/function/table expected)",
        ),
        (
            r#"('x'):gsub('x', function() return {} end)"#,
            "user_script:1: invalid replacement value (a table)",
        ),
        (
            r#"('x'):find(nil)"#,
            "user_script:1: bad argument #1 to 'find' (string expected, got nil)",
        ),
        (
            r#"(function() local t = {} for k, v in ('a=1, b=2'):gmatch('(%w)=(%w)') do t[#t+1] = k .. v end return table.concat(t, ' ') end)()"#,
            "a1 b2",
        ),
        (
            r#"(function() local n = 0 for _ in ('abc'):gmatch('') do n = n + 1 end return n end)()"#,
            "4",
        ),
        (
            r#"(function() local t = {} for w in ('one two'):gmatch('%a+') do t[#t+1] = w end return #t, t[2] end)()"#,
            "2 two",
        ),
        (r#"select('#', ('ab'):match('(a)(b)'))"#, "2"),
        (r#"('ab'):match('((a)(b))')"#, "ab a b"),
        (r#"('éa'):match('[^%a]+'):byte(1, -1)"#, "195 169"),
    ];
    let mut interpreter = interpreter();
    for (expression, expected) in cases {
        let body = format!(
            "local function show(...) \
                 local t = {{}} \
                 for i = 1, select('#', ...) do t[i] = tostring((select(i, ...))) end \
                 return table.concat(t, ' ') \
             end \
             return select(2, pcall(function() return show({expression}) end))"
        );
        let shown = run(&mut interpreter, &body, Protocol::Two);
        assert_eq!(shown.split_once(' ').unwrap().1, expected, "{expression}");
    }
}

/// Regression test for CVE-2025-46817, in which the element count of `unpack` overflowed.
#[test]
fn unpack_has_a_limit() {
    let refused = "ERR user_script:1: too many results to unpack, on @user_script:1.";
    check(&[
        ("return {unpack({1, 2, 3}, 2)}", "*2 :2 :3"),
        ("return {unpack({1, 2, 3}, 3, 2)}", "*0"),
        ("unpack({}, 0, 2147483647)", refused),
        ("unpack({}, -1, 2147483647)", refused),
        ("unpack({}, -2147483648, 2147483647)", refused),
        ("unpack({}, -2147483648, -1e300)", refused),
        ("unpack({}, 1, 1e6)", refused),
    ]);
}

/// Regression test for CVE-2025-49844, in which the parser uses a chunk's name after it has been
/// freed, unless something else references that string.
#[test]
fn chunk_names_stay_alive_during_parsing() {
    check(&[(
        "local code = 'local a = {} ' .. ('do local b = 1 end '):rep(1000) .. 'syntax' \
         for i = 1, 50 do \
             collectgarbage() \
             local _, problem = loadstring(code, '=name' .. i .. '\\0' .. i) \
             if problem ~= 'name' .. i .. \":1: '=' expected near '<eof>'\" then return problem end \
         end",
        "$-1",
    )]);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn memory_is_limited() {
    let mut interpreter = Interpreter::new(16 << 20).unwrap();
    let body = "local t = {} while true do t[#t + 1] = string.rep('x', 100000) .. #t end";
    let error = run(&mut interpreter, body, Protocol::Two);
    assert!(error.contains("not enough memory"), "{error}");
    assert_eq!(run(&mut interpreter, "return 1", Protocol::Two), ":1");
    // Run out of memory while converting a reply, and check that later commands still work.
    let body = "local t = {} while true do t[#t + 1] = redis.call('many', 10000) end";
    let error = run(&mut interpreter, body, Protocol::Two);
    assert!(error.contains("memory"), "{error}");
    let body = "local t = {} \
                local function fill() while true do t[#t + 1] = redis.call('many', 10000) end end \
                local ok = pcall(fill) t = nil collectgarbage() \
                return {ok, redis.call('echo', 'x')}";
    assert_eq!(run(&mut interpreter, body, Protocol::Two), "*2 $-1 $1 x");
    // Pass more arguments than `mlua` can hold references to at one time.
    let many = "return redis.call('count', unpack(ARGV, 1, 7900))";
    assert_eq!(
        run(&mut interpreter, many, Protocol::Two),
        "ERR Lua redis lib command arguments must be strings or integers, on @user_script:1."
    );
}

#[test]
fn memory_of_long_commands_is_freed() {
    let mut interpreter = interpreter();
    let body = "return #redis.call('echo', ('x'):rep(4000000))";
    assert_eq!(run(&mut interpreter, body, Protocol::Two), ":4000000");
    let shared = &interpreter.shared;
    let kept = shared.words.borrow().allocated_bytes() + shared.reply.borrow().capacity();
    assert!(kept < 4 << 20, "{kept}");
}

#[test]
fn garbage_of_many_scripts_is_collected() {
    let mut interpreter = interpreter();
    let body = "return #(tostring({}) .. ('x'):rep(1000) .. redis.call('echo', ARGV[1]))";
    for _ in 0..20_000 {
        assert!(run(&mut interpreter, body, Protocol::Two).starts_with(":10"));
        assert!(interpreter.memory_usage() < 4 << 20, "{}", interpreter.memory_usage());
    }
}

#[test]
fn json() {
    check(&[
        ("return cjson.encode({1,2,{a=1}})", "$13 [1,2,{\"a\":1}]"),
        ("return cjson.encode({})", "$2 {}"),
        ("return cjson.encode({[1]=1,[5]=2,[6]=5})", "$22 [1,null,null,null,2,5]"),
        ("return cjson.encode('a/b\\1\\127\"\\n')", "$22 \"a\\/b\\u0001\\u007f\\\"\\n\""),
        ("return cjson.encode({0.1,1e20,1/3,100})", "$32 [0.1,1e+20,0.33333333333333,100]"),
        ("return cjson.encode({[1.5]=cjson.null})", "$12 {\"1.5\":null}"),
        (
            "cjson.encode_invalid_numbers(true) return cjson.encode({1/0,-1/0,0/0})",
            "$14 [inf,-inf,nan]",
        ),
        ("cjson.encode_invalid_numbers('null') return cjson.encode({1/0})", "$6 [null]"),
        ("return cjson.encode_invalid_numbers()", "$-1"),
        ("return cjson.decode('[1, {\"a\": [true, null]}]')[2].a[1]", ":1"),
        ("return cjson.decode('\"\\\\u00e9\\\\ud83d\\\\ude00\"')", "$6 é😀"),
    ]);
    let errors = [
        ("encode({[1]=1,[100]=2})", "Cannot serialise table: excessively sparse array"),
        ("encode(print)", "Script attempted to access nonexistent global variable 'print'"),
        ("encode(type)", "Cannot serialise function: type not supported"),
        ("encode(1/0)", "Cannot serialise number: must not be NaN or Inf"),
        ("decode('[')", "Expected value but found T_END at character 2"),
        ("decode('{\"a\":1,}')", "Expected object key string but found T_OBJ_END at character 8"),
        ("decode('[1 2]')", "Expected comma or array end but found T_NUMBER at character 4"),
        ("decode('nope')", "Expected value but found invalid token at character 1"),
        ("decode('\"abc')", "Expected value but found unexpected end of string at character 5"),
        ("decode('1 2')", "Expected the end but found T_NUMBER at character 3"),
        ("decode(nil)", "bad argument #1 to 'decode' (string expected, got nil)"),
        (
            "decode(string.rep('[', 1001))",
            "Found too many nested data structures (1001) at character 1001",
        ),
    ];
    for (call, expected) in errors {
        let expected = format!("ERR user_script:1: {expected}, on @user_script:1.");
        check(&[(format!("return cjson.{call}").as_str(), expected.as_str())]);
    }
    let nested = "local t = {} t[1] = t return cjson.encode(t)";
    let expected = "Cannot serialise, excessive nesting (1001)";
    let expected = format!("ERR user_script:1: {expected}, on @user_script:1.");
    check(&[(nested, expected.as_str())]);
}

/// Evaluates a Lua expression and returns the resulting string in hexadecimal.
fn hex(expression: &str) -> String {
    let body = format!(
        "return ({expression}):gsub('.', function(c) return string.format('%02x', c:byte()) end)"
    );
    let shown = run(&mut interpreter(), &body, Protocol::Two);
    shown.split_once(' ').map_or(shown.clone(), |(_, digits)| digits.to_owned())
}

#[test]
fn msgpack() {
    let expected = [
        ("1", "01"),
        ("-1", "ff"),
        ("128", "cc80"),
        ("65536", "ce00010000"),
        ("-33", "d0df"),
        ("-2147483649", "d3ffffffff7fffffff"),
        ("1.5", "ca3fc00000"),
        ("0.1", "cb3fb999999999999a"),
        ("'abc'", "a3616263"),
        ("{}", "90"),
        ("{1,2,3}", "93010203"),
        ("{a=1}", "81a16101"),
        ("{1,nil,3}", "8201010303"),
        ("1,2,true,nil", "0102c3c0"),
    ];
    for (value, digits) in expected {
        assert_eq!(hex(&format!("cmsgpack.pack({value})")), digits, "{value}");
    }
    check(&[
        ("return {cmsgpack.unpack('\\1\\2\\3')}", "*3 :1 :2 :3"),
        ("return {cmsgpack.unpack_one('\\1\\2\\3')}", "*2 :1 :1"),
        ("return {cmsgpack.unpack_limit('\\1\\2\\3', 2, 1)}", "*3 :-1 :2 :3"),
        ("return cmsgpack.unpack(cmsgpack.pack({a={1.5,'x'}})).a[2]", "$1 x"),
        (
            "return cmsgpack.unpack('\\147\\1')",
            "ERR user_script:1: Missing bytes in input., on @user_script:1.",
        ),
    ]);
}

#[test]
fn structs_and_bits() {
    let expected = [
        (
            "'bBhHiIlL',1,2,3,4,5,6,7,8",
            "010203000400050000000600000007000000000000000800000000000000",
        ),
        ("'>I4',1", "00000001"),
        ("'s','abc'", "61626300"),
        ("'fd',1.5,2.5", "0000c03f0000000000000440"),
        ("'!4bi',1,2", "0100000002000000"),
        ("'I3',70000", "701101"),
        ("'Bc0',3,'abc'", "03616263"),
    ];
    for (arguments, digits) in expected {
        assert_eq!(hex(&format!("struct.pack({arguments})")), digits, "{arguments}");
    }
    check(&[
        (
            "return {struct.unpack('bBhH','\\255\\255\\255\\255\\255\\255')}",
            "*5 :-1 :255 :-1 :65535 :7",
        ),
        ("return {struct.unpack('Bc0','\\3abcdef')}", "*2 $3 abc :5"),
        ("return {struct.size('bBhHiIlLfd'), struct.size('!8bd')}", "*2 :42 :16"),
        ("return {bit.band(255,15,7), bit.bnot(0), bit.lshift(1,31)}", "*3 :7 :-1 :-2147483648"),
        ("return {bit.tohex(255,-4), bit.rol(1,33), bit.arshift(-16,2)}", "*3 $4 00FF :2 :-4"),
        ("return bit.tobit(2^40+5)", ":5"),
    ]);
}

#[test]
fn functions_do_not_see_the_arguments_of_scripts() {
    let mut interpreter = interpreter();
    let mut host = Echo::new(100);
    let code = "#!lua name=mylib\nredis.register_function('f', function() return KEYS end)";
    let library = Library::new(code.as_bytes()).unwrap();
    interpreter.load_library(&library, &mut host).unwrap();
    assert_eq!(run(&mut interpreter, "return KEYS[1]", Protocol::Two), "$1 k");
    let none = OwnedRequest::default();
    let mut out = Vec::new();
    let words = none.args().split_at(0);
    let mut reply = Reply::new(&mut out, Protocol::Two);
    let error =
        interpreter.call_function((&library, "f"), words, &mut host, &mut reply).unwrap_err();
    let text = "ERR user_function:2: Script attempted to access nonexistent global variable \
                'KEYS' script: f, on @user_function:2.";
    assert_eq!(error, RunError::Raised { text: text.to_owned(), is_counted: false });
}

#[test]
fn libraries_register_functions() {
    let mut interpreter = interpreter();
    let mut host = Echo::new(100);
    let code = "#!lua name=mylib\n\
                redis.register_function('f', function(keys, args) return {keys, args} end)\n\
                redis.register_function{function_name='g', callback=function() return x end, flags={'no-writes'}}";
    let library = Library::new(code.as_bytes()).unwrap();
    let functions = interpreter.load_library(&library, &mut host).unwrap();
    assert_eq!(functions.iter().map(|it| it.name.as_str()).collect::<Vec<_>>(), ["f", "g"]);
    assert_eq!(functions[1].flags.names().collect::<Vec<_>>(), ["no-writes"]);
    let mut out = Vec::new();
    let words = OwnedRequest::from_arguments([&b"k"[..]]);
    let words = words.args().split_at(1);
    let mut reply = Reply::new(&mut out, Protocol::Two);
    interpreter.call_function((&library, "f"), words, &mut host, &mut reply).unwrap();
    let error =
        interpreter.call_function((&library, "g"), words, &mut host, &mut reply).unwrap_err();
    assert_eq!(out, b"*2\r\n*1\r\n$1\r\nk\r\n*0\r\n");
    let text = "ERR user_function:3: Script attempted to access nonexistent global variable 'x' \
                script: g, on @user_function:3.";
    assert_eq!(error, RunError::Raised { text: text.to_owned(), is_counted: false });
    for (code, expected) in [
        ("return", "No functions registered"),
        (
            "for i = 1, 9000 do redis.register_function('f' .. i, function() end) end",
            "Error registering functions: ERR A library can register 1024 functions at most",
        ),
        ("retur", "Error compiling function: user_function:2: '=' expected near '<eof>'"),
        (
            "redis.call('get')",
            "Error registering functions: ERR user_function:2: Script attempted to access nonexistent global variable 'call'",
        ),
        (
            "redis.register_function('a-b', function() end)",
            "Error registering functions: ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one character long",
        ),
    ] {
        let library = Library::new(format!("#!lua name=ab\n{code}").as_bytes()).unwrap();
        assert_eq!(interpreter.load_library(&library, &mut host).unwrap_err(), expected);
    }
}

#[test]
fn the_first_line_may_end_in_white_space() {
    for end in ["\n", "\r\n", " \n", " \t \r\n"] {
        let body = format!("#!lua flags=no-writes{end}return 1");
        assert_eq!(run(&mut interpreter(), &body, Protocol::Two), ":1", "{body:?}");
        let plain = format!("#!lua{end}return 1");
        assert_eq!(run(&mut interpreter(), &plain, Protocol::Two), ":1", "{plain:?}");
        let library = Library::new(format!("#!lua  name=a{end}return 1").as_bytes()).unwrap();
        assert_eq!(library.name(), "a");
    }
    assert_eq!(Library::new(b"#!lua name=\"a\"\r\n").unwrap().name(), "a");
    assert_eq!(Script::new(b"#!lua 'a\nreturn 1").unwrap_err(), "Invalid script shebang");
}

#[test]
fn all_interpreters_share_one_random_sequence() {
    let host = &mut Echo::new(100);
    let mut numbers = Vec::new();
    for _ in 0..3 {
        let script = Script::new(b"return tostring(math.random())").unwrap();
        let mut out = Vec::new();
        let none = OwnedRequest::default();
        let mut reply = Reply::new(&mut out, Protocol::Two);
        interpreter().eval(&script, none.args().split_at(0), host, &mut reply).unwrap();
        numbers.push(String::from_utf8(out).unwrap());
    }
    numbers.dedup();
    assert_eq!(numbers.len(), 3);
}
