//! The parts of Lua's standard library that scripts can use. All others are removed from the
//! interpreter, so a forgotten function cannot run without a guard.
//!
//! The other libraries (`redis`, `cjson` …) are our own.

use std::rc::Rc;

use mlua::ffi::lua_CFunction;
use mlua::{Lua, Table, Value};

use crate::redis::Shared;
use crate::{guards, strings};

struct Allowed {
    library: &'static str,
    /// The work of each is bounded by the size of its arguments, and none recurses.
    unchanged: &'static str,
    guarded: &'static [(&'static str, lua_CFunction)],
}

/// The tables that stay. There are no files, no userdata (so no `__gc`), and no access to the
/// environments or upvalues of functions.
const ALLOWED: [Allowed; 6] = [
    Allowed {
        library: "coroutine",
        unchanged: "create running status yield",
        guarded: &[("resume", guards::resume), ("wrap", guards::wrap)],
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
            ("dump", guards::copy),
            ("find", strings::find),
            ("format", guards::copy),
            ("gfind", strings::match_all),
            ("gmatch", strings::match_all),
            ("gsub", strings::replace),
            ("lower", guards::copy),
            ("match", strings::match_once),
            ("rep", guards::repeat),
            ("reverse", guards::copy),
            ("upper", guards::copy),
        ],
    },
    Allowed {
        library: "table",
        unchanged: "getn maxn setn",
        guarded: &[
            ("concat", guards::copy),
            ("foreach", guards::for_each),
            ("foreachi", guards::for_each),
            ("insert", guards::insert),
            ("remove", guards::remove),
            ("sort", guards::sort),
        ],
    },
    Allowed {
        library: "_G",
        unchanged: "_VERSION assert error gcinfo getmetatable ipairs next pairs rawequal rawget \
                    select setmetatable tonumber tostring type coroutine math os string table",
        guarded: &[
            ("collectgarbage", guards::collect),
            ("loadstring", guards::compile),
            ("pcall", guards::call_and_stop),
            ("rawset", guards::set_raw),
            ("unpack", guards::unpack),
        ],
    },
];

/// Reduces the globals of a new interpreter to the list. `shared` must live as long as scripts run.
pub(crate) fn restrict(lua: &Lua, shared: &Rc<Shared>) -> mlua::Result<()> {
    for Allowed { library, unchanged, guarded } in ALLOWED {
        // In place: strings and the registry refer to these tables.
        let table: Table = lua.globals().raw_get(library)?;
        for (name, value) in table.pairs().collect::<mlua::Result<Vec<(String, Value)>>>()? {
            if let Some((_, guard)) = guarded.iter().find(|(known, _)| *known == name) {
                table.raw_set(name, guards::in_front_of(lua, value, *guard, shared)?)?;
            } else if !unchanged.split(' ').any(|known| known == name) {
                table.raw_set(name, Value::Nil)?;
            }
        }
    }
    Ok(())
}
