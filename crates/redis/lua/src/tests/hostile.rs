//! Tests with hostile scripts that try to crash the process or to evade interruption.

use super::*;

/// Lua source that defines `fill(spare)`, which allocates all available memory except about `spare`
/// bytes.
const FILL: &str = "
    local kept, count, size = {}, 0 for i = 1, 1000 do kept[i] = false end
    local function add() kept[count + 1] = ('x'):rep(size) .. count count = count + 1 end
    local function fill(spare)
      size = 2^18
      while size >= spare do
        if not pcall(add) then collectgarbage() if not pcall(add) then size = size / 2 end end
      end
    end ";

/// Runs a script with 2 MiB of memory, and checks that the interpreter still works.
fn with_little_memory(body: &str) -> String {
    let mut interpreter = Interpreter::new(2 << 20).unwrap();
    let shown = run(&mut interpreter, &format!("{FILL}{body}"), Protocol::Two);
    let next = "return cjson.encode({next(_G) == nil})";
    assert_eq!(run(&mut interpreter, next, Protocol::Two), "$6 [true]", "{body}");
    shown
}

fn on_stack(bytes: usize, work: impl FnOnce() + Send + 'static) {
    std::thread::Builder::new().stack_size(bytes).spawn(work).unwrap().join().unwrap();
}

#[test]
fn gfind_has_the_same_limits_as_gmatch() {
    check(&[
        (
            "return select(2, pcall(string.gfind(('a'):rep(3e5), ('a?'):rep(3e5))))",
            "$19 pattern too complex",
        ),
        ("return ('a=1'):gfind('%d')()", "$1 1"),
    ]);
}

#[test]
fn a_caught_lack_of_memory_is_a_string() {
    let body = "local text = '[' .. ('1,'):rep(7e4) .. '1]' collectgarbage()
        local _, problem = coroutine.resume(coroutine.create(function() cjson.decode(text) end))
        rawset(_G, problem, 1) collectgarbage() cmsgpack.pack({[problem] = 1})
        return {type(problem), problem:match('not enough memory')}";
    assert_eq!(with_little_memory(body), "*2 $6 string $17 not enough memory");
}

#[test]
fn garbage_does_not_end_a_script_whose_data_fits() {
    let five_mebibytes = "local kept, block = {}, ('x'):rep(2^16)
        for i = 1, 80 do kept[i] = block .. i end";
    for work in [
        "return #cjson.decode('[' .. ('1,'):rep(59999) .. '1]')",
        r"return #cmsgpack.unpack('\220\234\96' .. ('\1'):rep(60000))",
    ] {
        let mut interpreter = Interpreter::new(8 << 20).unwrap();
        let body = format!("{five_mebibytes} collectgarbage() {work}");
        assert_eq!(run(&mut interpreter, &body, Protocol::Two), ":60000", "{work}");
    }
}

