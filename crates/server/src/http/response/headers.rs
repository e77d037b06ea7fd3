//! Which replicas have answered, as clients are told.

use std::borrow::Cow;

use hyper::header::{HeaderName, HeaderValue};
use ringwood_node::Answered;

const REPLICAS: HeaderName = HeaderName::from_static("ringwood-replicas");
const HINTS: HeaderName = HeaderName::from_static("ringwood-hints");
const NODES: HeaderName = HeaderName::from_static("ringwood-replica-nodes");
const ONE: &str = "1/1";

/// How many, of how many.
pub(crate) fn text(answered: &Answered) -> Cow<'static, str> {
    match answered.counts() {
        (1, 1) => ONE.into(),
        (some, all) => format!("{some}/{all}").into(),
    }
}

/// Copies that others keep for replicas, where there are any that count.
pub(crate) fn hints(answered: &Answered) -> Option<usize> {
    Some(answered.hints()).filter(|&hints| hints > 0)
}

/// The headers that say so.
pub(crate) fn headers(answered: &Answered) -> impl Iterator<Item = (HeaderName, HeaderValue)> {
    let counts = match text(answered) {
        Cow::Borrowed(text) => Ok(HeaderValue::from_static(text)),
        Cow::Owned(text) => HeaderValue::try_from(text),
    };
    let names = answered.names().map(|names| names.join(","));
    // People name nodes; what is no header is left out.
    let names = names.and_then(|names| HeaderValue::try_from(names).ok());
    let counts = counts.expect("digits fit a header");
    let names = names.map(|names| (NODES, names));
    let hints = hints(answered).map(|hints| (HINTS, HeaderValue::from(hints)));
    std::iter::once((REPLICAS, counts))
        .chain(names)
        .chain(hints)
}
