//! The layers that all commands of the `ringwood` binary share.
//!
//! | Modules | Subject |
//! |---|---|
//! | [`client`], [`retry`] | Set up the SDK, explain its errors, and wait for a server |
//! | [`ui`] | Results on stdout, diagnostics on stderr, and terminal layout |
//! | [`text_input`], [`units`] | Decode the text files that users supply, and values such as `512MiB` |
//! | [`part_file`] | Replaces a file only when its new contents are complete |
//! | [`privacy`] | Keeps new files from other users, and keys out of core dumps |
//! | [`outcome`], [`interrupt`], [`os`] | Exit codes, signal handling and system calls |
//! | [`memory`] | The global allocator of the binary |
// `env::Disk` and `env::Clock` are for stored data. The CLI uses the user's files and real time.
#![allow(clippy::disallowed_methods)]
// The print macros panic on a closed pipe. Use `ui::output` instead.
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod client;
pub mod interrupt;
pub mod memory;
pub mod os;
pub mod outcome;
pub mod part_file;
pub mod privacy;
pub mod retry;
pub mod text_input;
pub mod ui;
pub mod units;
