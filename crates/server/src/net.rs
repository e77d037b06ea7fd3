//! Sockets: binding the listener, accepting connections and shutting down.

pub(crate) mod server;
