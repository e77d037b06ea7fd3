//! Encodes the results and errors of the service as HTTP responses.

pub(crate) mod entries;
pub(crate) mod headers;
pub(crate) mod json;
pub(crate) mod patches;
pub(crate) mod problem;
pub(crate) mod records;

use hyper::StatusCode;

use super::transport::response_body::ResponseBody;

/// An HTTP response. Except for a watch, its body is complete in memory.
pub(crate) type FullResponse = hyper::Response<ResponseBody>;

/// Returns a response without a body.
#[inline]
pub(crate) fn empty(status: StatusCode) -> FullResponse {
    let mut response = FullResponse::default();
    headers::reuse(response.headers_mut());
    *response.status_mut() = status;
    response
}
