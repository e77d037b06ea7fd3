//! [`Matcher`]: the patterns of Lua 5.1, within a [`Budget`].
//!
//! Lua's own matcher cannot be interrupted while it backtracks, and its recursion can overflow the
//! thread's stack. As in Lua, a mistake in a pattern is reported only when a match reaches it.

use std::ops::Range;

use mlua::Result;

use super::budget::{Budget, DEPTH_MAX};
use super::errors::fail;

const CAPTURES_MAX: usize = 32;

/// A pair of parentheses in a pattern, with offsets into the text.
#[derive(Clone, Copy, Debug)]
pub(super) enum Capture {
    Open(usize),
    Closed(usize, usize),
    /// The empty capture `()`.
    Position(usize),
}

pub(super) struct Matcher<'a> {
    pub(super) text: &'a [u8],
    /// The captures of the latest match.
    pub(super) captures: Vec<Capture>,
    pub(super) is_anchored: bool,
    pattern: &'a [u8],
    budget: &'a Budget,
}

impl<'a> Matcher<'a> {
    /// A leading `^` is an ordinary character unless `may_anchor` is set.
    pub(super) fn new(
        budget: &'a Budget,
        text: &'a [u8],
        pattern: &'a [u8],
        may_anchor: bool,
    ) -> Self {
        let anchored = pattern.strip_prefix(b"^").filter(|_| may_anchor);
        Self {
            text,
            captures: Vec::new(),
            is_anchored: anchored.is_some(),
            pattern: anchored.unwrap_or(pattern),
            budget,
        }
    }

    /// Returns the first match that starts at or after `from`.
    pub(super) fn search(&mut self, from: usize) -> Result<Option<Range<usize>>> {
        let attempts = if self.is_anchored { 1 } else { usize::MAX };
        for start in (from..=self.text.len()).take(attempts) {
            self.captures.clear();
            if let Some(end) = self.rest(start, self.pattern, 0)? {
                return Ok(Some(start..end));
            }
        }
        Ok(None)
    }

