//! Names the key in the error of an increment that found a value that is not an integer.
//!
//! The shard's error does not carry the key. If a request increments one key, that key is the cause.
//! Otherwise the service reads the keys to find it, which costs nothing unless the request fails.

use bytes::Bytes;
use ringwood_api::error::Code;
use ringwood_strong::model::{Operation, ReadMode, Transaction};

use super::Strong;
use super::reads::{ReadOptions, key_in_message};
use crate::context::RequestContext;
use crate::error::ServiceError;

/// The maximum number of keys that are read to explain one error.
const READS_MAX: usize = 100;

/// Returns the distinct keys that either branch of a transaction increments.
pub(super) fn incremented_keys(transaction: &Transaction) -> Vec<Bytes> {
    let operations = transaction.then.iter().chain(&transaction.otherwise);
    let keys = operations.filter_map(|operation| match operation {
        Operation::Increment { key, .. } => Some(key.clone()),
        _ => None,
    });
    let mut keys: Vec<Bytes> = keys.collect();
    keys.sort_unstable();
    keys.dedup();
    keys
}

impl Strong<'_> {
    /// Adds the key to a `NOT_AN_INTEGER` error of a request that increments `keys`. Returns any
    /// other error unchanged.
    pub(super) async fn name_non_integer(
        self,
        context: &RequestContext<'_>,
        keys: &[Bytes],
        error: ServiceError,
    ) -> ServiceError {
        if error.code() != Code::NotAnInteger {
            return error;
        }
        let found = match keys {
            [] => return error,
            [only] => Some(only),
            _ => self.find_non_integer(context, keys).await,
        };
        let subject = match found {
            Some(key) => format!("key {}", key_in_message(key)),
            // The transaction itself wrote the value, or the value has changed since.
            None => format!("one of the {} incremented keys", keys.len()),
        };
        let detail = format!(
            "the value of {subject} is not a decimal 64-bit integer, so it cannot be incremented"
        );
        ServiceError::new(Code::NotAnInteger, detail).with_outcome(error.outcome())
    }

    async fn find_non_integer<'k>(
        self,
        context: &RequestContext<'_>,
        keys: &'k [Bytes],
    ) -> Option<&'k Bytes> {
        let options = ReadOptions {
            mode: Some(ReadMode::Leader),
            level: None,
        };
        for key in keys.iter().take(READS_MAX) {
            let state = self.get(context, key.clone(), options).await.ok()?;
            if state.counter().is_err() {
                return Some(key);
            }
        }
        None
    }
}
