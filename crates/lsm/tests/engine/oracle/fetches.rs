//! Gets that wait for their blocks while the run writes, flushes, compacts and deletes files.

use ringwood_env::{FileRead, SeededRandom};
use ringwood_lsm::{Error, Fetch, ReadOptions, ReadTier};

use super::world::{Kept, World};

/// The waiting gets. They have their own random source, so that they do not change the rest of the run.
pub struct Fetches {
    random: SeededRandom,
    waiting: Vec<Waiting>,
}

/// The gets of several keys, which share a fetch.
struct Waiting {
    name: String,
    keys: Vec<Vec<u8>>,
    fetch: Fetch,
    reads: Vec<FileRead>,
}

impl Fetches {
    pub fn new(seed: u64) -> Self {
        Self {
            random: SeededRandom::new(seed),
            waiting: Vec::new(),
        }
    }

    /// Starts some gets, or completes any one read. The last read of a round resumes its gets.
    pub fn step(&mut self, world: &mut World) -> Kept {
        let random = &self.random;
        self.waiting
            .retain(|one| world.spaces.contains_key(&one.name));
        let mut waiting = if random.index(16) < self.waiting.len() {
            let mut waiting = self.waiting.swap_remove(random.index(self.waiting.len()));
            let mut read = waiting.reads.swap_remove(random.index(waiting.reads.len()));
            if random.chance(0.95) {
                read.perform();
            }
            waiting.fetch.supply(vec![read]);
            waiting
        } else if let Some(name) = world.spaces.keys().nth(random.index(3)) {
            Waiting {
                name: name.clone(),
                keys: (0..3).map(|_| world.data.key(random)).collect(),
                fetch: Fetch::default(),
                reads: Vec::new(),
            }
        } else {
            return Ok(());
        };
        if waiting.reads.is_empty() {
            waiting.attempt(world)?;
        }
        if !waiting.reads.is_empty() {
            self.waiting.push(waiting);
        }
        Ok(())
    }
}

impl Waiting {
    fn attempt(&mut self, world: &mut World) -> Kept {
        let options = ReadOptions {
            tier: ReadTier::Memory,
            fill_cache: false,
            ..ReadOptions::default()
        };
        let is_resumed = self.fetch.memory_needed() > 0;
        for key in std::mem::take(&mut self.keys) {
            let found = self
                .fetch
                .attempt(|| world.space(&self.name).get_with(&key, &options));
            if matches!(found, Err(Error::WouldBlock)) {
                self.keys.push(key);
            } else {
                world.coverage.note_if(is_resumed, "resumed gets");
                world.check_get(&self.name, &key, None, found)?;
            }
        }
        self.reads = self.fetch.take_reads();
        Ok(())
    }
}