#[test]
fn a_script_continues_after_a_call_has_taken_all_memory() {
    let body = r"local tree = '\144' for i = 1, 8 do tree = '\148' .. tree:rep(4) end
        local _, problem = pcall(cmsgpack.unpack, tree)
        return {problem:match('not enough memory'), #('x'):rep(1e5)}";
    assert_eq!(with_little_memory(body), "*2 $17 not enough memory :100000");
}

#[test]
fn a_coroutine_may_lack_memory_for_its_arguments() {
    for resume in ["coroutine.resume(plain, ...)", "wrapped(...)"] {
        let body = format!(
            "local plain, wrapped = coroutine.create(fill), coroutine.wrap(fill)
             local function go(...) select('#', ...) fill(4096) {resume} end
             go(unpack({{}}, 1, 7000))"
        );
        let shown = with_little_memory(&body);
        assert!(shown.contains("not enough memory"), "{shown}");
    }
}

#[test]
fn small_tables_of_a_decoder_are_limited() {
    let body = "local tree = '\\144' for i = 1, 8 do tree = '\\148' .. tree:rep(4) end
                cmsgpack.unpack(tree) return 1";
    let shown = with_little_memory(body);
    assert!(shown.contains(": not enough memory"), "{shown}");
}

#[test]
fn decoders_and_encoders_stay_within_the_stack_of_lua() {
    for (work, expected) in [
        (r"select('#', cmsgpack.unpack(('\1'):rep(7000)))", ":7000"),
        (r"cmsgpack.unpack(('\1'):rep(9000))", "too many results"),
        (r"cmsgpack.unpack(('\1'):rep(7900) .. ('\145'):rep(400) .. '\1')", "too many results"),
        (r"#cmsgpack.pack({{{}}}, unpack({}, 1, 7900))", ":7903"),
        (r"cmsgpack.unpack(('\145'):rep(501) .. '\1')", "Bad data format"),
        (r"cmsgpack.unpack('\129\192\1')", "Bad data format"),
        (r"cmsgpack.unpack('\129' .. cmsgpack.pack(0/0, 1))", "Bad data format"),
        (r"cmsgpack.unpack_one('', 1e300)", "Start offset 1000"),
        (r#"#cjson.encode(cjson.decode(('{"a":'):rep(1000) .. 1 .. ('}'):rep(1000)))"#, ":6001"),
    ] {
        let shown = run(&mut interpreter(), &format!("return {work}"), Protocol::Two);
        assert!(shown.contains(expected), "{work}: {shown}");
    }
}

#[test]
fn memory_can_run_out_at_any_point_in_a_function() {
    for work in [
        "cjson.decode(cjson.encode({i, {a = 'b' .. i}}))",
        "cmsgpack.unpack(cmsgpack.pack({i, {a = 'b' .. i}}))",
        "struct.unpack('s', struct.pack('s', i))",
        "redis.error_reply(redis.sha1hex(i))",
        "redis.call('nested')",
        "cjson.new()",
        "loadstring('return ' .. i)",
        "select(2, pcall(bit.band, {})) .. i",
    ] {
        for spare in [64, 256, 1024] {
            // Dropping these strings makes the collector shrink Lua's string table.
            let shown = with_little_memory(&format!(
                "local strings = {{}} for i = 1, 2000 do strings[i] = i .. '' end
                 local work = coroutine.wrap(function()
                   strings = nil local all for i = 1, 1e9 do all = {{all, {work}}} end
                 end)
                 fill({spare}) work()"
            ));
            assert!(shown.contains("memory"), "{work}: {shown}");
        }
    }
}

/// Lua expressions through which a function `f` calls itself by way of C code.
const RECURSIONS: [&str; 8] = [
    "('x'):gsub('.', f)",
    "('x'):gsub('.', setmetatable({}, {__index = f}))",
    "table.sort({1, 2}, f)",
    "table.foreach({1}, f)",
    "tostring(setmetatable({}, {__tostring = f}))",
    "coroutine.wrap(f)()",
    "assert(pcall(f))",
    "setmetatable({}, {__concat = f}) .. 1",
];

#[test]
fn recursion_through_c_fits_the_stack_of_a_thread_for_scripts() {
    on_stack(8 << 20, || {
        for recursion in RECURSIONS {
            let body = format!(
                "local depth, deepest = 0, 1e9
                 local function f()
                   depth = depth + 1
                   if depth == deepest - 8 then
                     cjson.encode(cjson.decode(('['):rep(1000) .. (']'):rep(1000)))
                     cmsgpack.unpack(('\\145'):rep(499) .. '\\1')
                     loadstring(('('):rep(1000)) string.find(('a'):rep(199), ('a?'):rep(199))
                   end
                   local _ = {recursion}
                 end
                 pcall(f) depth, deepest = 0, depth f()"
            );
            let shown = run(&mut interpreter(), &body, Protocol::Two);
            assert!(shown.contains("stack overflow"), "{recursion}: {shown}");
        }
    });
}

/// A replica loads its primary's libraries on an ordinary thread, whose stack is only 2 MiB.
#[test]
fn loading_a_library_needs_little_stack() {
    on_stack(3 << 19, || {
        let code = b"#!lua name=deep\nlocal function f() ('x'):gsub('.', f) end f()";
        let loaded = interpreter().load_library(&Library::new(code).unwrap(), &mut Echo::new(100));
        assert!(loaded.unwrap_err().contains("C stack overflow"));
    });
}

#[test]
fn loops_without_instructions_are_stopped() {
    let keys: String = (0..30).map(|power| format!("[{}] = 1, ", 1 << power)).collect();
    for (work, expected) in [
        ("table.insert(gaps, 1, 1)", "too many gaps"),
        ("table.remove(gaps, 1)", "too many gaps"),
        ("table.foreachi(gaps, getmetatable)", "stopped"),
        (
            "local each, a, b = table.foreach, {}, {}
             for i = 1, 50 do a, b = {[a] = each, [b] = each}, {[a] = each, [b] = each} end
             each(a, each)",
            "stopped",
        ),
        ("string.gsub(('x'):rep(1e4), '', ('%0'):rep(1e4))", "stopped"),
    ] {
        let body = format!("local gaps = {{{keys}}} {work}");
        let shown = run(&mut interpreter(), &body, Protocol::Two);
        assert!(shown.contains(expected), "{work}: {shown}");
    }
}

#[test]
fn scripts_have_no_finalizers_and_cannot_tune_the_collector() {
    check(&[
        ("return (pcall(function() return newproxy end))", "$-1"),
        ("setmetatable({}, {__gc = error}) return collectgarbage()", ":0"),
        ("return collectgarbage('setpause\\0', 1e6)", ":0"),
    ]);
}

#[test]
fn no_library_function_panics_on_unexpected_arguments() {
    let mut interpreter = interpreter();
    let libraries = "string table math coroutine bit struct cjson cmsgpack redis";
    for library in libraries.split(' ') {
        let front: mlua::Table = interpreter.sandbox.visible_globals().raw_get(library).unwrap();
        let table: mlua::Table = front.metatable().unwrap().raw_get("__index").unwrap();
        let names: Vec<String> = table.pairs::<_, mlua::Value>().map(|it| it.unwrap().0).collect();
        // Skip `rep`, which would only exhaust memory with these arguments.
        for name in names.iter().filter(|name| *name != "rep") {
            for first in 1..=9 {
                let body = format!(
                    "local v = {{0/0, 1/0, -2^63, 2^31, -1, '', 'b', {{1}}, type}}
                     for i = 1, 10 do for j = 1, 10 do
                       local _, result = pcall({library}.{name}, v[{first}], v[i], v[j])
                       assert(type(result) ~= 'userdata', 'it has panicked')
                     end end return 1"
                );
                assert_eq!(run(&mut interpreter, &body, Protocol::Two), ":1", "{library}.{name}");
            }
        }
    }
}

#[test]
#[should_panic(expected = "unprotected error of Lua: lost")]
fn an_error_outside_of_a_protected_call_is_a_panic_with_its_message() {
    let interpreter = interpreter();
    let thread = interpreter.lua.current_thread();
    // SAFETY: a Lua thread's pointer is its `lua_State`, and the error unwinds as a Rust panic.
    unsafe { crate::guards::raise_lua_error(thread.to_pointer().cast_mut().cast(), c"lost") };
}
