//! The incremental parser of requests.
//!
//! A request is an array of bulk strings, or an [`inline`] line:
//!
//! ```text
//! *2\r\n$3\r\nGET\r\n$1\r\nk\r\n
//! GET k\r\n
//! ```
//!
//! An incomplete request stays in the caller's buffer, and the parser remembers how far it has
//! read. The arguments of a complete request are slices of that buffer.
//!
//! # Invariants
//! - `resp-1`: the work is linear in the size of the input, however the input is divided.
//! - `resp-2`: memory is allocated for bytes that have arrived, never for an announced length.
//! - `resp-3`: no request is returned from the body of an HTTP request or from a TLS handshake. A
//!   web page can send both to a port on the user's machine.

use std::ops::Range;

use bytes::{Buf, Bytes, BytesMut};

use super::inline;
use super::reply::ErrorReply;

/// The maximum number of arguments of a request, including the name of the command.
const ARGUMENTS_MAX: usize = 1 << 20;
/// The maximum size of an inline request, in bytes.
const INLINE_LEN_MAX: usize = 64 << 10;
/// The limits before authentication, which suffice for `HELLO` with all its options.
const UNAUTHENTICATED_ARGUMENTS_MAX: usize = 10;
const UNAUTHENTICATED_LEN_MAX: usize = 16 << 10;
/// The longest line with a length: a marker, a sign, 19 digits and the line break.
const LENGTH_LINE_MAX: usize = 23;
/// The first byte of a TLS connection.
const TLS_HANDSHAKE: u8 = 0x16;
/// The parser keeps room for this many arguments between requests.
const ARGUMENTS_KEPT: usize = 64;

/// The limit on the size of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestLimit {
    /// The client has not authenticated: 10 arguments and 16 KiB.
    Unauthenticated,
    /// This many bytes.
    Len(usize),
}

/// Input that is not a request. The connection cannot continue, because the start of the next
/// request is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The number of arguments is malformed or too large.
    #[error("invalid multibulk length")]
    ArgumentCount,
    /// The length of an argument is malformed, or would make the request too large.
    #[error("invalid bulk length")]
    ArgumentLen,
    /// The request has too many arguments for a client that has not authenticated.
    #[error("unauthenticated multibulk length")]
    UnauthenticatedCount,
    /// The request is too large for a client that has not authenticated.
    #[error("unauthenticated bulk length")]
    UnauthenticatedLen,
    /// An argument is not a bulk string. It may be a nested array.
    #[error("expected '$', got '{}'", char::from(*.0))]
    NotBulk(u8),
    /// An argument does not end where its length says.
    #[error("expected CRLF at the end of a bulk string")]
    Unterminated,
    /// An inline request is too large.
    #[error("too big inline request")]
    InlineLen,
    /// A quote in an inline request is not closed.
    #[error("unbalanced quotes in request")]
    Quotes,
    /// The client speaks HTTP.
    #[error("this port serves the Redis protocol, not HTTP")]
    Http,
    /// The client speaks TLS.
    #[error("this port does not use TLS")]
    Tls,
}

impl From<ProtocolError> for ErrorReply {
    fn from(error: ProtocolError) -> Self {
        Self::new(format!("ERR Protocol error: {error}"))
    }
}

/// Takes requests from the input of one connection.
#[derive(Debug, Default)]
pub struct RequestParser {
    /// The number of bytes of the current request that need no further look.
    parsed: usize,
    /// The announced number of arguments, or 0 before the header of an array is complete.
    count: usize,
    /// The positions of the complete arguments.
    arguments: Vec<Range<usize>>,
}

