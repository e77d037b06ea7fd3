//! [`KeyIndexer`]: decides which namespaces have a key index, and lists their existing keys in it.
//!
//! Writes update an index from its creation on. The build adds the older keys in *runs*: each merges the
//! partitions of a snapshot, and writes the keys straight to tables. Those rows rank below every write, so
//! the build needs no lock. A restart loses only the current run.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ringwood_lsm::Backfill;
use ringwood_protocol::topology::Feature;
use ringwood_types::{NamespaceId, PartitionId};

use super::{Node, NodeInner};
use crate::error::NodeError;
use crate::identity::NodeFormat;
use crate::scan::{Bounds, Budget, Merge, Next, Projection, Range};
use crate::storage::key_index::{KeyIndex, KeyIndexMode, Progress};

/// An index is built, or built again, once scans have wasted this many seeks or lookups.
const WASTE_MIN: u64 = 16_384;
/// That threshold grows by one for this many bytes of the namespace, because the build reads them all.
const BYTES_PER_WASTE: u64 = 64 << 10;
/// The seeks of namespaces without an index are forgotten at this interval.
const DEMAND_PERIOD: Duration = Duration::from_hours(24);
/// The bounds of the pause after a failure. It doubles each time, because a failed run is repeated.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(10);
const RETRY_PAUSE_MAX: Duration = Duration::from_hours(1);
/// The number of keys that a run buffers for all partitions together.
const BUFFERED_KEYS: usize = 32_768;

/// Manages the key indexes of one node. Its owner calls [`review`](Self::review) about once a second, and
/// [`build`](Self::build) as background work. Both wait for the disk. A node has at most one indexer.
pub struct KeyIndexer {
    node: Node,
    /// The number of keys that one call of `build` handles. Default: 4,096.
    pub step_keys: usize,
    /// The number of such steps in a run. Default: 256.
    pub run_steps: usize,
    current: Option<Build>,
    /// The namespace of the latest build. The next one follows it, so a failing build delays no other.
    latest: Option<NamespaceId>,
    next_pause: Duration,
    /// Monotonic times.
    paused_until: Duration,
    demand_since: Duration,
}

struct Build {
    index: Arc<KeyIndex>,
    /// The partitions that may still have a write or a load which does not update the index.
    pending_partitions: Vec<PartitionId>,
    run: Option<Run>,
}

struct Run {
    rows: Backfill,
    keys: Merge,
    steps: usize,
}

impl KeyIndexer {
    /// Creates an indexer, which continues the builds that a restart has interrupted.
    #[must_use]
    pub fn new(node: &Node) -> Self {
        Self {
            node: node.clone(),
            step_keys: 4096,
            run_steps: 256,
            current: None,
            latest: None,
            next_pause: RETRY_PAUSE_MIN,
            paused_until: Duration::ZERO,
            demand_since: node.shared.clock.monotonic(),
        }
    }

    /// Returns whether a review may be needed. Never blocks.
    #[must_use]
    pub fn has_work(&self) -> bool {
        let indexes = &self.node.shared.store.key_indexes;
        indexes.mode == KeyIndexMode::Always
            || self.current.is_some()
            || !indexes.all().is_empty()
            || !indexes.demand().is_empty()
    }

    /// Removes the indexes that are not useful any more, and creates those that are needed. Returns whether
    /// one must be built.
    pub fn review(&mut self) -> bool {
        // Removals free space, so they continue during a pause.
        let removed = self.remove_useless();
        self.unless_paused(|this| {
            removed?;
            this.create_needed()?;
            Ok(this.choose_build())
        })
    }

    /// Adds some keys to an index. Returns whether another call would make progress.
    pub fn build(&mut self) -> bool {
        self.unless_paused(|this| {
            let Some(build) = &mut this.current else {
                return Ok(false);
            };
            Ok(
                build.step(&this.node.shared, this.step_keys, this.run_steps)?
                    && this.choose_build(),
            )
        })
    }

