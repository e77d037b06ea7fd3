//! The library `struct`, which converts between values and binary records.
//!
//! The sizes and the default byte order are those of a 64-bit little-endian machine on every node.

use mlua::{Error, Lua, LuaString, MultiValue, Result, Value};

use super::budget::{Budget, RESULTS_MAX};
use super::errors::fail;
use super::values::truncate;

const INTEGER_LEN_MAX: usize = 32;

/// `struct.pack`.
pub(super) fn pack(
    lua: &Lua,
    budget: &Budget,
    (format, mut values): (LuaString, MultiValue),
) -> Result<LuaString> {
    let (format, mut out) = (format.as_bytes(), Vec::new());
    let mut format = Format::new(budget, &format);
    let mut next = || values.pop_front().unwrap_or_default();
    while let Some(field) = format.field(out.len())? {
        out.resize(field.start, 0);
        match field.kind {
            Kind::Padding => budget.put(&mut out, &[0])?,
            Kind::Chars | Kind::Terminated => {
                let text = lua.unpack::<LuaString>(next())?.as_bytes();
                let len = if field.len == 0 {
                    text.len()
                } else {
                    field.len
                };
                budget.put(
                    &mut out,
                    text.get(..len)
                        .ok_or_else(|| Error::runtime("string too short"))?,
                )?;
                out.extend((field.kind == Kind::Terminated).then_some(0));
            }
            _ => budget.put(&mut out, &field.encode(lua.unpack(next())?)[..field.len])?,
        }
    }
    lua.create_string(out)
}

/// `struct.unpack`. The last result is the position after the record.
pub(super) fn unpack(
    lua: &Lua,
    budget: &Budget,
    (format, data, position): (LuaString, LuaString, Option<usize>),
) -> Result<MultiValue> {
    let (format, data) = (format.as_bytes(), data.as_bytes());
    let (mut format, mut values) = (Format::new(budget, &format), MultiValue::new());
    let Some(mut at) = position
        .unwrap_or(1)
        .checked_sub(1)
        .filter(|at| *at <= data.len())
    else {
        return fail("offset must be 1 or greater, and within the data");
    };
    while let Some(field) = format.field(at)? {
        let rest = data.get(field.start..).unwrap_or_default();
        let len = match (field.kind, field.len) {
            (Kind::Terminated, _) => memchr::memchr(0, rest).ok_or("unfinished string in data"),
            (Kind::Chars, 0) => {
                let size = values.pop_back().and_then(|size| lua.unpack(size).ok());
                size.ok_or("format 'c0' needs a previous size")
            }
            (_, len) => Ok(len),
        };
        let bytes = len.and_then(|len| rest.get(..len).ok_or("data string too short"));
        let bytes = bytes.map_err(Error::runtime)?;
        at = field.start + bytes.len() + usize::from(field.kind == Kind::Terminated);
        match field.kind {
            _ if values.len() == RESULTS_MAX => return fail("too many results"),
            Kind::Padding => {}
            Kind::Chars | Kind::Terminated => {
                values.push_back(Value::String(lua.create_string(bytes)?))
            }
            _ => values.push_back(Value::Number(field.decode(bytes))),
        }
    }
    values.push_back(Value::Number((at + 1) as f64));
    Ok(values)
}

/// `struct.size`.
pub(super) fn size(_: &Lua, budget: &Budget, format: LuaString) -> Result<usize> {
    let format = format.as_bytes();
    let (mut format, mut len) = (Format::new(budget, &format), 0);
    while let Some(field) = format.field(len)? {
        if field.len == 0 {
            return fail("options 'c0' and 's' have no fixed size");
        }
        len = field.start + field.len;
    }
    Ok(len)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Signed,
    Unsigned,
    Float,
    Double,
    Padding,
    Chars,
    /// A string that ends with a zero byte.
    Terminated,
}

struct Field {
    kind: Kind,
    start: usize,
    /// 0 if the length depends on the value.
    len: usize,
    is_big_endian: bool,
}

