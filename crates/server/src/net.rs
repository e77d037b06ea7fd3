//! Sockets: binds the listener, accepts and limits connections, starts TLS, and shuts down gracefully.

mod acceptor;
pub(crate) mod config;
mod dispatcher;
mod file_limit;
mod fixed_response;
pub(crate) mod listener;
pub(crate) mod server;
