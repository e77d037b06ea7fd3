//! Encodes the most common response to a replicated read: a whole small value that never expires.
//!
//! Such a response always has the same header names. A copy of a prepared map costs about half as
//! much as inserting each name. The result must equal that of `encode` with the router's headers.

use std::sync::LazyLock;

use hyper::Method;
use hyper::header::{self, HeaderMap, HeaderValue};
use ringwood_node::Entry;
use ringwood_service::data::PerMode::{Eventual, Strong};
use ringwood_service::data::{Fetched, KeyState, LargeValue, Lookup};

use super::encode::{
    ACCEPT_RANGES_LEN, CREATE_REVISION, SANDBOX, UNTYPED, content_type, version_headers,
};
use crate::http::request::headers::KnownHeaders;
use crate::http::request::preconditions::{self, Etag};
use crate::http::request::request_id::{REQUEST_ID, RequestId};
use crate::http::response::headers::{
    CONTEXT, NO_CACHE, NODES, NOSNIFF, REPLICAS, decimal, replica_count_header, text_header,
};
use crate::http::response::records::{self, QUORUM, REVISION};
use crate::http::transport::response_body::ResponseBody;
use crate::http::transport::response_budget::SMALL_LEN_MAX;

// A plain response needs no memory reservation.
const _: () = assert!(ACCEPT_RANGES_LEN <= SMALL_LEN_MAX);

/// The value of a header that each response replaces.
const UNSET: HeaderValue = HeaderValue::from_static("");

// A map iterates in the order of insertion as long as nothing is removed. The functions below rely
// on that order, and a test checks it.
static OF_ENTRY: LazyLock<HeaderMap> = LazyLock::new(|| {
    HeaderMap::from_iter([
        (header::ETAG, UNSET),
        (CONTEXT, UNSET),
        (REPLICAS, UNSET),
        (NODES, UNSET),
        (header::CONTENT_TYPE, UNTYPED),
        (header::CONTENT_SECURITY_POLICY, SANDBOX),
        (REQUEST_ID, UNSET),
        (header::X_CONTENT_TYPE_OPTIONS, NOSNIFF),
        (header::CACHE_CONTROL, NO_CACHE),
    ])
});
static OF_RECORD: LazyLock<HeaderMap> = LazyLock::new(|| {
    HeaderMap::from_iter([
        (REPLICAS, HeaderValue::from_static(QUORUM)),
        (REVISION, UNSET),
        (CREATE_REVISION, UNSET),
        (header::CONTENT_TYPE, UNTYPED),
        (header::CONTENT_SECURITY_POLICY, SANDBOX),
        (header::ETAG, UNSET),
        (REQUEST_ID, UNSET),
        (header::X_CONTENT_TYPE_OPTIONS, NOSNIFF),
        (header::CACHE_CONTROL, NO_CACHE),
    ])
});

/// Returns whether a read asks for the whole value, without a precondition or a namespace header.
#[inline]
pub(crate) fn is_requested(method: &Method, headers: &KnownHeaders<'_>) -> bool {
    *method == Method::GET
        && headers.range.is_none()
        && headers.namespace.is_none()
        && !preconditions::are_present(headers)
}

/// Returns the headers of the response, or `None` if `fetched` needs the general encoder.
#[inline]
pub(crate) fn headers(fetched: &Fetched, id: &RequestId) -> Option<HeaderMap> {
    match fetched {
        Eventual(Lookup::Found(entry)) => of_entry(entry, id),
        Eventual(_) => None,
        Strong(state) => of_record(state, id),
    }
}

/// Returns the body that belongs to the result of [`headers`].
#[inline]
pub(crate) fn body(fetched: Fetched) -> ResponseBody {
    match fetched {
        Eventual(Lookup::Found(entry)) => entry.into_value().into(),
        Strong(KeyState {
            record: Some(record),
            ..
        }) => record.value.into(),
        _ => unreachable!("only a single value has plain headers"),
    }
}

fn of_entry(entry: &Entry, id: &RequestId) -> Option<HeaderMap> {
    let acks = entry.answered();
    if entry.deadline().is_some()
        || acks.hints() > 0
        || entry.value().len() > ACCEPT_RANGES_LEN
        || LargeValue::of_entry(entry).is_some()
    {
        return None;
    }
    let names = text_header(acks.joined_names()?.as_bytes())?;
    let (etag, context) = version_headers(&Etag::of(entry.version()), &entry.context());
    let mut headers = HeaderMap::clone(&OF_ENTRY);
    let mut values = headers.values_mut();
    *values.next()? = etag;
    *values.next()? = context;
    *values.next()? = replica_count_header(acks);
    *values.next()? = names;
    set_content_type(values.next()?, entry.content_type());
    let _security_policy = values.next()?;
    *values.next()? = id.to_header();
    Some(headers)
}

fn of_record(state: &KeyState, id: &RequestId) -> Option<HeaderMap> {
    let record = state.record.as_ref()?;
    if state.is_stale
        || record.lease.is_some()
        || record.expires_at.is_some()
        || record.value.len() > ACCEPT_RANGES_LEN
        || LargeValue::of_record(record).is_some()
    {
        return None;
    }
    let mut headers = HeaderMap::clone(&OF_RECORD);
    let mut values = headers.values_mut();
    let _replicas = values.next()?;
    *values.next()? = decimal(state.revision.get());
    *values.next()? = decimal(record.created.get());
    set_content_type(values.next()?, record.content_type.as_deref());
    let _security_policy = values.next()?;
    *values.next()? = records::etag(record.revision);
    *values.next()? = id.to_header();
    Some(headers)
}

#[inline]
fn set_content_type(value: &mut HeaderValue, stored: Option<&str>) {
    if stored.is_some() {
        *value = content_type(stored);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prepared_maps_iterate_in_the_order_in_which_their_values_are_set() {
        let names = |prepared: &HeaderMap| {
            let mut copy = prepared.clone();
            Vec::from_iter(copy.iter_mut().take(7).map(|(name, _)| name.to_string())).join(" ")
        };
        assert_eq!(
            names(&OF_ENTRY),
            "etag ringwood-context ringwood-replicas ringwood-replica-nodes content-type \
             content-security-policy x-request-id"
        );
        assert_eq!(
            names(&OF_RECORD),
            "ringwood-replicas ringwood-revision ringwood-create-revision content-type \
             content-security-policy etag x-request-id"
        );
    }
}
