//! Response encoding.

pub(crate) mod headers;
pub(crate) mod json;
pub(crate) mod problem;
