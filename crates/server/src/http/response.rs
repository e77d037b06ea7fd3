//! Encodes the results and errors of the service as HTTP responses.

pub(crate) mod entries;
pub(crate) mod headers;
pub(crate) mod json;
pub(crate) mod problem;

use super::transport::response_body::ResponseBody;

/// An HTTP response whose body is complete in memory.
pub(crate) type FullResponse = hyper::Response<ResponseBody>;
