//! HTTP connections.

pub mod connection;
pub(crate) mod frames;
pub(crate) mod response_body;
pub(crate) mod response_budget;
pub(crate) mod timeouts;
