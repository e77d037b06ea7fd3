//! The Redis protocol and its commands, without I/O.

pub mod command;
pub mod resp;
pub mod session;
