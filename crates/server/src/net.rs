//! Sockets: binds the listener, accepts and limits connections, and shuts down gracefully.

pub(crate) mod config;
mod file_limit;
pub(crate) mod listener;
pub(crate) mod server;
