//! [`Facts`]: the heads and rows that a node has fetched from the shards for one request.

use std::collections::BTreeMap;

use bytes::Bytes;
use ringwood_strong::model::{Check, Error, Record};

use crate::working_memory::Share;

/// The number of fetches from a collection that get only the wanted row. They cover the path to one
/// element. Each later fetch asks for twice as many neighbouring rows as the one before.
const SINGLE_FETCHES: u32 = 4;
/// The base-2 logarithm of the maximum number of rows in one fetch.
const WINDOW_BITS_MAX: u32 = 12;
/// The maximum size of the fetched values and rows, in bytes.
const FACTS_LEN_MAX: usize = 64 << 20;

/// Heads and rows that existed together at one moment.
#[derive(Debug, Default)]
pub struct Facts {
    pub(super) keys: BTreeMap<Bytes, Fetched>,
    len: usize,
    pub(crate) memory: Share,
}

#[derive(Debug)]
pub(super) struct Fetched {
    pub(super) record: Option<Record>,
    pub(super) rows: BTreeMap<Bytes, Option<Bytes>>,
    /// The number of times that rows were fetched.
    fetches: u32,
}

/// The data that a run lacked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// The heads of one or more keys.
    Heads(Vec<Bytes>),
    /// Rows of a collection. The run needs the first one, and will probably need the others.
    Rows(Bytes, Vec<Bytes>),
}

impl Facts {
    /// Returns whether the head of `key` has been fetched.
    #[must_use]
    pub fn has(&self, key: &[u8]) -> bool {
        self.keys.contains_key(key)
    }

    /// Returns the size of the facts in bytes.
    #[must_use]
    pub const fn size(&self) -> usize {
        self.len
    }

    /// Returns the checks that all facts still hold. Any write of a row changes the revision of its
    /// head.
    pub fn checks(&self) -> impl Iterator<Item = (Bytes, Check)> {
        self.keys.iter().map(|(key, fetched)| {
            let check = match &fetched.record {
                Some(record) => Check::revision(record.revision),
                None => Check::Exists { exists: false },
            };
            (key.clone(), check)
        })
    }

    /// Adds the head of a key.
    ///
    /// # Errors
    /// If the facts become too large.
    pub fn add_head(&mut self, key: Bytes, record: Option<Record>) -> Result<(), Error> {
        self.len += key.len() + record.as_ref().map_or(0, |record| record.value.len());
        let fetched = Fetched {
            record,
            rows: BTreeMap::new(),
            fetches: 0,
        };
        self.keys.insert(key, fetched);
        self.check_len()
    }

    /// Adds the result of one fetch of rows.
    ///
    /// # Errors
    /// If the facts become too large.
    pub fn add_rows(
        &mut self,
        key: &[u8],
        rows: impl Iterator<Item = (Bytes, Option<Bytes>)>,
    ) -> Result<(), Error> {
        if let Some(fetched) = self.keys.get_mut(key) {
            fetched.fetches += 1;
            for (row, value) in rows {
                self.len += 64 + value.as_ref().map_or(0, Bytes::len);
                fetched.rows.insert(row, value);
            }
        }
        self.check_len()
    }

    fn check_len(&self) -> Result<(), Error> {
        match self.len > FACTS_LEN_MAX {
            true => Err(Error::invalid(format!(
                "the command would copy more than {} MiB between shards; keep its keys in one shard",
                FACTS_LEN_MAX >> 20
            ))),
            false => self.memory.cover(self.len),
        }
    }
}

impl Fetched {
    /// Returns `row`, followed by the unknown rows with neighbouring numbers.
    pub(super) fn window(&self, row: &[u8]) -> Vec<Bytes> {
        let mut rows = vec![Bytes::copy_from_slice(row)];
        if let Ok(number) = row.try_into().map(u64::from_be_bytes) {
            let bits = (self.fetches.saturating_sub(SINGLE_FETCHES)).min(WINDOW_BITS_MAX);
            let mask = (1 << bits) - 1;
            // The nearest rows come first, in case the fetch ends early.
            let others = (1..=mask).map(|distance| (number ^ distance).to_be_bytes());
            let unknown = others.filter(|other| !self.rows.contains_key(&other[..]));
            rows.extend(unknown.map(|other| Bytes::copy_from_slice(&other)));
        }
        rows
    }
}