    /// Matches `pattern` at the offset `at`, and returns the end of the match.
    fn rest(&mut self, mut at: usize, mut pattern: &[u8], depth: usize) -> Result<Option<usize>> {
        if depth > DEPTH_MAX {
            return fail("pattern too complex");
        }
        loop {
            self.budget.step(0)?;
            let (end, tail) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.text.len()).then_some(at)),
                [b'(', b')', tail @ ..] => {
                    return self.open(Capture::Position(at), at, tail, depth);
                }
                [b'(', tail @ ..] => return self.open(Capture::Open(at), at, tail, depth),
                [b')', tail @ ..] => return self.close(at, tail, depth),
                [b'%', b'b', open, close, tail @ ..] => (self.balanced(at, *open, *close)?, tail),
                [b'%', b'b', ..] => return fail("unbalanced pattern"),
                [b'%', b'f', b'[', ..] => {
                    let (set, tail) = self.split_class(&pattern[2..])?;
                    let has = |at: usize| contains(set, self.text.get(at).copied().unwrap_or(0));
                    ((has(at) && !has(at.wrapping_sub(1))).then_some(at), tail)
                }
                [b'%', b'f', ..] => return fail("missing '[' after '%f' in pattern"),
                [b'%', digit @ b'0'..=b'9', tail @ ..] => (self.same_as(*digit, at)?, tail),
                _ => match self.split_class(pattern)? {
                    (class, [how @ (b'?' | b'*' | b'+' | b'-'), tail @ ..]) => {
                        return self.repeat(class, *how, at, tail, depth);
                    }
                    (class, tail) => (self.accepts(class, at)?.then_some(at + 1), tail),
                },
            };
            let Some(end) = end else { return Ok(None) };
            (at, pattern) = (end, tail);
        }
    }

    fn repeat(
        &mut self,
        class: &[u8],
        how: u8,
        at: usize,
        tail: &[u8],
        depth: usize,
    ) -> Result<Option<usize>> {
        let mut end = at;
        if how == b'-' {
            loop {
                let found = self.rest(end, tail, depth + 1)?;
                if found.is_some() || !self.accepts(class, end)? {
                    return Ok(found);
                }
                end += 1;
            }
        }
        while (how != b'?' || end == at) && self.accepts(class, end)? {
            end += 1;
        }
        let mut ends = (at + usize::from(how == b'+')..=end).rev();
        ends.find_map(|end| self.rest(end, tail, depth + 1).transpose())
            .transpose()
    }

    fn open(
        &mut self,
        capture: Capture,
        at: usize,
        tail: &[u8],
        depth: usize,
    ) -> Result<Option<usize>> {
        if self.captures.len() == CAPTURES_MAX {
            return fail("too many captures");
        }
        self.captures.push(capture);
        let found = self.rest(at, tail, depth + 1)?;
        if found.is_none() {
            self.captures.pop();
        }
        Ok(found)
    }

    fn close(&mut self, at: usize, tail: &[u8], depth: usize) -> Result<Option<usize>> {
        for index in (0..self.captures.len()).rev() {
            if let Capture::Open(start) = self.captures[index] {
                self.captures[index] = Capture::Closed(start, at);
                let found = self.rest(at, tail, depth + 1)?;
                if found.is_none() {
                    self.captures[index] = Capture::Open(start);
                }
                return Ok(found);
            }
        }
        fail("invalid pattern capture")
    }

    fn balanced(&self, at: usize, open: u8, close: u8) -> Result<Option<usize>> {
        let Some(inner) = self.text[at..].strip_prefix(&[open]) else {
            return Ok(None);
        };
        let mut level = 1_usize;
        let len = inner.iter().position(|&byte| {
            level = if byte == close {
                level - 1
            } else {
                level + usize::from(byte == open)
            };
            level == 0
        });
        self.budget.step(len.unwrap_or(inner.len()))?;
        Ok(len.map(|len| at + len + 2))
    }

    /// Matches the text of an earlier capture.
    fn same_as(&self, digit: u8, at: usize) -> Result<Option<usize>> {
        match self.captures.get(usize::from(digit.wrapping_sub(b'1'))) {
            Some(&Capture::Closed(start, end)) => {
                self.budget.step(end - start)?;
                Ok(self.text[at..]
                    .starts_with(&self.text[start..end])
                    .then_some(at + end - start))
            }
            Some(Capture::Position(_)) => Ok(None),
            _ => fail("invalid capture index"),
        }
    }

    fn accepts(&self, class: &[u8], at: usize) -> Result<bool> {
        self.budget.step(class.len())?;
        Ok(self.text.get(at).is_some_and(|byte| contains(class, *byte)))
    }

    /// Splits a pattern that is not empty after its first character class.
    fn split_class<'p>(&self, pattern: &'p [u8]) -> Result<(&'p [u8], &'p [u8])> {
        let mut at = match pattern {
            [b'%'] => return fail("malformed pattern (ends with '%')"),
            [b'%', ..] => return Ok(pattern.split_at(2)),
            [b'[', b'^', ..] => 2,
            [b'[', ..] => 1,
            _ => return Ok(pattern.split_at(1)),
        };
        // The first member of a set can be a closing bracket.
        while let Some(&byte) = pattern.get(at) {
            at += 1 + usize::from(byte == b'%');
            if pattern.get(at) == Some(&b']') {
                self.budget.step(at)?;
                return Ok(pattern.split_at(at + 1));
            }
        }
        fail("malformed pattern (missing ']')")
    }
}

fn contains(class: &[u8], byte: u8) -> bool {
    match class {
        [b'.'] => true,
        [b'%', name] => is_in_named(*name, byte),
        [b'[', b'^', members @ .., _] => !is_in_set(members, byte),
        [b'[', members @ .., _] => is_in_set(members, byte),
        _ => class == [byte],
    }
}

fn is_in_set(mut members: &[u8], byte: u8) -> bool {
    loop {
        let is_member;
        (is_member, members) = match members {
            [] => return false,
            [b'%', name, rest @ ..] => (is_in_named(*name, byte), rest),
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [one, rest @ ..] => (*one == byte, rest),
        };
        if is_member {
            return true;
        }
    }
}

const fn is_in_named(name: u8, byte: u8) -> bool {
    let is_member = match name.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return name == byte,
    };
    is_member == name.is_ascii_lowercase()
}
