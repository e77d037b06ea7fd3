//! HTTP/1.1 to one address: connections, their pool, and the checks of responses.
//!
//! The client has its own pool for two reasons. It must know whether a failed request was sent, and
//! it must verify the identity of a discovered node on every new connection.

mod address;
mod connection;
mod endpoint;
mod response;

pub(crate) use address::Address;
pub(crate) use connection::Body;
pub(crate) use endpoint::Endpoint;
pub use response::Response;
pub(crate) use response::{BODY_LEN_MAX, Expected};
