//! The Redis protocol and its commands, without I/O.

pub mod collection;
pub mod command;
pub mod interpreter;
pub mod program;
pub mod remote;
pub mod resp;
pub mod session;
pub mod working_memory;
