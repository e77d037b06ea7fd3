//! The response headers that several handlers share, and those that report which replicas took part
//! in a request.

use std::borrow::Cow;

use hyper::header::{HeaderName, HeaderValue};
use ringwood_node::ReplicaAcks;

/// The header that carries the causal context, in responses and in requests.
pub(crate) const CONTEXT: HeaderName = HeaderName::from_static("ringwood-context");
pub(crate) const EXPIRES_AT: HeaderName = HeaderName::from_static("ringwood-expires-at");
pub(crate) const REPLICAS: HeaderName = HeaderName::from_static("ringwood-replicas");
const HINTS: HeaderName = HeaderName::from_static("ringwood-hints");
const NODES: HeaderName = HeaderName::from_static("ringwood-replica-nodes");
const ONE: &str = "1/1";

/// Formats the number of replicas that responded and the total, such as `2/3`.
pub(crate) fn replica_count(acks: &ReplicaAcks) -> Cow<'static, str> {
    match acks.counts() {
        (1, 1) => ONE.into(),
        (responded, total) => format!("{responded}/{total}").into(),
    }
}

/// Returns the number of hints that counted towards a sloppy quorum, if there were any.
pub(crate) fn hint_count(acks: &ReplicaAcks) -> Option<usize> {
    Some(acks.hints()).filter(|&hints| hints > 0)
}

/// Returns the headers with the replica count, the replica names and the hint count.
pub(crate) fn replica_headers(
    acks: &ReplicaAcks,
) -> impl Iterator<Item = (HeaderName, HeaderValue)> {
    let count = match replica_count(acks) {
        Cow::Borrowed(text) => HeaderValue::from_static(text),
        Cow::Owned(text) => HeaderValue::try_from(text).expect("digits are valid in a header"),
    };
    // Operators choose node names. The header is omitted if the names are not valid in one.
    let names = acks
        .names()
        .and_then(|names| HeaderValue::try_from(names.join(",")).ok());
    let hints = hint_count(acks).map(|hints| (HINTS, HeaderValue::from(hints)));
    std::iter::once((REPLICAS, count))
        .chain(names.map(|names| (NODES, names)))
        .chain(hints)
}