impl RequestParser {
    /// Removes the first request from `input` and returns its arguments, of which there is at least
    /// one. Returns `None` if the request is incomplete; the caller may then only append to `input`.
    ///
    /// # Errors
    /// The reason why the input is not a request.
    pub fn parse(
        &mut self,
        input: &mut BytesMut,
        limit: RequestLimit,
    ) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        loop {
            let request = match input.first() {
                None => None,
                Some(b'*') => self.parse_array(input, limit)?,
                // INVARIANT resp-3
                Some(&TLS_HANDSHAKE) => return Err(ProtocolError::Tls),
                Some(_) => self.parse_inline(input, limit)?,
            };
            // Empty arrays and empty lines get no reply.
            if request.as_ref().is_none_or(|request| !request.is_empty()) {
                return Ok(request);
            }
        }
    }

    /// Returns the number of arguments that the incomplete request has announced.
    #[must_use]
    pub const fn announced_arguments(&self) -> usize {
        self.count
    }

    /// Returns the size that the incomplete request in `input` has announced so far, in bytes.
    #[must_use]
    pub fn announced_len(&self, input: &[u8]) -> usize {
        let rest = input
            .get(self.parsed..)
            .filter(|rest| rest.starts_with(b"$"));
        let line = rest.and_then(|rest| length_line(rest, ProtocolError::ArgumentLen).ok()?);
        let len = line.and_then(|(len, _)| usize::try_from(len).ok());
        self.parsed.saturating_add(len.unwrap_or(0))
    }

    fn parse_array(
        &mut self,
        input: &mut BytesMut,
        limit: RequestLimit,
    ) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        if self.count == 0 {
            let Some((count, line_len)) = length_line(input, ProtocolError::ArgumentCount)? else {
                return Ok(None);
            };
            self.count = match usize::try_from(count.max(0)) {
                Ok(count @ ..=UNAUTHENTICATED_ARGUMENTS_MAX) => count,
                Ok(..=ARGUMENTS_MAX) if limit == RequestLimit::Unauthenticated => {
                    return Err(ProtocolError::UnauthenticatedCount);
                }
                Ok(count @ ..=ARGUMENTS_MAX) => count,
                _ => return Err(ProtocolError::ArgumentCount),
            };
            self.parsed = line_len;
        }
        while self.arguments.len() < self.count {
            let Some(argument) = find_argument(input, self.parsed, limit)? else {
                return Ok(None);
            };
            self.parsed = argument.end + 2;
            self.arguments.push(argument);
        }
        let frame = input.split_to(self.parsed).freeze();
        let request = self
            .arguments
            .iter()
            .map(|at| frame.slice(at.clone()))
            .collect();
        self.arguments.clear();
        self.arguments.shrink_to(ARGUMENTS_KEPT);
        (self.parsed, self.count) = (0, 0);
        Ok(Some(request))
    }

    fn parse_inline(
        &mut self,
        input: &mut BytesMut,
        limit: RequestLimit,
    ) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        let len_max = match limit {
            RequestLimit::Unauthenticated => UNAUTHENTICATED_LEN_MAX,
            RequestLimit::Len(len_max) => len_max.min(INLINE_LEN_MAX),
        };
        // INVARIANT resp-1
        let found = memchr::memchr(b'\n', &input[self.parsed..]);
        self.parsed = found.map_or(input.len(), |at| self.parsed + at);
        if self.parsed >= len_max {
            return Err(ProtocolError::InlineLen);
        }
        if found.is_none() {
            return Ok(None);
        }
        let line = &input[..self.parsed];
        // INVARIANT resp-3
        if inline::is_http(line) {
            return Err(ProtocolError::Http);
        }
        let request = inline::split(line).ok_or(ProtocolError::Quotes)?;
        input.advance(self.parsed + 1);
        self.parsed = 0;
        Ok(Some(request))
    }
}

/// Returns the position of the content of the bulk string that starts at `start`, if it is complete.
fn find_argument(
    input: &[u8],
    start: usize,
    limit: RequestLimit,
) -> Result<Option<Range<usize>>, ProtocolError> {
    let rest = &input[start..];
    if let Some(&marker) = rest.first().filter(|&&marker| marker != b'$') {
        return Err(ProtocolError::NotBulk(marker));
    }
    let Some((len, line_len)) = length_line(rest, ProtocolError::ArgumentLen)? else {
        return Ok(None);
    };
    let len = usize::try_from(len).map_err(|_| ProtocolError::ArgumentLen)?;
    let (len_max, too_large) = match limit {
        RequestLimit::Unauthenticated => {
            (UNAUTHENTICATED_LEN_MAX, ProtocolError::UnauthenticatedLen)
        }
        RequestLimit::Len(len_max) => (len_max, ProtocolError::ArgumentLen),
    };
    let content = start + line_len;
    let end = content.saturating_add(len);
    if end > len_max.saturating_sub(2) {
        return Err(too_large);
    }
    match input.get(end..end + 2) {
        None => Ok(None),
        Some(b"\r\n") => Ok(Some(content..end)),
        Some(_) => Err(ProtocolError::Unterminated),
    }
}

/// Parses a line such as `$12\r\n`, if it is complete. Returns its number and its size.
#[inline]
fn length_line(
    input: &[u8],
    invalid: ProtocolError,
) -> Result<Option<(i64, usize)>, ProtocolError> {
    // Nearly every line has a positive number of a few digits, which needs only one pass.
    if let [_, first @ b'1'..=b'9', ..] = *input {
        let mut number = i64::from(first - b'0');
        for at in 2..7_usize {
            match input.get(at..at + 2) {
                Some(b"\r\n") => return Ok(Some((number, at + 2))),
                Some(&[digit @ b'0'..=b'9', _]) => number = number * 10 + i64::from(digit - b'0'),
                _ => break,
            }
        }
    }
    any_length_line(input, invalid)
}

