//! Encryption at rest: the keys of a store, and the format of its encrypted immutable files.
//!
//! The user's *master key* wraps the store's *data key*, from which each file derives its own
//! cipher key. `docs/internals/encryption.md` has the formats, and decision 91 the reasons.
//!
//! - [`options`] attaches the master key to a disk. Opening a store replaces it by the [`keyring`],
//!   so all code that has the disk also has the keys.
//! - [`keyring_file`] stores the wrapped data keys.
//! - [`pages`] encrypts tables and value logs, and [`copy`] moves such a file to another key.
//!
//! The log and the manifest encrypt their own records, and `background::rewrite` retires old keys.
//!
//! # Invariants
//! - `crypt-1`: a data key is durable in `KEYRING` before anything is encrypted with it, and it
//!   stays there until no file needs it.
//! - `crypt-2`: a plain file is accepted only while `KEYRING` records an unfinished conversion.
//! - `crypt-3`: a missing or wrong key is never reported as corruption, so a repair does not
//!   discard the data that it cannot decrypt.

mod attached;
mod copy;
mod data_keys;
mod keyring;
pub(crate) mod keyring_file;
mod options;
mod pages;

pub(crate) use attached::attach;
pub(crate) use copy::FileCopy;
pub(crate) use data_keys::{DataKeys, Retiring};
pub(crate) use keyring::{Keyring, data_keys_of, keyring_of};
pub use options::Encryption;
pub(crate) use options::locked;
pub(crate) use pages::{PageWriter, altered_page, data_len, open_data};
