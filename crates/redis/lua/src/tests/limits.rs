//! Tests for the memory and time limits of scripts.

use super::*;

/// Buffers allocated in Rust count against the memory limit, although Lua's allocator never sees
/// them.
#[test]
fn buffers_outside_of_lua_are_limited() {
    let many = "local s, t = ('x'):rep(1000000), {} for i = 1, 200 do t[i] = s end ";
    let too_long = "the result is longer than script-memory-limit allows";
    for call in [
        "struct.pack(('s'):rep(200), unpack(t))",
        "struct.pack('c0' .. ('c0'):rep(199), unpack(t))",
        "cjson.encode(t)",
        "cjson.encode(('\\1'):rep(20000000))",
        "cmsgpack.pack(unpack(t))",
        "cmsgpack.pack(t)",
    ] {
        let shown = run(&mut interpreter(), &format!("{many} return {call}"), Protocol::Two);
        // Accept either error, because Lua may run out of memory before the buffer reaches its own
        // limit.
        let is_refused = shown.contains(too_long) || shown == "ERR not enough memory";
        assert!(is_refused, "{call}: {shown}");
    }
    let body = "return redis.call('many', 1000000)";
    let shown = run(&mut interpreter(), body, Protocol::Two);
    assert!(shown.starts_with("ERR The reply is longer than script-memory-limit"), "{shown}");
}

/// A single instruction can read an entire string, so a script that holds a long string must be
/// checked much more often.
#[test]
fn instructions_that_take_long_are_stopped() {
    for work in [
        "s + 0",
        "pcall(function() return -s end)",
        "s < z",
        "tonumber(s)",
        "tonumber(s, 10)",
        "s .. ''",
        "s:sub(2)",
        "s:len(s:byte(-1), s:lower())",
        "s == s:upper()",
        "redis.sha1hex(s)",
        "coroutine.wrap(function() for i = 1, 1000 do local x = s < z end end)()",
    ] {
        let body = format!(
            "local s = ('1'):rep(10000000) local z = s .. '1' \
             while true do local x = {work} end"
        );
        let began = Instant::now();
        let before = aryavarth_os::process::thread_cpu_time();
        let script = Script::new(body.as_bytes()).unwrap();
        let mut out = Vec::new();
        let none = OwnedRequest::default();
        let mut reply = Reply::new(&mut out, Protocol::Two);
        let host =
            &mut Echo { until: Some(began + Duration::from_millis(50)), ..Echo::new(1 << 20) };
        let outcome = interpreter().eval(&script, none.args().split_at(0), host, &mut reply);
        assert_eq!(outcome, Err(RunError::Stopped), "{work}");
        let took = aryavarth_os::process::thread_cpu_time() - before;
        assert!(took < Duration::from_secs(2), "{work}: {took:?}");
    }
}

#[test]
fn a_host_can_refuse_long_strings() {
    for work in [
        "('1'):rep(2000000)",
        "pcall(string.rep, '1', 2000000)",
        "select(2, pcall(function() local s = '1' while true do s = s .. s end end))",
        "redis.call('many', 20000)",
        "loadstring(('x=1 '):rep(100000))",
        "struct.pack(('s'):rep(20), unpack(t))",
        "cjson.encode(t)",
    ] {
        let body = format!(
            "local s, t = ('x'):rep(100000), {{}} for i = 1, 20 do t[i] = s end return {work}"
        );
        let script = Script::new(body.as_bytes()).unwrap();
        let mut out = Vec::new();
        let none = OwnedRequest::default();
        let mut reply = Reply::new(&mut out, Protocol::Two);
        let host = &mut Echo::new(1000);
        let mut lua = interpreter();
        host.longest_block = 1 << 20;
        let outcome = lua.eval(&script, none.args().split_at(0), host, &mut reply);
        assert_eq!(outcome, Err(RunError::Stopped), "{work}");
        assert_eq!(run(&mut lua, "return #('1'):rep(2000000)", Protocol::Two), ":2000000");
    }
}

#[test]
fn comparators_in_c_are_counted() {
    let filled = "local t = {} for i = 1, 100000 do t[i] = i end ";
    check(&[
        (&format!("{filled} while true do table.sort(t, rawequal) end"), "stopped"),
        ("local t = {3, 1, 2} table.sort(t) return t", "*3 :1 :2 :3"),
    ]);
}

#[test]
fn a_host_can_stop_every_kind_of_compilation() {
    let code = format!("local a return a{}", " and a".repeat(1000));
    let expired =
        || Echo { until: Some(Instant::now() - Duration::from_millis(1)), ..Echo::new(100) };
    let mut lua = interpreter();
    let script = Script::new(code.as_bytes()).unwrap();
    assert_eq!(lua.compile(&script, &mut expired()), Err(RunError::Stopped));
    assert_eq!(run(&mut lua, &code, Protocol::Two), "$-1");

    let library = Library::new(format!("#!lua name=l\n{code}").as_bytes()).unwrap();
    let error = lua.load_library(&library, &mut expired()).unwrap_err();
    assert_eq!(error, "Error compiling function: FUNCTION LOAD timeout");

    let script = Script::new(b"loadstring('local a return a' .. (' and a'):rep(500))").unwrap();
    let none = OwnedRequest::default();
    let mut out = Vec::new();
    let mut reply = Reply::new(&mut out, Protocol::Two);
    let outcome = interpreter().eval(&script, none.args().split_at(0), &mut expired(), &mut reply);
    assert_eq!(outcome, Err(RunError::Stopped));
}

#[test]
fn copies_of_names_and_descriptions_count_as_memory() {
    let library = |fields: &str| {
        let code = format!(
            "#!lua name=l\nlocal long = ('x'):rep(60000) \
             for i = 1, 100 do redis.register_function{{callback = function() end, {fields}}} end"
        );
        Library::new(code.as_bytes()).unwrap()
    };
    let mut lua = Interpreter::new(4 << 20).unwrap();
    let described = library("function_name = 'f' .. i, description = long");
    assert!(lua.load_library(&described, &mut Echo::new(1000)).is_err());
    assert!(lua.was_memory_limit_reached());

    let mut lua = interpreter();
    lua.load_library(&library("function_name = i .. long"), &mut Echo::new(1000)).unwrap();
    assert!((6_000_000..7_000_000).contains(&lua.measure_live_memory()));
}

#[test]
fn a_shebang_line_has_a_limited_number_of_words() {
    let script = |words| Script::new(format!("#!lua{}\n", " flags=".repeat(words)).as_bytes());
    assert!(script(63).is_ok());
    assert_eq!(script(64).unwrap_err(), "Invalid script shebang");
}
