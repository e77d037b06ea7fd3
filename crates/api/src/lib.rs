//! The public contract of a Ringwood server: error codes and JSON bodies.

pub mod json;
