//! Implements `math.random` and `math.randomseed` with the `lrand48` generator, so that they
//! produce the same sequence as Redis on every platform.

use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};

use mlua::{Lua, Table, Value};

use crate::native::{self, ReturnValues, bad_argument_error};
use crate::redis::ScriptState;

const MULTIPLIER: u64 = 0x5_DEEC_E66D;
const INCREMENT: u64 = 0xB;
const MASK: u64 = (1 << 48) - 1;
/// The generator's state before it is first seeded.
const START: u64 = 0x1234_ABCD_330E;
/// Exclusive upper bound of the generated integers.
const RANGE: u64 = i32::MAX as u64;

/// The pseudorandom number generator for scripts. A server shares one generator across all threads,
/// so that no two scripts see the same sequence.
#[derive(Debug)]
pub struct ScriptRng(AtomicU64);

impl Default for ScriptRng {
    fn default() -> ScriptRng {
        ScriptRng(AtomicU64::new(START))
    }
}

impl ScriptRng {
    /// Returns the next number in the range `[0, 1)`.
    fn next(&self) -> f64 {
        let after = |state: u64| state.wrapping_mul(MULTIPLIER).wrapping_add(INCREMENT) & MASK;
        let before =
            self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |it| Some(after(it)));
        let state = after(before.unwrap_or_else(|state| state));
        ((state >> 17) % RANGE) as f64 / RANGE as f64
    }

    fn seed(&self, seed: u32) {
        self.0.store(u64::from(seed) << 16 | 0x330E, Ordering::Relaxed);
    }
}

/// Installs `random` and `randomseed` in the `math` table.
pub(crate) fn install(lua: &Lua, math: &Table, script_state: &Rc<ScriptState>) -> mlua::Result<()> {
    let state = Rc::clone(script_state);
    let random = native::wrap_native_function(lua, move |lua, arguments| {
        let fraction = state.host.with_host(|host| host.random().next()).unwrap_or_default();
        let bound = |index| arguments.number(lua, index, "random").map(f64::trunc);
        let (low, high) = match arguments.len() {
            0 => return Ok(ReturnValues::One(Value::Number(fraction))),
            1 => (1.0, bound(1)?),
            _ => (bound(1)?, bound(2)?),
        };
        if low > high {
            return Err(bad_argument_error(arguments.len(), "random", "interval is empty"));
        }
        Ok(ReturnValues::One(Value::Number((fraction * (high - low + 1.0)).floor() + low)))
    })?;
    let state = Rc::clone(script_state);
    let seed = native::wrap_native_function(lua, move |lua, arguments| {
        let seed = arguments.number(lua, 1, "randomseed")? as i64 as u32;
        state.host.with_host(|host| host.random().seed(seed));
        Ok(ReturnValues::One(Value::Nil))
    })?;
    math.raw_set("random", random)?;
    math.raw_set("randomseed", seed)
}
