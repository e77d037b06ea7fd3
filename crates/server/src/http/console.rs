//! Serves the console under `/ui/`, from files that are embedded in the binary.
//!
//! The console is a client of the public API that runs in the browser; its source is in
//! `crates/server/console`. Its files are the same for everybody and reveal nothing about the
//! cluster, so they need no token. They are not part of the API, and have no row in the route table.

mod files;

use bytes::Bytes;
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Response, StatusCode};
use ringwood_api::error::Code;

use super::handlers::call::is_read;
use super::request::allowed_hosts::AllowedHosts;
use super::request::headers::KnownHeaders;
use super::request::preconditions::{self, Verdict};
use super::response::problem::{Problem, Result};
use super::response::{FullResponse, empty};
use super::transport::response_body::ResponseBody;

/// The page may load and call only its own origin, and no other page may frame it. Trusted Types
/// make the browser refuse `innerHTML` and its relatives, so stored text cannot become markup.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; \
    frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

const PROTECTIONS: [(HeaderName, &str); 3] = [
    (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
    (header::REFERRER_POLICY, "no-referrer"),
    (
        HeaderName::from_static("cross-origin-resource-policy"),
        "same-origin",
    ),
];

/// Returns whether a request is for the console. That includes a browser's request for `/`, which
/// cannot carry a token.
pub(super) fn owns(request: &Parts) -> bool {
    match request.uri.path() {
        "/" => (request.headers.get(header::ACCEPT))
            .is_some_and(|types| types.as_bytes().starts_with(b"text/html")),
        path => path == "/ui" || path.starts_with("/ui/"),
    }
}

/// Responds to a request that the console [`owns`].
pub(super) fn serve(
    hosts: &AllowedHosts,
    request: &Parts,
    headers: &KnownHeaders<'_>,
) -> Result<FullResponse> {
    hosts.check(request.version, &request.uri, headers)?;
    if !is_read(&request.method) {
        let problem = Problem::new(Code::MethodNotAllowed, "the console accepts only GET, HEAD");
        return Err(problem.header(header::ALLOW, HeaderValue::from_static("GET, HEAD")));
    }
    let Some(name) = request.uri.path().strip_prefix("/ui/") else {
        return Ok(redirect());
    };
    let file = files::find(name).ok_or_else(|| {
        let detail = "the console has no such file; its start page is /ui/";
        Problem::new(Code::RouteNotFound, detail)
    })?;
    let mut response = match preconditions::evaluate(headers, Some(file.etag.as_bytes()))? {
        Verdict::NotModified => empty(StatusCode::NOT_MODIFIED),
        Verdict::Proceed => Response::new(ResponseBody::from(Bytes::from_static(file.content))),
    };
    let content_type = (header::CONTENT_TYPE, file.content_type);
    let headers = response.headers_mut();
    for (name, value) in PROTECTIONS.into_iter().chain([content_type]) {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers.insert(header::ETAG, file.etag.clone());
    Ok(response)
}

/// Redirects to `/ui/`. The location is relative, because a proxy may add a path prefix.
fn redirect() -> FullResponse {
    let mut response = empty(StatusCode::TEMPORARY_REDIRECT);
    let location = HeaderValue::from_static("ui/");
    response.headers_mut().insert(header::LOCATION, location);
    response
}
