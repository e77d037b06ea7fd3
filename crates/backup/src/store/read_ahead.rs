//! A cache that turns many small reads of a pack into a few large ones.
//!
//! A pack holds a small segment for each of many partitions, in roughly ascending order, and jobs work
//! through the partitions in that order.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use ringwood_env::encryption::Key;

use super::{Fetched, Store, StoreError, slice};

/// A block begins at a multiple of this size.
const BLOCK_STEP: u64 = 256 << 10;
/// The largest read that is cached. Blocks overlap by this size, so each such read fits in one.
const SMALL_READ: u64 = 128 << 10;
/// The number of blocks that are kept, which is at most 48 MiB.
const BLOCKS_MAX: usize = 128;

/// The latest blocks, each with its object and its offset.
#[derive(Default)]
pub(crate) struct Blocks(Mutex<VecDeque<(String, u64, Bytes)>>);

impl Blocks {
    fn lock(&self) -> MutexGuard<'_, VecDeque<(String, u64, Bytes)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn find(&self, name: &str, offset: u64) -> Option<Bytes> {
        let blocks = self.lock();
        let found = blocks.iter().rfind(|one| one.1 == offset && one.0 == name);
        found.map(|one| one.2.clone())
    }

    fn add(&self, name: &str, offset: u64, content: Bytes) {
        let mut blocks = self.lock();
        if blocks.len() == BLOCKS_MAX {
            blocks.pop_front();
        }
        blocks.push_back((name.to_owned(), offset, content));
    }
}

/// A store whose small ranged reads use `blocks`.
pub(crate) struct ReadAhead<'a, S> {
    pub(crate) store: &'a S,
    pub(crate) blocks: &'a Blocks,
}

impl<S: Store> Store for ReadAhead<'_, S> {
    async fn put(&self, name: &str, content: Bytes) -> Result<(), StoreError> {
        self.store.put(name, content).await
    }

    async fn get(&self, name: &str, len: Option<u64>) -> Result<Fetched, StoreError> {
        self.store.get(name, len).await
    }

    async fn get_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, StoreError> {
        if range.end.saturating_sub(range.start) > SMALL_READ {
            return self.store.get_range(name, range).await;
        }
        let start = range.start - range.start % BLOCK_STEP;
        // A block that ends before the range may come from a reply that was cut short.
        let covers = |block: &Bytes| start + block.len() as u64 >= range.end;
        let block = match self.blocks.find(name, start).filter(covers) {
            Some(block) => block,
            None => {
                let end = start.saturating_add(BLOCK_STEP + SMALL_READ);
                let block = self.store.get_range(name, start..end).await?;
                self.blocks.add(name, start, block.clone());
                block
            }
        };
        Ok(slice(&block, range.start - start..range.end - start))
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, StoreError> {
        self.store.list(folder).await
    }

    async fn delete(&self, name: &str) -> Result<(), StoreError> {
        self.store.delete(name).await
    }

    fn keys(&self) -> &[Key] {
        self.store.keys()
    }
}
