//! Ingestions in a run (E10). Each stays open over several steps, so that it meets all other operations.

use std::collections::BTreeMap;

use ringwood_env::SeededRandom;
use ringwood_lsm::{Error, Ingestion};

use super::draw;
use super::model::{Change, ChangeKind};
use super::world::{Kept, World};

/// The open ingestions of one run.
pub struct Ingestions {
    /// Separate from the run's generator, so that a run without ingestions does not depend on this module.
    random: SeededRandom,
    /// The probability that a step begins or ends an ingestion.
    chance: f64,
    pub open: Vec<(Ingestion, Vec<Change>)>,
}

impl Ingestions {
    pub fn new(seed: u64) -> Self {
        let random = SeededRandom::new(seed ^ (1 << 40));
        Self {
            chance: *random.pick(&[0.0, 0.0, 0.0, 0.04, 0.2]),
            random,
            open: Vec::new(),
        }
    }
}

impl World {
    /// Sometimes begins, commits or drops an ingestion, in addition to the step that was drawn.
    pub fn ingestion_step(&mut self) -> Kept {
        if !self.ingestions.random.chance(self.ingestions.chance) {
            return Ok(());
        }
        let at = self.random.index(3);
        if at >= self.ingestions.open.len() {
            return self.begin_ingestion();
        }
        let (ingestion, rows) = self.ingestions.open.swap_remove(at);
        if self.random.chance(0.1) || !self.spaces.values().any(|&id| id == rows[0].space) {
            self.say(format!("drop {ingestion:?}"));
            return Ok(());
        }
        self.commit_ingestion(ingestion, rows)
    }

    fn begin_ingestion(&mut self) -> Kept {
        let (name, space) = self.some_space();
        let mut rows = BTreeMap::new();
        for _ in 0..draw::skewed(&self.random, 40) {
            let deadline =
                (self.random.chance(0.15)).then(|| self.last_now - 500 + self.random.below(3000));
            rows.insert(
                self.data.key(&self.random),
                (self.data.value(&self.random), deadline),
            );
        }
        let filled = self.space(&name).ingest().and_then(|mut ingestion| {
            for (key, (value, deadline)) in &rows {
                match deadline {
                    Some(deadline) => ingestion.put_expiring(key, value, *deadline)?,
                    None => ingestion.put(key, value)?,
                }
            }
            Ok(ingestion)
        });
        let keys = Vec::from_iter(rows.keys().map(|key| key.escape_ascii().to_string()));
        self.say(format!("begin {filled:?}: {}", keys.join(" ")));
        self.poll()?;
        if let Some(ingestion) = self.unless_blocked(filled)? {
            let change = |(key, (value, deadline))| Change {
                space,
                key,
                kind: ChangeKind::Put { value, deadline },
            };
            self.ingestions
                .open
                .push((ingestion, rows.into_iter().map(change).collect()));
        }
        Ok(())
    }

    fn commit_ingestion(&mut self, ingestion: Ingestion, rows: Vec<Change>) -> Kept {
        if self.random.chance(0.3) {
            self.hold_a_job()?;
        }
        self.say(format!("commit {ingestion:?}"));
        let compacted = |world: &Self| world.db().statistics().compaction_read_bytes;
        let (seq, before) = (ingestion.seq().get(), compacted(self));
        let outcome = ingestion.commit();
        self.poll()?;
        self.history.note_ingestion(seq, rows, &outcome);
        self.coverage.note(match &outcome {
            Ok(()) if compacted(self) == before => "ingestions added as they are",
            Ok(()) => "ingestions merged",
            Err(Error::OutcomeUnknown { .. }) => "ingestions of unknown outcome",
            Err(_) => "ingestions refused",
        });
        self.unless_blocked(outcome)?;
        // Only a lookup depends on the order of the levels. A scan merges them all.
        (0..10).try_for_each(|_| self.get())
    }

    /// Like `allow`, but also accepts that the ingestion has waited in vain for a job that the run holds.
    fn unless_blocked<T>(&mut self, outcome: ringwood_lsm::Result<T>) -> Kept<Option<T>> {
        match outcome {
            Err(Error::Stalled) if !self.jobs.is_empty() => Ok(None),
            outcome => self.allow("ingest", outcome),
        }
    }
}
