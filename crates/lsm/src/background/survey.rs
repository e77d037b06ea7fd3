//! Schedules and runs garbage surveys. [`compaction::survey`](crate::compaction::survey) explains
//! the method and holds the rules.
//!
//! A survey only reads. If it finds enough dead data, it seals the memtable and leaves its result
//! to the compaction picker. Ordinary flushes and compactions make all changes on disk.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ringwood_env::Clock;

use crate::compaction::survey::{Probe, Survey, probe_positions};
use crate::cursor::{BlockRead, ReadTier};
use crate::error::{Error, Result};
use crate::key::SeqNo;
use crate::manifest::Version;
use crate::sstable::{SampledEntry, filter_hash};
use crate::store::Store;
use crate::store::jobs::{ClaimKind, Job, JobState, Work};
use crate::store::keyspaces::OpenKeyspace;
use crate::store::view::View;

/// The interval at which the scheduler looks for keyspaces to survey.
const INTERVAL: Duration = Duration::from_secs(15);
/// A slow survey is followed by a pause of this multiple of its duration.
const PAUSE_FACTOR: u32 = 20;
/// A keyspace whose tables are smaller than a memtable divided by this is not surveyed.
const MEMTABLE_PARTS: u64 = 256;

impl Store {
    /// Claims a survey of the keyspaces that are due, at most once per interval.
    pub(super) fn survey_job(&self, job_state: &mut JobState, now: Duration) -> Option<Job> {
        if job_state.surveying || now < job_state.next_survey {
            return None;
        }
        job_state.next_survey = now + INTERVAL;
        let len_min = self.options.memtable_len() as u64 / MEMTABLE_PARTS;
        let is_due = |keyspace: &&Arc<OpenKeyspace>| {
            let view = keyspace.view();
            let running = job_state.compacting.entry(keyspace.id).or_default();
            let times = (self.survey_point(&view), self.clock.wall());
            running.surveys.is_due(&view.version, times)
                && view.version.weight() > len_min
                && view.sealed.is_empty()
                && running.plans().next().is_none()
        };
        let keyspaces = self.contents.keyspaces.all();
        let due: Vec<_> = keyspaces.values().filter(is_due).cloned().collect();
        if due.is_empty() {
            return None;
        }
        job_state.surveying = true;
        Some(self.jobs.job(Work::Survey(due), ClaimKind::Surveying))
    }

    /// Surveys the keyspaces, and starts a sweep in those that hold much dead data.
    pub(super) fn survey(&self, keyspaces: &[Arc<OpenKeyspace>]) -> Result<()> {
        let begin = self.clock.monotonic();
        for keyspace in keyspaces {
            let Some(survey) = self.survey_keyspace(keyspace) else {
                continue;
            };
            // ORDER: seal first, so that the sweep waits for the flush.
            if survey.has_targets() {
                tracing::debug!(keyspace = keyspace.name, "sweeping dead data");
                let leader = self.commit.become_leader().ok_or(Error::Closed)?;
                self.check_writable()?;
                self.seal_to_free_space(keyspace, &leader);
            }
            let mut job_state = self.jobs.lock();
            let running = job_state.compacting.entry(keyspace.id).or_default();
            running.surveys.last = Some(survey);
        }
        let end = self.clock.monotonic();
        let pause = end.saturating_sub(begin).saturating_mul(PAUSE_FACTOR);
        let mut job_state = self.jobs.lock();
        job_state.next_survey = job_state.next_survey.max(end.saturating_add(pause));
        Ok(())
    }

    /// Returns `None` if the tables change meanwhile, or the store closes.
    fn survey_keyspace(&self, keyspace: &OpenKeyspace) -> Option<Survey> {
        let version = keyspace.version();
        let known = (self.jobs.lock().compacting.get(&keyspace.id))
            .and_then(|running| running.surveys.sample_of(&version));
        let probes = known.or_else(|| self.draw_sample(keyspace, &version))?;
        let view = keyspace.view_owned();
        let (at, now) = (self.survey_point(&view), self.clock.wall());
        // An unreadable entry counts as live. Reads and compactions report the error.
        let is_dead = |probe: &Probe| {
            probe.is_obsolete(&keyspace.options, now)
                || self.is_hidden(&view, &probe.entry, at).unwrap_or(false)
        };
        Arc::ptr_eq(&view.version, &version)
            .then(|| Survey::new(&version, probes, (at, now), is_dead))
    }

    fn draw_sample(&self, keyspace: &OpenKeyspace, version: &Arc<Version>) -> Option<Arc<[Probe]>> {
        let mut probes = Vec::new();
        for (level, table, positions) in probe_positions(version) {
            // Give way to new compactions, which need the worker more urgently.
            let has_changed = !Arc::ptr_eq(&keyspace.view().version, version);
            if has_changed || self.jobs.stopping.load(Ordering::Acquire) {
                return None;
            }
            let reader = self.tables.reader(table, ReadTier::Disk);
            match reader.and_then(|reader| reader.sample(&positions)) {
                Ok(entries) => probes.extend(entries.into_iter().map(|entry| Probe {
                    table: table.number,
                    level,
                    entry,
                })),
                Err(error) => tracing::warn!(%error, "the survey skips an unreadable table"),
            }
        }
        Some(probes.into())
    }

    /// The newest change to the keyspace that every reader sees. Writes to other keyspaces do not
    /// affect it.
    fn survey_point(&self, view: &View) -> SeqNo {
        let in_memory = view.memtables().find_map(|one| one.table.last_seq());
        let in_tables = || view.version.tables().map(|(_, one)| one.last_seq).max();
        let newest = in_memory.or_else(in_tables).unwrap_or(SeqNo::ZERO);
        self.read_points().into_iter().fold(newest, SeqNo::min)
    }

    /// Whether a newer change or a range tombstone hides `entry` from a reader at `at`.
    fn is_hidden(&self, view: &View, entry: &SampledEntry, at: SeqNo) -> Result<bool> {
        let (user, seq) = (&entry.user[..], Some(entry.seq));
        for memtable in view.memtables().map(|one| &one.table) {
            if memtable.range_tombstones().newest_covering(user, at) > seq
                || memtable.get(user, at).map(|(newest, ..)| newest) > seq
            {
                return Ok(true);
            }
        }
        let read = BlockRead {
            fill_cache: false,
            ..BlockRead::default()
        };
        let tables = view.version.tables_for(user);
        for table in tables.filter(|table| table.last_seq > entry.seq) {
            let reader = self.tables.reader(table, ReadTier::Disk)?;
            let change = reader.get(user, filter_hash(user), at, read)?;
            if reader.range_tombstones().newest_covering(user, at) > seq
                || change.map(|(newest, ..)| newest) > seq
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
