//! The header `Ringwood-Namespace`, which selects the namespace of a data route whose path names none.
//!
//! The name becomes part of the [`Route`], so authorization, admission and the audit log treat it
//! like a name in the path.
//!
//! With the header, one URL stands for keys in several namespaces, and their entity tags can be equal.
//! An HTTP cache could then confirm one namespace's value for another. A response to a read with the
//! header is therefore `no-store`, and `preconditions` never confirms a cached copy for such a read.

use hyper::header::HeaderName;
use ringwood_api::error::Code;
use ringwood_service::operations::implied_namespace;

use super::headers::KnownHeaders;
use crate::http::action::Route;
use crate::http::response::problem::{Problem, Result};

static NAME: HeaderName = HeaderName::from_static("ringwood-namespace");

/// Gives `route` the namespace of the header, if the route takes one. See also [`check`].
#[inline]
pub(crate) fn apply<'a>(mut route: Route<'a>, headers: &KnownHeaders<'a>) -> Route<'a> {
    if let Some(name) = name(headers)
        && !route.has_namespace_in_path
        && implied_namespace(route.action.operation).is_some()
    {
        route.namespace = Some(name);
    }
    route
}

/// Rejects a header that does not hold one name, so that its request cannot reach `default`.
#[inline]
pub(crate) fn check(headers: &KnownHeaders<'_>) -> Result<()> {
    if headers.namespace.is_some() && name(headers).is_none() {
        let detail = "Ringwood-Namespace must occur once, with the name of a namespace";
        return Err(Problem::new(Code::HeaderInvalid, detail));
    }
    Ok(())
}

#[inline]
fn name<'a>(headers: &KnownHeaders<'a>) -> Option<&'a str> {
    let name = headers.namespace?.to_str().ok()?;
    (!name.is_empty() && !headers.is_repeated(&NAME)).then_some(name)
}
