//! The Redis serialization protocol (RESP): the encoding of replies and the parsing of requests.
//!
//! A request is a list of byte strings, the first of which names the command. [`RequestParser`]
//! takes requests from a connection's input. A reply is a [`Reply`], which has one encoding for each
//! [`Protocol`] version. [`Output`] holds the encoded replies until they are sent.

mod double;
pub(crate) mod inline;
mod output;
mod reply;
mod request;

pub use double::format_double;
pub use output::Output;
pub(crate) use reply::map;
pub use reply::{ErrorReply, Protocol, Reply};
pub use request::{ProtocolError, RequestLimit, RequestParser};
