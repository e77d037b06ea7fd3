//! Decodes and checks the parts of an HTTP request: host, token, preconditions, parameters and body.

pub(crate) mod allowed_hosts;
pub(crate) mod body;
pub(crate) mod client_hints;
pub(crate) mod headers;
pub(crate) mod json;
pub(crate) mod namespace_header;
pub(crate) mod params;
pub(crate) mod preconditions;
pub(crate) mod prefer;
pub(crate) mod query;
pub(crate) mod ranges;
pub(crate) mod request_id;
pub(crate) mod strong;
pub(crate) mod style;
pub(crate) mod tokens;
