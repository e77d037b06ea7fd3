//! Terminal input and output that all commands share.
//!
//! `output` prints results and diagnostics, `human` formats numbers, `terminal` lays out styled
//! lines, `confirm` prompts before irreversible actions, `obstacles` explains a long wait, and `help`
//! arranges `--help`.

pub(crate) mod confirm;
pub(crate) mod help;
pub(crate) mod human;
pub(crate) mod obstacles;
pub(crate) mod output;
pub(crate) mod terminal;
pub(crate) mod trace;
pub(crate) mod transfer;
