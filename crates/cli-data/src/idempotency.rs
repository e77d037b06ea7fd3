//! Idempotency keys: the `--idempotency-key` option of the commands that put or delete one key, and
//! random keys for the commands that repeat a write themselves.

use std::hash::{BuildHasher, RandomState};

use anyhow::{Result, bail};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use ringwood_cli_core::client::Client;

/// Returns an idempotency key that no other request has.
pub(crate) fn new_idempotency_key() -> String {
    // The operating system seeds the hasher with 128 random bits.
    let random = RandomState::new();
    format!("{:016x}{:016x}", random.hash_one(0), random.hash_one(1))
}

/// The `--idempotency-key` option.
#[derive(Args, Debug)]
pub struct IdempotencyArgs {
    /// Apply the write only once, even if the command is repeated with this key within ten minutes.
    /// Needs a strong namespace.
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    idempotency_key: Option<String>,
}

impl IdempotencyArgs {
    /// Returns whether the option was given.
    pub(crate) fn is_given(&self) -> bool {
        self.idempotency_key.is_some()
    }

    /// Returns the key to send, if one was given.
    ///
    /// # Errors
    /// If the namespace is eventual, because the server would ignore the key and apply a repeated
    /// write again.
    pub(crate) fn key(&self, client: &Client) -> Result<Option<&str>> {
        let Some(key) = &self.idempotency_key else {
            return Ok(None);
        };
        match client.is_strong() {
            Ok(true) => Ok(Some(key)),
            Ok(false) => bail!(
                "--idempotency-key needs a strong namespace, but {:?} is eventual; nothing was \
                 changed. Omit the option, or select a strong namespace with --namespace",
                client.namespace()
            ),
            Err(error) => {
                let context =
                    "cannot check that the namespace is strong, so the write was not sent";
                Err(anyhow::Error::from(error).context(context))
            }
        }
    }
}
