//! Serves the Redis protocol (RESP2 and RESP3) on a connection.
//!
//! `connection` parses requests, passes them to the service and sends the replies. `transport` does
//! the I/O within the limits on memory and time, with the buffers of `input`. The commands are
//! implemented in `ringwood_service::data::redis` and in the crate `ringwood-redis`.

pub(crate) mod connection;
mod input;
mod transport;
