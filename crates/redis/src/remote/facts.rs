//! [`Facts`]: the data that a node has fetched from the shards.

use std::collections::BTreeMap;

use bytes::Bytes;
use ringwood_strong::model::{Check, Error, KeyRange, Kind, Record, ShardId};
use ringwood_strong::program::Head;

use super::read::{Answer, Read};
use crate::working_memory::Share;

/// The number of fetches from a collection that get only the wanted row. They cover the path to one
/// element. Each later fetch asks for twice as many neighbouring rows as the one before.
const SINGLE_FETCHES: u32 = 4;
/// The base-2 logarithm of the maximum number of rows in one fetch.
const WINDOW_BITS_MAX: u32 = 12;
/// The maximum size of the fetched values and rows, in bytes.
const FACTS_LEN_MAX: usize = 64 << 20;
/// The memory of a fact apart from its key and its data, in bytes.
const FACT_OVERHEAD: usize = 192;
/// The keys in the first page of a shard. Each further page is four times as large.
const FIRST_PAGE_KEYS: u32 = 1024;

/// The answers to reads.
#[derive(Debug, Default)]
pub struct Facts {
    answers: BTreeMap<Read, Answer>,
    checks: Vec<(Bytes, Check)>,
    /// The number of times that rows of each collection were fetched.
    fetches: BTreeMap<Bytes, u32>,
    len: usize,
    pub(crate) memory: Share,
}

/// Consecutive keys of one shard, and the first key after them.
pub(super) type Page<'a> = (&'a [(Bytes, Kind)], Option<&'a Bytes>);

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
    pub fn has(&self, key: &Bytes) -> bool {
        self.answers.contains_key(&Read::Head { key: key.clone() })
    }

    /// Returns the size of the facts in bytes.
    #[must_use]
    pub const fn size(&self) -> usize {
        self.len
    }

    /// Returns the checks that all [added heads](Self::add_head) are unchanged. Any write of a row changes
    /// the revision of its head.
    pub fn checks(&self) -> impl Iterator<Item = (Bytes, Check)> {
        self.checks.iter().cloned()
    }

    /// Adds the head of a key.
    ///
    /// # Errors
    /// If the facts become too large.
    pub fn add_head(&mut self, key: Bytes, record: Option<Record>) -> Result<(), Error> {
        let check = match &record {
            Some(record) => Check::revision(record.revision),
            None => Check::Exists { exists: false },
        };
        self.checks.push((key.clone(), check));
        let head = record.map(Head::from);
        self.insert(Read::Head { key }, Answer::Head { head });
        self.check_len()
    }

    /// Adds the result of one fetch of rows.
    ///
    /// # Errors
    /// If the facts become too large.
    pub fn add_rows(
        &mut self,
        key: &Bytes,
        rows: impl Iterator<Item = (Bytes, Option<Bytes>)>,
    ) -> Result<(), Error> {
        self.count_fetch(key);
        for (row, value) in rows {
            self.insert(
                Read::Row {
                    key: key.clone(),
                    row,
                },
                Answer::Row { value },
            );
        }
        self.check_len()
    }

    pub(crate) fn get(&self, read: &Read) -> Option<&Answer> {
        self.answers.get(read)
    }

    /// Adds or replaces a fact. Call [`check_len`](Self::check_len) afterwards.
    pub(crate) fn insert(&mut self, mut read: Read, answer: Answer) {
        self.len += answer.size();
        if let Some(known) = self.answers.get_mut(&read) {
            self.len -= std::mem::replace(known, answer).size();
            return;
        }
        self.len += FACT_OVERHEAD;
        if let Read::Head { key } | Read::Row { key, .. } = &mut read {
            // The key may be a slice of a connection's input buffer, and would keep all of it.
            *key = Bytes::copy_from_slice(key);
            self.len += key.len();
        }
        self.answers.insert(read, answer);
    }

    /// Returns the read for the keys of `shard` at the start of `range`, with its page if that is known.
    pub(super) fn page(&self, shard: ShardId, range: &KeyRange) -> (Read, Option<Page<'_>>) {
        let read = |start: &Bytes, limit| Read::Keys {
            shard,
            end: range.end.clone(),
            start: start.clone(),
            limit,
        };
        let earlier = self
            .answers
            .range(read(&Bytes::new(), 0)..=read(&range.start, u32::MAX));
        match earlier.clone().next_back() {
            Some((known, Answer::Keys { keys, next }))
                if next.as_ref().is_none_or(|next| range.start < *next) =>
            {
                let at = keys.partition_point(|(key, _)| *key < range.start);
                (known.clone(), Some((&keys[at..], next.as_ref())))
            }
            _ => (
                read(
                    &range.start,
                    FIRST_PAGE_KEYS << (2 * earlier.take(4).count()),
                ),
                None,
            ),
        }
    }

    /// Widens the next [window](Self::window) of the collection `key`.
    pub(crate) fn count_fetch(&mut self, key: &Bytes) {
        *self.fetches.entry(key.clone()).or_default() += 1;
    }

    /// Ends a request whose facts stay as guesses for later ones, unless they exceed `len_max` bytes.
    pub(crate) fn retire(&mut self, len_max: usize) {
        (self.fetches, self.memory) = Default::default();
        if self.len > len_max {
            *self = Self::default();
        }
    }

    pub(crate) fn check_len(&self) -> Result<(), Error> {
        match self.len > FACTS_LEN_MAX {
            true => Err(Error::invalid(format!(
                "the command would copy more than {} MiB between shards; keep its keys in one shard",
                FACTS_LEN_MAX >> 20
            ))),
            false => self.memory.cover(self.len),
        }
    }

    /// Returns `row`, followed by the unknown rows with neighbouring numbers.
    pub(crate) fn window(&self, key: &Bytes, row: &[u8]) -> Vec<Bytes> {
        let mut rows = vec![Bytes::copy_from_slice(row)];
        if let Ok(number) = row.try_into().map(u64::from_be_bytes) {
            let fetches = self.fetches.get(key).unwrap_or(&0);
            let bits = (fetches.saturating_sub(SINGLE_FETCHES)).min(WINDOW_BITS_MAX);
            let mask = (1 << bits) - 1;
            // The nearest rows come first, in case the fetch ends early.
            let others = (1..=mask).map(|distance| (number ^ distance).to_be_bytes());
            let is_unknown = |row: &Bytes| {
                self.get(&Read::Row {
                    key: key.clone(),
                    row: row.clone(),
                })
                .is_none()
            };
            rows.extend(
                others
                    .map(|other| Bytes::copy_from_slice(&other))
                    .filter(is_unknown),
            );
        }
        rows
    }
}
