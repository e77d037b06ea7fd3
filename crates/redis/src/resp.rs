//! The Redis serialization protocol (RESP): the encoding of replies and the parsing of requests.
//!
//! A request is a list of byte strings, the first of which names the command. A reply is a
//! [`Reply`], which has one encoding for each [`Protocol`] version.

mod double;
mod reply;

pub use double::format_double;
pub use reply::{ErrorReply, Protocol, Reply};