#[allow(
    clippy::cast_possible_truncation,
    reason = "a field keeps the bits that fit"
)]
impl Field {
    /// Returns a buffer that starts with the bytes of the field.
    fn encode(&self, number: f64) -> [u8; INTEGER_LEN_MAX] {
        let bits = match self.kind {
            Kind::Float => u64::from((number as f32).to_bits()),
            Kind::Double => number.to_bits(),
            _ if number < 0.0 => truncate(number).cast_unsigned(),
            _ => number as u64,
        };
        let mut bytes = [0; INTEGER_LEN_MAX];
        bytes[..8].copy_from_slice(&bits.to_le_bytes());
        if self.is_big_endian {
            bytes[..self.len].reverse();
        }
        bytes
    }

    fn decode(&self, bytes: &[u8]) -> f64 {
        let append = |bits: u64, byte: &u8| (bits << 8) | u64::from(*byte);
        let bits = match self.is_big_endian {
            true => bytes.iter().fold(0, append),
            false => bytes.iter().rfold(0, append),
        };
        let unused = 64 - 8 * self.len.min(8);
        match self.kind {
            Kind::Float => f32::from_bits(bits as u32).into(),
            Kind::Double => f64::from_bits(bits),
            Kind::Signed => ((bits << unused).cast_signed() >> unused) as f64,
            _ => bits as f64,
        }
    }
}

/// The part of a format string that has not been read yet, and the settings so far.
struct Format<'a> {
    budget: &'a Budget,
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

impl<'a> Format<'a> {
    const fn new(budget: &'a Budget, rest: &'a [u8]) -> Self {
        Self {
            budget,
            rest,
            is_big_endian: false,
            alignment: 1,
        }
    }

    /// Reads the next field, which starts at `offset` or at the following aligned offset.
    fn field(&mut self, offset: usize) -> Result<Option<Field>> {
        while let Some(&option) = self.rest.split_off_first() {
            self.budget.step(0)?;
            let integer = if option.is_ascii_lowercase() {
                Kind::Signed
            } else {
                Kind::Unsigned
            };
            let (kind, len) = match option {
                b'b' | b'B' => (integer, 1),
                b'h' | b'H' => (integer, 2),
                b'l' | b'L' | b'T' => (integer, 8),
                b'i' | b'I' => match self.count(4)? {
                    len @ 1..=INTEGER_LEN_MAX => (integer, len),
                    _ => return fail("integral size must be 1 to 32"),
                },
                b'f' => (Kind::Float, 4),
                b'd' => (Kind::Double, 8),
                b'x' => (Kind::Padding, 1),
                b'c' => (Kind::Chars, self.count(1)?),
                b's' => (Kind::Terminated, 0),
                _ => {
                    self.set(option)?;
                    continue;
                }
            };
            let alignment = if kind == Kind::Chars {
                1
            } else {
                len.clamp(1, self.alignment)
            };
            let start = offset.next_multiple_of(alignment);
            return Ok(Some(Field {
                kind,
                start,
                len,
                is_big_endian: self.is_big_endian,
            }));
        }
        Ok(None)
    }

    fn set(&mut self, option: u8) -> Result<()> {
        match option {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = option == b'>',
            b'!' => match self.count(8)? {
                alignment if alignment.is_power_of_two() => self.alignment = alignment,
                other => return fail(&format!("alignment {other} is not a power of 2")),
            },
            _ => return fail(&format!("invalid format option '{}'", char::from(option))),
        }
        Ok(())
    }

    fn count(&mut self, default: usize) -> Result<usize> {
        let digits;
        (digits, self.rest) = self.rest.split_at(
            self.rest
                .iter()
                .take_while(|byte| byte.is_ascii_digit())
                .count(),
        );
        match String::from_utf8_lossy(digits).parse::<u32>() {
            Ok(count) => Ok(count as usize),
            Err(_) if digits.is_empty() => Ok(default),
            Err(_) => fail("integral size overflow"),
        }
    }
}