#[inline(never)]
fn any_length_line(
    input: &[u8],
    invalid: ProtocolError,
) -> Result<Option<(i64, usize)>, ProtocolError> {
    let window = &input[..input.len().min(LENGTH_LINE_MAX)];
    let Some(end) = window.iter().position(|&byte| byte == b'\n') else {
        return match window.len() {
            LENGTH_LINE_MAX => Err(invalid),
            _ => Ok(None),
        };
    };
    let (sign, digits) = match &window[..end] {
        [_, b'-', digits @ .., b'\r'] if matches!(digits, [b'1'..=b'9', ..]) => (-1, digits),
        [_, digits @ .., b'\r'] if matches!(digits, [b'0'] | [b'1'..=b'9', ..]) => (1, digits),
        _ => return Err(invalid),
    };
    let add_digit = |number: i64, byte: &u8| {
        let digit = char::from(*byte).to_digit(10)?;
        number.checked_mul(10)?.checked_add(digit.into())
    };
    let number = digits.iter().try_fold(0, add_digit).ok_or(invalid)?;
    Ok(Some((sign * number, end + 1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: RequestLimit = RequestLimit::Len(1 << 20);

    /// Feeds `stream` in chunks, and returns its requests and the error that ended it.
    fn parse(
        stream: &[u8],
        chunk_len: usize,
        limit: RequestLimit,
    ) -> (Vec<Vec<Bytes>>, Option<ProtocolError>) {
        let (mut parser, mut input) = (RequestParser::default(), BytesMut::new());
        let mut requests = Vec::new();
        for chunk in stream.chunks(chunk_len) {
            input.extend_from_slice(chunk);
            while let Some(parsed) = parser.parse(&mut input, limit).transpose() {
                match parsed {
                    Ok(request) => requests.push(request),
                    Err(error) => return (requests, Some(error)),
                }
            }
        }
        (requests, None)
    }

    #[test]
    fn requests_do_not_depend_on_the_division_of_the_input() {
        let stream = b"*2\r\n$4\r\nECHO\r\n$4\r\n\r\n*$\r\n\r\n*0\r\n*-1\r\nget 'a b'\n\
                       *1\r\n$0\r\n\r\n*2\r\n$1\r\nx\r\n";
        for chunk_len in 1..=stream.len() {
            let (requests, error) = parse(stream, chunk_len, LIMIT);
            let expected = [&["ECHO", "\r\n*$"][..], &["get", "a b"], &[""]];
            assert_eq!(requests, expected);
            assert_eq!(error, None);
        }
    }

    #[test]
    fn malformed_input_is_rejected() {
        use ProtocolError::*;
        for (stream, expected) in [
            ("*x\r\n", ArgumentCount),
            ("*\r\n", ArgumentCount),
            ("*1\n", ArgumentCount),
            ("*01\r\n", ArgumentCount),
            ("*1048577\r\n", ArgumentCount),
            ("*99999999999999999999\r\n", ArgumentCount),
            ("*111111111111111111111111111111", ArgumentCount),
            ("*1\r\n$-1\r\n", ArgumentLen),
            ("*1\r\n$+1\r\n", ArgumentLen),
            ("*1\r\n$9223372036854775807\r\n", ArgumentLen),
            ("*1\r\n*1\r\n", NotBulk(b'*')),
            ("*1\r\n$1\r\nabc", Unterminated),
            ("get \"a\n", Quotes),
            (&"a".repeat(INLINE_LEN_MAX), InlineLen),
        ] {
            for chunk_len in [1, usize::MAX] {
                let parsed = parse(stream.as_bytes(), chunk_len, LIMIT);
                assert_eq!(parsed, (vec![], Some(expected)), "{stream:.40?}");
            }
        }
    }

    #[test]
    fn limits_apply_to_the_whole_request() {
        let stream = b"*2\r\n$1\r\na\r\n$1\r\nb\r\n";
        let error = |stream, limit| parse(stream, 1, limit).1;
        assert_eq!(error(stream, RequestLimit::Len(stream.len())), None);
        assert_eq!(
            error(stream, RequestLimit::Len(stream.len() - 1)),
            Some(ProtocolError::ArgumentLen)
        );
        let limit = RequestLimit::Unauthenticated;
        assert_eq!(error(b"*10\r\n$16000\r\n", limit), None);
        assert_eq!(
            error(b"*11\r\n", limit),
            Some(ProtocolError::UnauthenticatedCount)
        );
        assert_eq!(
            error(b"*1\r\n$16384\r\n", limit),
            Some(ProtocolError::UnauthenticatedLen)
        );
    }

    #[test]
    fn resp_1_and_2_parser_keeps_its_place_and_allocates_only_for_arrived_bytes() {
        let mut parser = RequestParser::default();
        let mut input = BytesMut::from("*1000000\r\n$1\r\na\r\n$1000000\r\nb");
        assert_eq!(parser.parse(&mut input, LIMIT), Ok(None));
        assert_eq!(&input[parser.parsed..], b"$1000000\r\nb");
        assert!(parser.arguments.capacity() <= ARGUMENTS_KEPT);
    }

    #[test]
    fn resp_3_http_and_tls_yield_no_request() {
        for (stream, expected) in [
            ("POST / HTTP/1.1\r\n\r\nFLUSHALL\r\n", ProtocolError::Http),
            ("GET /a HTTP/1.1\r\n\r\nFLUSHALL\r\n", ProtocolError::Http),
            ("\x16\x03\x01\r\nFLUSHALL\r\n", ProtocolError::Tls),
        ] {
            assert_eq!(parse(stream.as_bytes(), 1, LIMIT), (vec![], Some(expected)));
        }
    }
}
