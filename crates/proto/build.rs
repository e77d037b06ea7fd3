//! Generates the Rust code.

fn main() {}
