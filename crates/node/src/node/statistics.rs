//! What a node counts about itself.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use ringwood_env::Counter;
use ringwood_protocol::coordinator::{read, write};

use crate::error::ReplicasWhy;

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident),* $(,)?) => {
        /// Counts since the node came up.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        #[non_exhaustive]
        pub struct NodeStatistics {
            $($(#[$doc])* pub $name: u64,)*
            /// Writes that came here when a later one of their key had, where the last write wins.
            pub writes_discarded: u64,
            /// Scans that are kept warm between two pages, now.
            pub parked_scans: u64,
            /// Bytes that they hold, now.
            pub parked_scans_len: u64,
        }

        #[derive(Debug, Default)]
        pub(crate) struct Counters {
            $(pub(crate) $name: Counter,)*
            pub(crate) quorum_failures: QuorumFailures,
        }

        impl Counters {
            pub(crate) fn read(&self) -> NodeStatistics {
                NodeStatistics {
                    $($name: self.$name.get(),)*
                    ..NodeStatistics::default()
                }
            }
        }
    };
}

counters! {
    /// Keys read, by gets, heads and batches.
    keys_read,
    /// Of these, keys that had a value.
    keys_found,
    /// Requests that had to leave their thread for the disk.
    requests_blocked,
    /// Keys set.
    keys_put,
    /// Keys deleted.
    keys_deleted,
    /// Writes that the engine did not take or could not finish.
    writes_failed,
    /// Pages that were served from a warm scan.
    pages_warm,
    /// Pages that sought their place anew.
    pages_cold,
    /// Entries in pages.
    entries_listed,
    /// Batches.
    batches,
    /// Items of batches that were sent back unprocessed.
    items_unprocessed,
    /// Requests refused because their namespace was over its rate.
    requests_limited,
    /// Keys read of which concurrent writes had left several values.
    siblings_found,
    /// Writes refused because concurrent ones had left as many values as a key may have.
    siblings_refused,
    /// Writes that left their key with more than a fourth of the values that it may have.
    siblings_crowded,
    /// Pages of a set that had no context, as they had more versions than one names.
    contexts_withheld,
    /// Writes that were given a second version, as a replica had something later.
    writes_minted_again,
    /// Puts refused because their namespace had as many bytes as it may.
    puts_over_quota,
    /// Keys of which this node had lost versions without a sign, and an audit has put them back.
    keys_mended,
}

/// Requests that did not get enough replicas, by operation and reason.
#[derive(Debug, Default)]
pub(crate) struct QuorumFailures(Mutex<BTreeMap<(&'static str, &'static str), u64>>);

impl QuorumFailures {
    pub(crate) fn add(&self, why: ReplicasWhy) {
        use ReplicasWhy::{Read, Write};
        let names = match why {
            Read(read::Why::Impossible(_)) => ("read", "impossible"),
            Read(read::Why::TooFewUp(_)) => ("read", "too_few_up"),
            Read(read::Why::TooFewAnswered) => ("read", "too_few_answered"),
            Read(read::Why::NotRepaired) => ("read", "not_repaired"),
            Read(read::Why::Deadline) => ("read", "deadline"),
            Write(write::Why::Impossible(_)) => ("write", "impossible"),
            Write(write::Why::TooFewUp { .. }) => ("write", "too_few_up"),
            Write(write::Why::NobodyMints) => ("write", "nobody_mints"),
            Write(write::Why::TooFewAnswered) => ("write", "too_few_answered"),
            Write(write::Why::Deadline) => ("write", "deadline"),
            Write(write::Why::Contended) => ("write", "contended"),
        };
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        *counts.entry(names).or_default() += 1;
    }

    pub(crate) fn get(&self) -> BTreeMap<(&'static str, &'static str), u64> {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }
}
