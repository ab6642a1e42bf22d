//! The allowlist of Lua standard library functions that scripts can use. Everything else is removed
//! from the interpreter, so that an overlooked function cannot run unguarded.
//!
//! The other libraries, such as `redis` and `cjson`, are implemented by this crate.

use std::rc::Rc;

use mlua::ffi::lua_CFunction;
use mlua::{Lua, Table, Value};

use crate::redis::ScriptState;
use crate::{guards, strings};

struct Allowed {
    library: &'static str,
    /// Space-separated names of the functions that scripts may call without a protective wrapper.
    /// These functions do not recurse, and their work is bounded by the size of their arguments.
    unchanged: &'static str,
    guarded: &'static [(&'static str, lua_CFunction)],
}

/// The standard libraries that scripts can use. They offer no file access, no userdata (and
/// therefore no `__gc`), and no access to function environments or upvalues.
const ALLOWED: [Allowed; 6] = [
    Allowed {
        library: "coroutine",
        unchanged: "create running status yield",
        guarded: &[("resume", guards::guarded_resume), ("wrap", guards::guarded_coroutine_wrap)],
    },
    Allowed {
        library: "math",
        unchanged: "abs acos asin atan atan2 ceil cos cosh deg exp floor fmod frexp huge ldexp log \
                    log10 max min mod modf pi pow rad sin sinh sqrt tan tanh",
        guarded: &[],
    },
    Allowed { library: "os", unchanged: "clock", guarded: &[] },
    Allowed {
        library: "string",
        unchanged: "byte char len sub",
        guarded: &[
            ("dump", guards::charge_by_result_length),
            ("find", strings::find),
            ("format", guards::charge_by_result_length),
            ("gfind", strings::string_gmatch),
            ("gmatch", strings::string_gmatch),
            ("gsub", strings::string_gsub),
            ("lower", guards::charge_by_result_length),
            ("match", strings::match_once),
            ("rep", guards::guarded_string_rep),
            ("reverse", guards::charge_by_result_length),
            ("upper", guards::charge_by_result_length),
        ],
    },
    Allowed {
        library: "table",
        unchanged: "getn maxn setn",
        guarded: &[
            ("concat", guards::charge_by_result_length),
            ("foreach", guards::guarded_foreach),
            ("foreachi", guards::guarded_foreach),
            ("insert", guards::guarded_table_insert),
            ("remove", guards::guarded_table_remove),
            ("sort", guards::guarded_sort),
        ],
    },
    Allowed {
        library: "_G",
        unchanged: "_VERSION assert error gcinfo getmetatable ipairs next pairs rawequal rawget \
                    select setmetatable tonumber tostring type coroutine math os string table",
        guarded: &[
            ("collectgarbage", guards::collect_garbage),
            ("load", guards::call_and_propagate_stop),
            ("loadstring", guards::guarded_loadstring),
            ("pcall", guards::call_and_propagate_stop),
            ("rawset", guards::guarded_rawset),
            ("unpack", guards::guarded_unpack),
        ],
    },
];

/// Removes everything that is not on the allowlist from a new interpreter's globals, and installs
/// the guards. `script_state` must outlive all script execution.
pub(crate) fn restrict_globals(lua: &Lua, script_state: &Rc<ScriptState>) -> mlua::Result<()> {
    for Allowed { library, unchanged, guarded } in ALLOWED {
        // Modify each library table in place, because the string metatable and the registry refer
        // to these tables.
        let table: Table = lua.globals().raw_get(library)?;
        for (name, value) in table.pairs().collect::<mlua::Result<Vec<(String, Value)>>>()? {
            if let Some((_, guard)) = guarded.iter().find(|(known, _)| *known == name) {
                table.raw_set(name, guards::wrap_with_guard(lua, value, *guard, script_state)?)?;
            } else if !unchanged.split(' ').any(|known| known == name) {
                table.raw_set(name, Value::Nil)?;
            }
        }
    }
    Ok(())
}
