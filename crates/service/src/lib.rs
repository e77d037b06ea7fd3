//! The protocol-neutral service layer of a Ringwood node.

pub mod admission;
pub mod auth;
pub mod peer;
pub mod runtime;
pub mod telemetry;
