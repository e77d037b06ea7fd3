//! The Redis protocol and its commands, without I/O.

mod chunks;
pub mod collection;
pub mod command;
pub mod discovery;
mod element_limits;
pub mod interpreter;
mod lua;
pub mod migration;
pub mod program;
pub mod pubsub;
pub mod rdb;
pub mod remote;
pub mod resp;
pub mod script;
pub mod session;
pub mod speculation;
pub mod working_memory;
