//! The public contract of a Ringwood server: error codes and JSON bodies.
//!
//! Servers and clients share these definitions. The crate depends on neither an HTTP library nor
//! the storage engine, so a client can use it without linking the server.
//!
//! - [`error`]: the table of error codes, write outcomes and the body of an error response.
//! - [`human`]: the formats of numbers in texts for operators.
//! - [`json`]: the request and response bodies of the HTTP API.
//! - [`text`]: the decoding of bodies and small files.
//! - [`well_known`]: names and numbers with a fixed meaning.

pub mod error;
pub mod human;
pub mod json;
pub mod text;
pub mod well_known;
