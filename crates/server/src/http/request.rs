//! Request decoding.

pub(crate) mod allowed_hosts;
pub(crate) mod body;
pub(crate) mod headers;
pub(crate) mod params;
pub(crate) mod request_id;
pub(crate) mod tokens;
