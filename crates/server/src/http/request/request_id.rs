//! Request ids (`X-Request-Id`), which link a client's error to the server's log.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use hyper::header::{HeaderName, HeaderValue};
use ringwood_env::UnixMillis;
use ringwood_types::hexadecimal;

use crate::http::request::headers::KnownHeaders;

pub(crate) const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
const LEN_MAX: usize = 64;

/// The id of a request: supplied by the client, or generated.
#[derive(Clone, Debug)]
pub(crate) enum RequestId {
    Given(HeaderValue),
    Made([u8; 16]),
}

/// Generates ids from the server's start time and a counter.
#[derive(Debug)]
pub(crate) struct RequestIds(AtomicU64);

impl RequestIds {
    /// Starts the counter at `now << 24`. After a restart, ids repeat only if the earlier run
    /// averaged more than 16 million requests per millisecond.
    pub(crate) fn new(now: UnixMillis) -> Self {
        Self(AtomicU64::new(now << 24))
    }

    /// Returns the client's id if it is safe to log, and a new id otherwise.
    pub(crate) fn of(&self, headers: &KnownHeaders<'_>) -> RequestId {
        match headers.request_id {
            Some(given) if is_sane(given.as_bytes()) => RequestId::Given(given.clone()),
            _ => RequestId::Made(hexadecimal(self.0.fetch_add(1, Relaxed))),
        }
    }
}

impl RequestId {
    pub(crate) fn as_str(&self) -> &str {
        let bytes = match self {
            Self::Given(value) => value.as_bytes(),
            Self::Made(digits) => digits,
        };
        std::str::from_utf8(bytes).expect("only visible ASCII is taken")
    }

    pub(crate) fn to_header(&self) -> HeaderValue {
        match self {
            Self::Given(value) => value.clone(),
            Self::Made(digits) => HeaderValue::from_maybe_shared(Bytes::from_owner(*digits))
                .expect("digits fit a header"),
        }
    }
}

fn is_sane(id: &[u8]) -> bool {
    let fits = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.:/".contains(byte);
    (1..=LEN_MAX).contains(&id.len()) && id.iter().all(fits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_request_ids_are_kept_and_others_are_replaced() {
        let ids = RequestIds::new(1);
        let of = |given: &[u8]| {
            let given = HeaderValue::from_bytes(given).unwrap();
            let headers = KnownHeaders {
                request_id: Some(&given),
                ..KnownHeaders::default()
            };
            ids.of(&headers).as_str().to_owned()
        };
        assert_eq!(of(b"abc-1.2:3/4_5"), "abc-1.2:3/4_5");
        assert_eq!(of(b"a b"), "0000000001000000");
        assert_eq!(of(b"\xff"), "0000000001000001");
        assert_eq!(of(&[b'a'; 65]), "0000000001000002");
        assert_eq!(
            ids.of(&KnownHeaders::default()).as_str(),
            "0000000001000003"
        );
    }
}
