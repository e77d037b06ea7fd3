//! The Rust client of Ringwood.
