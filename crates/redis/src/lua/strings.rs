//! The functions of the library `string` that use patterns.

use std::ops::Range;

use mlua::{IntoLua, IntoLuaMulti, Lua, LuaString, MultiValue, Result, Value};

use super::budget::Budget;
use super::errors::fail;
use super::pattern::{Capture, Matcher};

/// `string.find`.
pub(super) fn find(
    lua: &Lua,
    budget: &Budget,
    (text, pattern, from, is_plain): (LuaString, LuaString, Option<i64>, bool),
) -> Result<MultiValue> {
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let (from, mut matcher) = (
        offset(from, text.len()),
        Matcher::new(budget, &text, &pattern, true),
    );
    let found = match is_plain || !pattern.iter().any(|byte| b"^$*+?.([%-".contains(byte)) {
        true => memchr::memmem::find(&text[from..], &pattern)
            .map(|at| from + at..from + at + pattern.len()),
        false => matcher.search(from)?,
    };
    match found {
        Some(found) => (found.start + 1, found.end, captures(lua, &matcher)?).into_lua_multi(lua),
        None => Value::Nil.into_lua_multi(lua),
    }
}

/// `string.match`.
pub(super) fn first_match(
    lua: &Lua,
    budget: &Budget,
    (text, pattern, from): (LuaString, LuaString, Option<i64>),
) -> Result<MultiValue> {
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let mut matcher = Matcher::new(budget, &text, &pattern, true);
    match capture(&mut matcher, offset(from, text.len()))? {
        Some(_) => captures(lua, &matcher),
        None => Value::Nil.into_lua_multi(lua),
    }
}

/// One step of `string.gmatch` or `string.gsub`. Returns the offsets and the captures of a match.
pub(super) fn next_match(
    lua: &Lua,
    budget: &Budget,
    (text, pattern, from, may_anchor): (LuaString, LuaString, usize, bool),
) -> Result<MultiValue> {
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let mut matcher = Matcher::new(budget, &text, &pattern, may_anchor);
    match capture(&mut matcher, from)? {
        Some(found) => (found.start, found.end, captures(lua, &matcher)?).into_lua_multi(lua),
        None => Ok(MultiValue::new()),
    }
}

/// `string.gsub` with a string as the replacement.
pub(super) fn replace(
    lua: &Lua,
    budget: &Budget,
    (text, pattern, template, limit): (LuaString, LuaString, LuaString, Option<i64>),
) -> Result<(LuaString, i64)> {
    let (text, pattern, template) = (text.as_bytes(), pattern.as_bytes(), template.as_bytes());
    let mut matcher = Matcher::new(budget, &text, &pattern, true);
    let limit = limit
        .unwrap_or(i64::MAX)
        .min(if matcher.is_anchored { 1 } else { i64::MAX });
    let (mut out, mut count, mut at, mut copied) = (Vec::new(), 0, 0, 0);
    while count < limit
        && let Some(found) = capture(&mut matcher, at)?
    {
        budget.put(&mut out, &text[copied..found.start])?;
        (count, at, copied) = (count + 1, found.end.max(found.start + 1), found.end);
        expand(budget, &template, &matcher, &text[found], &mut out)?;
    }
    budget.put(&mut out, &text[copied..])?;
    Ok((lua.create_string(out)?, count))
}

/// Appends `template`, in which `%0` is the `whole` match and `%1` to `%9` are its captures.
fn expand(
    budget: &Budget,
    mut template: &[u8],
    matcher: &Matcher<'_>,
    whole: &[u8],
    out: &mut Vec<u8>,
) -> Result<()> {
    while let Some(at) = memchr::memchr(b'%', template) {
        budget.put(out, &template[..at])?;
        match template.get(at + 1).copied().unwrap_or(0) {
            b'0' => budget.put(out, whole),
            digit @ b'1'..=b'9' => match matcher.captures.get(usize::from(digit - b'1')) {
                Some(&Capture::Closed(start, end)) => budget.put(out, &matcher.text[start..end]),
                Some(Capture::Position(at)) => budget.put(out, (at + 1).to_string().as_bytes()),
                Some(Capture::Open(_)) => fail("unfinished capture"),
                None => fail("invalid capture index"),
            },
            other => budget.put(out, &[other]),
        }?;
        template = template.get(at + 2..).unwrap_or_default();
    }
    budget.put(out, template)
}

/// Searches for a match. A pattern without captures captures the whole match.
fn capture(matcher: &mut Matcher<'_>, from: usize) -> Result<Option<Range<usize>>> {
    let found = matcher.search(from)?;
    if let Some(found) = &found
        && matcher.captures.is_empty()
    {
        matcher
            .captures
            .push(Capture::Closed(found.start, found.end));
    }
    Ok(found)
}

fn captures(lua: &Lua, matcher: &Matcher<'_>) -> Result<MultiValue> {
    let convert = |capture: &Capture| match *capture {
        Capture::Closed(start, end) => lua
            .create_string(&matcher.text[start..end])
            .map(Value::String),
        Capture::Position(at) => (at + 1).into_lua(lua),
        Capture::Open(_) => fail("unfinished capture"),
    };
    matcher.captures.iter().map(convert).collect()
}

/// Converts a position, which starts at 1 or counts from the end, into an offset of at most `len`.
fn offset(position: Option<i64>, len: usize) -> usize {
    let position = position.unwrap_or(1);
    let distance = usize::try_from(position.unsigned_abs()).unwrap_or(usize::MAX);
    match position < 0 {
        true => len.saturating_sub(distance),
        false => distance.saturating_sub(1).min(len),
    }
}
