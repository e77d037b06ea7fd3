//! The frame of a line, which links it into the hash chain (invariant audit-2).
//!
//! ```text
//! {"seq":7,"time":"2026-01-31T12:00:00.000Z",<fields>,"hash":"<64 hexadecimal digits>"}
//! └──────────────────── body ───────────────────────┘
//! ```
//!
//! `seq` counts the lines from 1. `hash` is the SHA-256 of the previous line's 64 digits followed by
//! the body. The first line follows 64 zeros. The hash covers the bytes as written, so verification
//! needs no canonical form of JSON.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

use ring::digest::{Context, SHA256};
use ringwood_env::UnixMillis;
use ringwood_types::hexadecimal;
use serde::Deserialize;

use super::json;

/// The start of every line.
pub(super) const LINE_START: &[u8] = b"{\"seq\":";
/// An upper bound on the size of a line, in bytes, with ample room for the fields besides the keys.
pub(super) const LINE_LEN_MAX: usize = 1 << 20;
const HASH_START: &[u8] = b",\"hash\":\"";
const HASH_LEN: usize = 64;
const LINE_END: &[u8] = b"\"}";
/// The last time that RFC 3339 can express.
const TIME_MAX: UnixMillis = 253_402_300_799_999;

/// The hash of a line, as 64 lower-case hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Hash([u8; HASH_LEN]);

/// The number and the hash of a line. The default precedes the first line of a chain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Link {
    /// The number of the line in its chain.
    pub seq: u64,
    /// The hash of the line.
    pub hash: Hash,
}

impl Hash {
    /// Returns the hash of the line with `body` that follows the line with this hash.
    pub(super) fn followed_by(&self, body: &[u8]) -> Self {
        let mut context = Context::new(&SHA256);
        context.update(&self.0);
        context.update(body);
        let (digest, mut digits) = (context.finish(), [0; HASH_LEN]);
        let (words, _) = digest.as_ref().as_chunks();
        for (word, digits) in words.iter().zip(digits.as_chunks_mut().0) {
            *digits = hexadecimal(u64::from_be_bytes(*word));
        }
        Self(digits)
    }

    fn from_digits(digits: &[u8]) -> Option<Self> {
        let is_digit = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        let digits: [u8; HASH_LEN] = digits.try_into().ok()?;
        digits.iter().all(is_digit).then_some(Self(digits))
    }
}

impl Default for Hash {
    fn default() -> Self {
        Self([b'0'; HASH_LEN])
    }
}

impl FromStr for Hash {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let digits = text.trim().to_ascii_lowercase();
        Self::from_digits(digits.as_bytes()).ok_or("a hash has 64 hexadecimal digits")
    }
}

impl fmt::Display for Hash {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.escape_ascii().fmt(out)
    }
}

impl fmt::Debug for Hash {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, out)
    }
}

/// Frames lines and extends a chain with them.
#[derive(Debug)]
pub(super) struct Encoder {
    /// The line that the next one follows.
    pub(super) last: Link,
    /// The latest time and its field. On a busy node, hundreds of lines share a millisecond.
    time: (Option<UnixMillis>, Vec<u8>),
}

impl Encoder {
    pub(super) fn new(last: Link) -> Self {
        let time = (None, Vec::new());
        Self { last, time }
    }

    /// Appends a line to `out`. Each of the `fields` starts with a comma.
    pub(super) fn append(&mut self, out: &mut Vec<u8>, time: UnixMillis, fields: &[u8]) {
        let (cached, time_field) = &mut self.time;
        if cached.replace(time) != Some(time) {
            let time = UNIX_EPOCH + Duration::from_millis(time.min(TIME_MAX));
            let time = humantime::format_rfc3339_millis(time);
            time_field.clear();
            json::plain_field(time_field, "time", format_args!("\"{time}\""));
        }
        let (start, seq) = (out.len(), self.last.seq.saturating_add(1));
        out.extend_from_slice(LINE_START);
        json::display(out, seq);
        out.extend_from_slice(time_field);
        out.extend_from_slice(fields);
        let hash = self.last.hash.followed_by(&out[start..]);
        for part in [HASH_START, &hash.0, LINE_END, b"\n"] {
            out.extend_from_slice(part);
        }
        self.last = Link { seq, hash };
    }
}

/// A line with a well-formed frame. Its hash has not been checked.
#[derive(Clone, Copy, Debug)]
pub(super) struct Line<'a> {
    pub(super) link: Link,
    /// The bytes that the hash covers.
    pub(super) body: &'a [u8],
    /// The part of the body after the number.
    pub(super) after_seq: &'a [u8],
    text: &'a [u8],
}

/// The fields of a line that describes the log itself.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Event {
    /// `start`, `continue`, `gap` or `stop`.
    pub(super) event: String,
    /// The hash of the previous line, which may be in another file.
    pub(super) prev: Option<String>,
    pub(super) after_crash: bool,
    pub(super) dropped: u64,
    pub(super) refused: u64,
}

impl<'a> Line<'a> {
    /// Parses a line without its line ending.
    pub(super) fn parse(text: &'a [u8]) -> Option<Self> {
        let (rest, digits) = text
            .strip_suffix(LINE_END)?
            .split_last_chunk::<HASH_LEN>()?;
        let body = rest.strip_suffix(HASH_START)?;
        let rest = body.strip_prefix(LINE_START)?;
        let (seq, after_seq) = rest.split_at(rest.iter().position(|&byte| byte == b',')?);
        let link = Link {
            seq: std::str::from_utf8(seq).ok()?.parse().ok()?,
            hash: Hash::from_digits(digits)?,
        };
        Some(Self {
            link,
            body,
            after_seq,
            text,
        })
    }

    /// Returns the event of the line, or `None` for the line of an operation.
    pub(super) fn event(&self) -> Option<Event> {
        // The fields start with an empty piece and the time.
        let first_field = self.after_seq.split(|&byte| byte == b',').nth(2)?;
        first_field.strip_prefix(b"\"event\":")?;
        serde_json::from_slice(self.text).ok()
    }
}
