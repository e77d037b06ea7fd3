//! Encryption in a run: its keys, their rotation, and the check that no plain text remains.

use ringwood_env::SeededRandom;
use ringwood_lsm::{Encryption, EncryptionKey, EncryptionProblem, Error, Options};

use super::world::{Kept, World, violation};

/// Bytes that occur in most plain files: a keyspace's name, and the padding of a value.
const MARKERS: [&[u8; 7]; 2] = [b"space-1", b"......."];

/// The master keys of one run.
pub struct Keys {
    /// Separate from the run's generator, so that a plain run does not depend on this module.
    random: SeededRandom,
    /// The master key, which is last, and all earlier ones. Empty while the store is plain.
    masters: Vec<EncryptionKey>,
    /// The number of keys that the store is known not to need.
    replaced: usize,
    /// The probability that a plain store is encrypted after a restart.
    converts: f64,
    /// The probability that a step changes a key or waits for the rewrite.
    rotates: f64,
}

impl Keys {
    /// Draws whether the store is plain, encrypted from the start, or encrypted later.
    pub fn new(seed: u64) -> Self {
        let random = SeededRandom::new(!seed);
        let kind = random.below(4);
        Self {
            masters: Vec::from_iter((kind == 0).then(EncryptionKey::generate)),
            replaced: 0,
            converts: if kind == 1 { 0.6 } else { 0.0 },
            rotates: *random.pick(&[0.01, 0.05, 0.15]),
            random,
        }
    }

    /// Adds the keys that the store may need.
    pub fn for_store(&self, options: Options) -> Options {
        self.attach(options, self.replaced)
    }

    /// Adds all keys, because a checkpoint keeps the master key of its time.
    pub fn for_checkpoint(&self, options: Options) -> Options {
        self.attach(options, 0)
    }

    fn attach(&self, options: Options, first: usize) -> Options {
        let Some((master, previous)) = self.masters[first..].split_last() else {
            return options;
        };
        let encryption = Encryption::new(master.clone()).encrypt_existing(self.converts > 0.0);
        let previous = previous.iter().cloned();
        options.encrypted(previous.fold(encryption, Encryption::previous_key))
    }

    /// Sometimes adds a key, with which the next open encrypts the store or rotates its master key.
    pub fn on_restart(&mut self) {
        let chance = match self.masters.is_empty() {
            true => self.converts,
            false => 0.1,
        };
        if self.random.chance(chance) {
            self.masters.push(EncryptionKey::generate());
        }
    }

    pub fn draws_rotation(&self) -> bool {
        !self.masters.is_empty() && self.random.chance(self.rotates)
    }

    /// Records that the last key is durably the master key.
    fn settle(&mut self) {
        self.replaced = self.masters.len().saturating_sub(1);
    }
}

impl World {
    /// Sometimes rotates a key or waits for the rewrite, in addition to the step that was drawn.
    pub fn key_step(&mut self) -> Kept {
        if !self.keys.draws_rotation() {
            return Ok(());
        }
        match self.keys.random.below(6) {
            0 => self.rotate_master_key(),
            1 => self.wait_for_rewrite(),
            _ => self.rotate_data_key(),
        }?;
        self.poll()
    }

    fn rotate_master_key(&mut self) -> Kept {
        self.say("rotate the master key");
        let key = EncryptionKey::generate();
        let rotated = self.db().rotate_master_key(&key);
        match &rotated {
            Ok(()) => {
                self.keys.masters.push(key);
                self.keys.settle();
            }
            Err(Error::OutcomeUnknown { .. }) => {
                self.coverage.note("key rotations of unknown outcome");
                self.keys.masters.push(key);
            }
            Err(_) => {}
        }
        self.allow("rotate the master key", rotated).map(drop)
    }

    fn rotate_data_key(&mut self) -> Kept {
        let is_rewriting = self.is_rewriting();
        self.say("rotate the data key");
        match self.db().rotate_data_key() {
            Err(Error::Encryption {
                problem: EncryptionProblem::RewriteInProgress,
                ..
            }) if is_rewriting => Ok(()),
            rotated => self.allow("rotate the data key", rotated).map(drop),
        }
    }

    fn wait_for_rewrite(&mut self) -> Kept {
        self.finish_held_jobs()?;
        // The rewrite waits for the tables that are still being written.
        self.ingestions.open.clear();
        self.say("wait for the rewrite");
        let waited = self.db().wait_for_rewrite();
        self.poll()?;
        if self.allow("wait for the rewrite", waited)?.is_none() {
            return Ok(());
        }
        if self.is_rewriting() {
            return violation("the rewrite is not complete");
        }
        self.coverage.note("rewrites completed");
        self.check_no_plain_text()
    }

    pub fn is_rewriting(&self) -> bool {
        let status = self.db().encryption_status();
        status.is_some_and(|status| status.rewrite.is_some())
    }

    /// Checks the keys of a store that has just been opened.
    pub fn check_keys(&mut self) -> Kept {
        let status = self.db().encryption_status();
        let expected = self.keys.masters.last().map(EncryptionKey::id);
        if status.as_ref().map(|status| status.master_key) != expected {
            return violation(format!("E8: {status:?}, expected master key {expected:?}"));
        }
        self.keys.settle();
        match status.map(|status| status.rewrite) {
            None => {}
            Some(None) => return self.check_no_plain_text(),
            Some(Some(rewrite)) => self.coverage.note(match rewrite.has_plain_files {
                true => "opened during a conversion",
                false => "opened during a rotation of the data key",
            }),
        }
        Ok(())
    }

    /// E8.
    fn check_no_plain_text(&self) -> Kept {
        let is_marker = |bytes: &[u8; 7]| MARKERS.contains(&bytes);
        for path in self.disk.paths() {
            let bytes = path
                .starts_with("store/")
                .then(|| self.disk.read_file(&path));
            if (bytes.flatten()).is_some_and(|bytes| bytes.array_windows().any(is_marker)) {
                return violation(format!("E8: {path} has plain text"));
            }
        }
        Ok(())
    }
}
