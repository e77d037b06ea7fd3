//! Encodes the results and errors of the service as HTTP responses.

pub(crate) mod entries;
pub(crate) mod headers;
pub(crate) mod json;
pub(crate) mod problem;

use hyper::StatusCode;

use super::transport::response_body::ResponseBody;

/// An HTTP response. Except for a watch, its body is complete in memory.
pub(crate) type FullResponse = hyper::Response<ResponseBody>;

/// Returns a response without a body.
pub(crate) fn empty(status: StatusCode) -> FullResponse {
    let mut response = FullResponse::default();
    *response.status_mut() = status;
    response
}
