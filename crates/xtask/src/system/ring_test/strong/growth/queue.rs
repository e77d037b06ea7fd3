//! A Redis queue: a producer pushes numbered jobs, and a blocked consumer moves them to a second list.
//!
//! In the end the two lists must hold every confirmed job once and in order, and no refused job.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use fastrand::Rng;

use super::super::clients::Step;
use super::super::redis::Listeners;
use crate::system::ring_test::requests::Outcome;

const PAUSE: Duration = Duration::from_millis(40);

pub(super) struct Queue {
    listeners: Listeners,
    /// The outcome of the push of each job.
    pushes: Mutex<Vec<Outcome>>,
}

impl Queue {
    pub(super) fn new(listeners: Listeners) -> Self {
        Self {
            listeners,
            pushes: Mutex::default(),
        }
    }

    pub(super) fn producer(&self, mut draw: Rng) -> Step<'_> {
        Box::new(move || {
            let job = self.pushes().len().to_string();
            let (outcome, _) = self
                .listeners
                .send(&mut draw, &["RPUSH", "waiting", &job])?;
            self.pushes().push(outcome);
            thread::sleep(PAUSE);
            Ok(())
        })
    }

    pub(super) fn consumer(&self, mut draw: Rng) -> Step<'_> {
        let command = ["BLMOVE", "waiting", "done", "LEFT", "RIGHT", "1"];
        Box::new(move || self.listeners.send(&mut draw, &command).map(drop))
    }

    /// Checks both lists, and returns the number of jobs that the consumer has moved.
    pub(super) fn check(&self) -> Result<usize> {
        let read = |list| self.listeners.list(list);
        let (done, pushes) = (read("done")?, self.pushes());
        ensure!(!done.is_empty(), "no job was consumed");
        let mut jobs = [&done[..], &read("waiting")?].concat();
        ensure!(
            BTreeSet::from_iter(&jobs).len() == jobs.len(),
            "a job occurs twice: {jobs:?}"
        );
        jobs.retain(|&job| pushes[job] != Outcome::Unknown);
        let confirmed =
            Vec::from_iter((0..pushes.len()).filter(|&job| pushes[job] == Outcome::Applied));
        ensure!(
            jobs == confirmed,
            "the lists hold {jobs:?}, not {confirmed:?}"
        );
        Ok(done.len())
    }

    fn pushes(&self) -> MutexGuard<'_, Vec<Outcome>> {
        self.pushes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
