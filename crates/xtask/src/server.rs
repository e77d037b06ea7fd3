//! The server under test, and a client for its Redis port.

pub(crate) use ringwood_testkit::Server;
