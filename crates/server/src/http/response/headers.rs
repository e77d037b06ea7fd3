//! The response headers that several handlers share, and those that report which replicas took part
//! in a request.
//!
//! A header map takes two allocations. Each thread therefore keeps the map of its latest request for
//! its next response, and `hyper` in turn parses the next request into the map of a response.

use std::borrow::Cow;
use std::cell::RefCell;
use std::mem::swap;

use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use ringwood_node::ReplicaAcks;
use ringwood_types::bytes::shared_copy;

/// The header that carries the causal context, in responses and in requests.
pub(crate) const CONTEXT: HeaderName = HeaderName::from_static("ringwood-context");
pub(crate) const EXPIRES_AT: HeaderName = HeaderName::from_static("ringwood-expires-at");
pub(crate) const REPLAYED: HeaderName = HeaderName::from_static("idempotent-replayed");
pub(crate) const REPLICAS: HeaderName = HeaderName::from_static("ringwood-replicas");
const HINTS: HeaderName = HeaderName::from_static("ringwood-hints");
pub(crate) const NODES: HeaderName = HeaderName::from_static("ringwood-replica-nodes");
/// Stops a browser from rendering a stored text value as a web page.
pub(crate) const NOSNIFF: HeaderValue = HeaderValue::from_static("nosniff");
/// Makes a cache ask the server before it reuses a response. Without this, a cache may guess a
/// lifetime, and serve an overwritten or deleted value, or an old 404.
pub(crate) const NO_CACHE: HeaderValue = HeaderValue::from_static("no-cache");
/// Forbids a cache to keep a response.
pub(crate) const NO_STORE: HeaderValue = HeaderValue::from_static("no-store");
/// A larger map is not recycled, because idle connections would keep its memory.
const SPARE_CAPACITY_MAX: usize = 24;

thread_local! {
    /// A map without headers, which may have an allocation.
    static SPARE: RefCell<HeaderMap> = RefCell::default();
}

/// Empties the `headers` of a request that has its response, and keeps their allocation.
pub(crate) fn recycle(headers: &mut HeaderMap) {
    if headers.capacity() <= SPARE_CAPACITY_MAX {
        headers.clear();
        reuse(headers);
    }
}

/// Exchanges `headers`, which must be empty, for this thread's spare map.
#[inline]
pub(super) fn reuse(headers: &mut HeaderMap) {
    debug_assert!(headers.is_empty());
    SPARE.with_borrow_mut(|spare| swap(spare, headers));
}

/// Copies `text` into a header value, unless it has a byte that is invalid there.
#[inline]
pub(crate) fn text_header(text: &[u8]) -> Option<HeaderValue> {
    HeaderValue::from_maybe_shared(shared_copy(text)).ok()
}

/// Formats a number. `HeaderValue::from` would allocate twice.
pub(crate) fn decimal(number: u64) -> HeaderValue {
    text_header(itoa::Buffer::new().format(number).as_bytes())
        .expect("digits are valid in a header")
}

/// Formats a number in quotes.
pub(super) fn quoted(number: u64) -> HeaderValue {
    let (mut buffer, mut text) = (itoa::Buffer::new(), [b'"'; 22]);
    let digits = buffer.format(number).as_bytes();
    text[1..=digits.len()].copy_from_slice(digits);
    text_header(&text[..digits.len() + 2]).expect("digits are valid in a header")
}

/// Formats the number of replicas that responded and the total, such as `2/3`.
pub(crate) fn replica_count(acks: &ReplicaAcks) -> Cow<'static, str> {
    match acks.counts() {
        (1, 1) => "1/1".into(),
        (1, 3) => "1/3".into(),
        (2, 3) => "2/3".into(),
        (3, 3) => "3/3".into(),
        (responded, total) => format!("{responded}/{total}").into(),
    }
}

/// Returns [`replica_count`] as a header value.
#[inline]
pub(crate) fn replica_count_header(acks: &ReplicaAcks) -> HeaderValue {
    match replica_count(acks) {
        Cow::Borrowed(text) => HeaderValue::from_static(text),
        Cow::Owned(text) => HeaderValue::try_from(text).expect("digits are valid in a header"),
    }
}

/// Returns the number of hints that counted towards a sloppy quorum, if there were any.
pub(crate) fn hint_count(acks: &ReplicaAcks) -> Option<usize> {
    Some(acks.hints()).filter(|&hints| hints > 0)
}

/// Adds the headers with the replica count, the replica names and the hint count.
pub(crate) fn add_replicas(headers: &mut HeaderMap, acks: &ReplicaAcks) {
    headers.append(REPLICAS, replica_count_header(acks));
    // Operators choose node names. The header is omitted if the names are not valid in one.
    if let Some(names) = acks.joined_names()
        && let Some(names) = text_header(names.as_bytes())
    {
        headers.append(NODES, names);
    }
    if let Some(hints) = hint_count(acks) {
        headers.append(HINTS, hints.into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_of_any_length_are_formatted() {
        for number in [0, 9, 10, 4711, u64::MAX] {
            assert_eq!(decimal(number), number.to_string());
            assert_eq!(quoted(number), format!("\"{number}\""));
        }
    }

    #[test]
    fn recycled_map_keeps_its_allocation_and_no_header() {
        let mut request = HeaderMap::from_iter([(CONTEXT, decimal(1)), (CONTEXT, decimal(2))]);
        let mut response = HeaderMap::new();
        recycle(&mut request);
        reuse(&mut response);
        assert!(response.is_empty() && response.capacity() > 0);
    }
}