    fn unless_paused(&mut self, work: impl FnOnce(&mut Self) -> Result<bool, NodeError>) -> bool {
        let now = self.node.shared.clock.monotonic();
        now >= self.paused_until && work(self).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot build or remove a key index; scans work without it, and the node will retry");
            self.current = None;
            self.paused_until = now + self.next_pause;
            self.next_pause = RETRY_PAUSE_MAX.min(2 * self.next_pause);
            false
        })
    }

    fn remove_useless(&self) -> Result<(), NodeError> {
        let shared = &self.node.shared;
        let store = &shared.store;
        for index in store.key_indexes.all() {
            let state = index.state();
            let dropped = index.dropped_partitions.load(Relaxed);
            let has_dropped_more = dropped != state.dropped_partitions;
            if index.is_being_removed()
                || store.key_indexes.mode == KeyIndexMode::Never
                || shared.catalog.find_id(index.namespace).is_err()
                || has_dropped_more && dropped > self.held_partitions()
                || self.is_worth_a_build(index.namespace, index.stale_rows.load(Relaxed))
            {
                store.key_indexes.remove(&index)?;
                tracing::info!(namespace_id = %index.namespace, "removed a key index");
            } else if has_dropped_more && !store.db().is_disk_full() {
                store.key_indexes.save(&index, state.progress)?;
            }
        }
        Ok(())
    }

    fn create_needed(&mut self) -> Result<(), NodeError> {
        let shared = &self.node.shared;
        let indexes = &shared.store.key_indexes;
        let now = shared.clock.monotonic();
        if now >= self.demand_since + DEMAND_PERIOD {
            self.demand_since = now;
            indexes.demand().clear();
        }
        if !shared.supports(Feature::KeyIndex) || shared.store.db().is_disk_full() {
            return Ok(());
        }
        for namespace in shared.catalog.visible() {
            let id = namespace.id();
            let seeks = indexes.demand().get(&id).copied().unwrap_or(0);
            let is_needed = || match indexes.mode {
                KeyIndexMode::Auto => self.is_worth_a_build(id, seeks),
                KeyIndexMode::Always => !namespace.policy().is_strong(),
                KeyIndexMode::Never => false,
            };
            if indexes.get(id).is_none() && is_needed() {
                self.node.raise_format(NodeFormat::of(Feature::KeyIndex))?;
                indexes.create(id)?;
                indexes.demand().remove(&id);
                tracing::info!(
                    namespace = namespace.name(),
                    namespace_id = %id,
                    "building a key index for scans; releases before 0.18.0 cannot open this data directory"
                );
            }
        }
        Ok(())
    }

    fn is_worth_a_build(&self, namespace: NamespaceId, wasted: u64) -> bool {
        let cost = || self.node.shared.store.tables_len(namespace);
        wasted >= WASTE_MIN && cost().is_ok_and(|len| wasted - WASTE_MIN >= len / BYTES_PER_WASTE)
    }

    fn held_partitions(&self) -> u64 {
        let store = &self.node.shared.store;
        let is_held =
            |&partition: &PartitionId| store.replica_state(partition).incarnation.is_some();
        store.ring().partitions().iter().filter(is_held).count() as u64
    }

    /// Replaces a build that has ended with the next one. Returns whether there is a build.
    fn choose_build(&mut self) -> bool {
        let is_unfinished = |index: &Arc<KeyIndex>| !index.is_ready() && !index.is_being_removed();
        if self
            .current
            .take_if(|build| !is_unfinished(&build.index))
            .is_some()
        {
            self.next_pause = RETRY_PAUSE_MIN;
        }
        let store = &self.node.shared.store;
        if self.current.is_none() {
            let unfinished = store.key_indexes.all().into_iter().filter(is_unfinished);
            let next = unfinished.min_by_key(|index| Some(index.namespace) <= self.latest);
            self.latest = next.as_ref().map(|index| index.namespace);
            self.current = next.map(|index| Build {
                index,
                pending_partitions: store.ring().partitions().iter().collect(),
                run: None,
            });
        }
        self.current.is_some()
    }
}

impl Build {
    /// Returns `false` if the build must wait for a table load.
    fn step(
        &mut self,
        shared: &NodeInner,
        step_keys: usize,
        run_steps: usize,
    ) -> Result<bool, NodeError> {
        let store = &shared.store;
        // INVARIANT key-index-1: a key is in the snapshot of its run, or its write has listed it.
        self.pending_partitions
            .retain(|&partition| !store.updates_key_indexes(partition));
        if !self.pending_partitions.is_empty() {
            return Ok(false);
        }
        let mut run = match self.run.take() {
            Some(run) => run,
            None => self.start_run(shared)?,
        };
        let progress = run.add_keys(shared, step_keys)?;
        if progress == Progress::Complete || run.steps >= run_steps {
            run.rows.commit()?;
            store.key_indexes.save(&self.index, progress)?;
            if self.index.is_ready() {
                tracing::info!(namespace_id = %self.index.namespace, "the key index is ready");
            }
        } else {
            self.run = Some(run);
        }
        Ok(true)
    }

    fn start_run(&self, shared: &NodeInner) -> Result<Run, NodeError> {
        let store = &shared.store;
        let namespace = shared.catalog.find_id(self.index.namespace)?;
        let progress = self.index.state().progress;
        // This waits for the queued writes that did not update the index.
        store.key_indexes.save(&self.index, progress.clone())?;
        // ORDER: the backfill precedes the snapshot, so it respects every delete that the snapshot lacks.
        let rows = self.index.backfill()?;
        let range = Range {
            namespace: namespace.id(),
            routing: namespace.policy().routing,
            partitions: store.ring().partitions().iter().collect(),
            bounds: Bounds::new(&[], None, false),
            shown: Projection::StoredKeys,
            page_entries: BUFFERED_KEYS,
            page_skips: BUFFERED_KEYS,
        };
        let last = match &progress {
            Progress::UpTo(key) => Some(&key[..]),
            Progress::Empty | Progress::Complete => None,
        };
        let keys = Merge::start(store, range, last, store.db().now())?;
        Ok(Run {
            rows,
            keys,
            steps: 0,
        })
    }
}

impl Run {
    /// Stages up to `count` keys, and returns the progress that a commit would make.
    fn add_keys(&mut self, shared: &NodeInner, count: usize) -> Result<Progress, NodeError> {
        let store = &shared.store;
        let now = store.db().now();
        let mut budget = Budget::new(count, None);
        let mut found = Vec::with_capacity(count);
        let progress = loop {
            match self.keys.next(store, &mut budget, now)? {
                Next::Found(stored) => found.push(stored),
                Next::Stopped(key) => break Progress::UpTo(key.to_vec()),
                Next::End => break Progress::Complete,
            }
            if let Some(last) = found.last().filter(|_| found.len() >= count) {
                break Progress::UpTo(last.key.to_vec());
            }
        };
        let rows = found.iter().map(|one| {
            (
                &one.key[..],
                &[][..],
                store.key_indexes.row_deadline(one.partition, one.deadline),
            )
        });
        self.rows.add(&Vec::from_iter(rows))?;
        self.steps += 1;
        Ok(progress)
    }
}

impl fmt::Debug for KeyIndexer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyIndexer")
            .field("latest", &self.latest)
            .finish_non_exhaustive()
    }
}
