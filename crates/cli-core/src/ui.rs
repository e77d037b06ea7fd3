//! Terminal input and output that all commands share.
//!
//! `output` prints results and diagnostics, `human` formats numbers, `terminal` lays out styled
//! lines, `confirm` prompts before irreversible actions, and `obstacles` explains a long wait.

pub mod confirm;
pub mod obstacles;
pub mod output;
pub mod terminal;
pub mod trace;
pub mod transfer;

pub use ringwood_api::human;
