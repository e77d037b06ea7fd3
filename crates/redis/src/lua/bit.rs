//! The library `bit`: operations on signed 32-bit integers.

use mlua::{Lua, Result, Table, Variadic};

type Unary = fn(u32) -> u32;
type Binary = fn(u32, u32) -> u32;

const UNARY: [(&str, Unary); 3] = [
    ("tobit", |a| a),
    ("bnot", |a| !a),
    ("bswap", u32::swap_bytes),
];
const FOLDS: [(&str, Binary); 3] = [
    ("band", |a, b| a & b),
    ("bor", |a, b| a | b),
    ("bxor", |a, b| a ^ b),
];
const SHIFTS: [(&str, Binary); 5] = [
    ("lshift", u32::wrapping_shl),
    ("rshift", u32::wrapping_shr),
    ("arshift", |a, by| {
        a.cast_signed().wrapping_shr(by).cast_unsigned()
    }),
    ("rol", u32::rotate_left),
    ("ror", u32::rotate_right),
];

pub(super) fn library(lua: &Lua) -> Result<Table> {
    let table = lua.create_table()?;
    for (name, apply) in UNARY {
        let body = move |_: &Lua, a: f64| Ok(apply(bits(a)).cast_signed());
        table.raw_set(name, lua.create_function(body)?)?;
    }
    for (name, apply) in FOLDS {
        let body = move |_: &Lua, (first, rest): (f64, Variadic<f64>)| {
            Ok(rest
                .iter()
                .copied()
                .map(bits)
                .fold(bits(first), apply)
                .cast_signed())
        };
        table.raw_set(name, lua.create_function(body)?)?;
    }
    for (name, apply) in SHIFTS {
        let body = move |_: &Lua, (a, by): (f64, f64)| Ok(apply(bits(a), bits(by)).cast_signed());
        table.raw_set(name, lua.create_function(body)?)?;
    }
    table.raw_set("tohex", lua.create_function(to_hex)?)?;
    Ok(table)
}

/// Returns the last digits of `number`. A negative count selects capitals.
fn to_hex(_: &Lua, (number, count): (f64, Option<f64>)) -> Result<String> {
    let count = count.map_or(8, bits).cast_signed();
    let digits =
        format!("{:08x}", bits(number)).split_off(8 - count.unsigned_abs().min(8) as usize);
    Ok(if count < 0 {
        digits.to_uppercase()
    } else {
        digits
    })
}

/// Rounds `number`, and returns its lowest 32 bits.
#[allow(clippy::cast_possible_truncation)]
fn bits(number: f64) -> u32 {
    number.round_ties_even() as i64 as u32
}
