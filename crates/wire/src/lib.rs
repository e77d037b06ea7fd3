//! The wire protocol between Ringwood nodes.
//!
//! - [`encoded`]: the binary encoding of message bodies.
//! - [`packed`]: the compression of rows in bulk transfers.
//! - [`kind`]: the table of message kinds.
//! - [`version`]: protocol version negotiation.
//! - [`frame`]: framing and checksums on a byte stream.
//! - [`handshake`]: identification and mutual authentication of a new connection.
//!
//! This crate does no I/O, reads no clock and generates no random numbers. Every parser returns a
//! value or an error for any input, within known memory limits.
#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod encoded;
pub mod frame;
pub mod handshake;
pub mod kind;
pub mod packed;
pub mod version;

pub use encoded::{Encoded, Malformed};
pub use kind::{Kind, RpcRequest};
pub use ringwood_types::bytes::{Reader, Writer};
pub use version::Versions;
