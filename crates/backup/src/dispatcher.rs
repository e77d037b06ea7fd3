//! Assigns the partitions of one phase to nodes, and reassigns them after failures.
//!
//! The job's leader owns one [`Dispatcher`], a sans-I/O state machine. It sends each assigned task
//! to its node again and again, and passes the responses back. Each request renews the task's
//! lease. A node stops a task whose lease has lapsed, so the partition of a silent node can be
//! assigned again after that time without two nodes writing the same keys.
//!
//! During an upload, the dispatcher also asks its owner for the shared [`Cuts`]. A new cut
//! reopens every partition whose share it changes.

pub(crate) mod message;
pub(crate) mod point;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ringwood_protocol::Time;
use ringwood_types::{NodeId, PartitionId};

use self::message::Report;
use crate::cuts::{Cuts, Pin, ShareId, ShareIds};
use crate::error::Error;
use crate::injected_bugs::{InjectedBug, is_injected};
use crate::progress::{Progress, Tally};

/// How long a node continues a task without a request from the leader.
pub const LEASE: Duration = Duration::from_secs(5);

/// The number of tasks per node. With two, one can read while the other waits for the store.
pub const TASKS_PER_NODE: usize = 2;
/// The pause before a failed partition is assigned again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long a node gets no task after a failure. It is longer than the pause of the partition, so
/// that another node tries next.
const NODE_PAUSE: Duration = Duration::from_secs(3);
/// A phase fails if it makes no progress for this long. By then the cluster has declared a dead node
/// permanently failed, with the default settings.
pub const STALL_LIMIT: Duration = Duration::from_secs(15 * 60);
/// An upload fails once it has lost this many cuts of one namespace under one leader.
const LOST_CUTS_MAX: u32 = 32;

/// The assignment of partitions in one phase of a job.
#[derive(Debug)]
pub struct Dispatcher {
    progress: Progress,
    /// The unassigned partitions, each with the time from which it may be assigned.
    waiting: BTreeMap<PartitionId, Time>,
    /// The assigned partitions, each with its node and the bytes that the node has reported.
    assigned: BTreeMap<PartitionId, (NodeId, u64)>,
    /// The most bytes that any attempt has reported for each unfinished partition.
    furthest: BTreeMap<PartitionId, u64>,
    /// The unfinished partitions of which an attempt has failed.
    failed: BTreeSet<PartitionId>,
    paused_nodes: BTreeMap<NodeId, Time>,
    /// The time and the finished bytes at which this dispatcher began.
    began: (Time, u64),
    last_progress: Time,
    failure: Option<String>,
    shares: ShareIds,
    /// The namespaces that need a cut. No partition is assigned meanwhile.
    uncut: BTreeSet<u32>,
    /// The number of cuts that each namespace has lost.
    lost_cuts: BTreeMap<u32, u32>,
    /// The assigned partitions whose shares have changed since their tasks began.
    outdated: BTreeSet<PartitionId>,
    /// The work of each partition that has finished under this dispatcher.
    tallies: BTreeMap<PartitionId, Tally>,
}

impl Dispatcher {
    /// Continues a phase from `progress`. After a change of leader, the caller must first wait for
    /// the previous leader's leases to lapse if the phase writes to the cluster.
    #[must_use]
    pub fn new(progress: Progress, now: Time) -> Self {
        Self {
            waiting: progress.unfinished().map(|one| (one, now)).collect(),
            assigned: BTreeMap::new(),
            furthest: BTreeMap::new(),
            failed: BTreeSet::new(),
            paused_nodes: BTreeMap::new(),
            began: (now, progress.tally.bytes),
            last_progress: now,
            failure: None,
            shares: progress.cuts.share_ids(progress.partitions),
            uncut: BTreeSet::new(),
            lost_cuts: BTreeMap::new(),
            outdated: BTreeSet::new(),
            tallies: BTreeMap::new(),
            progress,
        }
    }

    /// Has the tasks of an upload share one cut of each of these namespaces. This has no effect once a
    /// partition is finished, because that work would be repeated.
    pub fn share_cuts(&mut self, mut namespaces: Vec<u32>) {
        if self.progress.partitions_done() == 0 {
            namespaces.retain(|id| !self.progress.cuts.0.contains_key(id));
            self.uncut.extend(namespaces);
        }
    }

    /// Returns a namespace of which the caller must take a cut, for [`on_cut`](Self::on_cut).
    #[must_use]
    pub fn wanted_cut(&self) -> Option<u32> {
        self.uncut.first().copied()
    }

    /// Handles an attempt to take a cut. Workers read the cuts from the ledger, so the caller should
    /// store the progress next.
    pub fn on_cut(&mut self, now: Time, namespace: u32, result: Result<Vec<Pin>, Error>) {
        match result {
            Ok(pins) => self.replace_cut(now, namespace, pins),
            Err(error) if error.is_transient() => self.progress.problem = Some(error.to_string()),
            Err(error) => self.failure = Some(error.to_string()),
        }
    }

    fn replace_cut(&mut self, now: Time, namespace: u32, pins: Vec<Pin>) {
        self.uncut.remove(&namespace);
        self.progress.cuts.0.insert(namespace, pins);
        self.progress.problem.take_if(|_| self.failed.is_empty());
        let shares = self.progress.cuts.share_ids(self.progress.partitions);
        // INVARIANT backup-4
        for partition in shares.differences(&self.shares) {
            self.furthest.remove(&partition);
            if self.assigned.contains_key(&partition) {
                self.outdated.insert(partition);
            } else if self.progress.is_finished(partition) {
                let tally = self.tallies.remove(&partition).unwrap_or_default();
                self.progress.reopen(partition, tally);
                self.waiting.insert(partition, now);
            }
        }
        self.shares = shares;
    }

    /// Returns the cuts that the caller must keep alive, or `None` if no partition needs one any more.
    #[must_use]
    pub fn cuts_in_use(&self) -> Option<&Cuts> {
        let is_needed = (self.shares.partitions()).any(|one| !self.progress.is_finished(one));
        is_needed.then_some(&self.progress.cuts)
    }

    /// Returns the share that the task of a partition must read.
    #[must_use]
    pub fn share(&self, partition: PartitionId) -> ShareId {
        self.shares.of(partition)
    }

    /// Assigns a partition to `node` if it has capacity. A partition for which `is_local` holds is
    /// preferred.
    pub fn assign(
        &mut self,
        now: Time,
        node: NodeId,
        is_local: impl Fn(PartitionId) -> bool,
    ) -> Option<PartitionId> {
        let tasks = self.assigned.values().filter(|(one, _)| *one == node);
        let is_paused = self.paused_nodes.get(&node).is_some_and(|&end| now < end);
        if is_paused || tasks.count() >= TASKS_PER_NODE || !self.uncut.is_empty() {
            return None;
        }
        let ready = self.waiting.iter().filter(|&(_, &from)| from <= now);
        // Shared cuts go first, so that their snapshots are released early. Then the longest wait goes
        // first, so that failing partitions do not starve the others.
        let (&partition, _) = ready
            .min_by_key(|&(&one, &from)| (self.share(one).is_empty(), from, !is_local(one)))?;
        debug_assert!(
            !self.assigned.contains_key(&partition) && !self.progress.is_finished(partition),
            "a waiting partition is neither assigned nor finished"
        );
        self.waiting.remove(&partition);
        self.outdated.remove(&partition);
        self.assigned.insert(partition, (node, 0));
        Some(partition)
    }

    /// Handles the response for an assigned partition. Returns whether the task continues, in which
    /// case the caller sends it again.
    pub fn on_report(&mut self, now: Time, partition: PartitionId, report: Report) -> bool {
        let Some((_, reported)) = self.assigned.get_mut(&partition) else {
            return false;
        };
        match report {
            _ if self.outdated.contains(&partition)
                && !is_injected(InjectedBug::OutdatedTaskCounts) =>
            {
                self.requeue(now, partition)
            }
            Report::Running { bytes } => {
                *reported = bytes;
                // An attempt that repeats the work of a failed one is no progress.
                let furthest = self.furthest.entry(partition).or_default();
                if bytes > *furthest {
                    (*furthest, self.last_progress) = (bytes, now);
                }
                return true;
            }
            Report::Done { tally } => {
                self.assigned.remove(&partition);
                self.furthest.remove(&partition);
                self.progress.finish(partition, tally);
                self.tallies.insert(partition, tally);
                self.last_progress = now;
                self.failed.remove(&partition);
                self.progress.problem.take_if(|_| self.failed.is_empty());
            }
            Report::Failed {
                cause,
                is_transient: true,
            } => self.retry(now, partition, RETRY_PAUSE, cause),
            Report::Failed { cause, .. } => self.failure = Some(cause),
            Report::CutLost { namespace, cause } => {
                self.requeue(now, partition);
                self.on_cut_lost(namespace, cause);
            }
            Report::Restored { tally, expired } => {
                let tally = Tally { expired, ..tally };
                return self.on_report(now, partition, Report::Done { tally });
            }
            Report::Packed { .. } | Report::Points { .. } => {
                let cause = "the node sent a response of the wrong type".to_owned();
                self.retry(now, partition, RETRY_PAUSE, cause);
            }
        }
        false
    }

    fn on_cut_lost(&mut self, namespace: u32, cause: String) {
        let lost = self.lost_cuts.entry(namespace).or_default();
        *lost += u32::from(self.uncut.insert(namespace));
        if *lost >= LOST_CUTS_MAX {
            self.failure = Some(format!("gave up after {lost} snapshots: {cause}"));
        }
        self.progress.problem = Some(cause);
    }

    /// Takes back a partition whose node is not at fault.
    fn requeue(&mut self, now: Time, partition: PartitionId) {
        self.assigned.remove(&partition);
        self.waiting.insert(partition, now);
    }

    /// Handles a request that got no response. The node may still be working on the partition.
    pub fn on_silence(&mut self, now: Time, partition: PartitionId, cause: String) {
        // The second half is for the writes that are in flight when the lease lapses.
        self.retry(now, partition, 2 * LEASE, cause);
    }

    fn retry(&mut self, now: Time, partition: PartitionId, pause: Duration, cause: String) {
        if let Some((node, _)) = self.assigned.remove(&partition) {
            self.waiting.insert(partition, now.after(pause));
            self.paused_nodes.insert(node, now.after(NODE_PAUSE));
            self.failed.insert(partition);
            self.progress.problem = Some(cause);
        }
    }

    /// Returns the result of the phase, or `None` while it runs.
    #[must_use]
    pub fn outcome(&self, now: Time) -> Option<Result<(), String>> {
        if let Some(failure) = &self.failure {
            return Some(Err(failure.clone()));
        }
        if self.waiting.is_empty() && self.assigned.is_empty() {
            debug_assert!(
                self.progress.unfinished().next().is_none(),
                "backup-2: a phase succeeds only when every partition is finished"
            );
            return Some(Ok(()));
        }
        (now.since(self.last_progress) > STALL_LIMIT).then(|| {
            let minutes = STALL_LIMIT.as_secs() / 60;
            let cause = self.progress.problem.as_deref();
            let cause = cause.unwrap_or("no node completed its work");
            Err(format!("no progress for {minutes} minutes: {cause}"))
        })
    }

    /// Returns the progress to store in the ledger.
    #[must_use]
    pub fn progress(&self, now: Time) -> Progress {
        let mut progress = self.progress.clone();
        progress.bytes_in_flight = self.assigned.values().map(|(_, bytes)| bytes).sum();
        let (began_at, bytes_before) = self.began;
        let bytes = progress.tally.bytes - bytes_before + progress.bytes_in_flight;
        let rate = u128::from(bytes) * 1000 / now.since(began_at).as_millis().max(1);
        progress.bytes_per_second = u64::try_from(rate).unwrap_or(u64::MAX);
        progress
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId::new(1);
    const B: NodeId = NodeId::new(2);

    fn at(seconds: u64) -> Time {
        Time::ZERO.after(Duration::from_secs(seconds))
    }

    fn done(bytes: u64) -> Report {
        let tally = Tally {
            bytes,
            ..Tally::default()
        };
        Report::Done { tally }
    }

    #[test]
    fn nodes_get_their_own_partitions_first_and_a_new_leader_continues() {
        let mut first = Dispatcher::new(Progress::new(40), at(0));
        let local = first.assign(at(0), A, |one| one.get() == 35).unwrap();
        assert_eq!(local.get(), 35);
        assert_eq!(first.assign(at(0), A, |_| false).unwrap().get(), 0);
        assert_eq!(first.assign(at(0), A, |_| true), None, "the node is busy");
        first.on_report(at(2), local, done(100));
        let progress = first.progress(at(2));
        assert_eq!(progress.seconds_left(), Some(78));
        let mut uneven = progress.clone();
        uneven.bytes_in_flight = 1 << 40;
        assert_eq!(uneven.seconds_left(), None);

        let mut second = Dispatcher::new(progress, at(5));
        while let Some(partition) = second.assign(at(5), B, |_| true) {
            assert_ne!(partition, local);
            second.on_report(at(5), partition, done(100));
        }
        assert_eq!(second.outcome(at(5)), Some(Ok(())));
        assert_eq!(second.progress(at(6)).tally.bytes, 4000);
    }

    #[test]
    fn partition_of_a_silent_node_waits_for_the_lease() {
        let mut dispatcher = Dispatcher::new(Progress::new(1), at(0));
        let partition = dispatcher.assign(at(0), A, |_| true).unwrap();
        dispatcher.on_silence(at(1), partition, "timed out".into());
        assert_eq!(dispatcher.assign(at(1).after(LEASE), B, |_| true), None);
        assert_eq!(dispatcher.assign(at(11), B, |_| true), Some(partition));
    }

    #[test]
    fn failing_partition_waits_its_turn_and_stays_reported_until_it_succeeds() {
        let mut dispatcher = Dispatcher::new(Progress::new(2), at(0));
        let failing = dispatcher.assign(at(0), A, |_| true).unwrap();
        dispatcher.on_silence(at(0), failing, "timed out".into());
        for (is_failing, has_problem) in [(false, true), (true, false)] {
            let partition = dispatcher.assign(at(60), B, |one| one == failing).unwrap();
            assert_eq!(partition == failing, is_failing);
            dispatcher.on_report(at(60), partition, done(1));
            assert_eq!(dispatcher.progress(at(60)).problem.is_some(), has_problem);
        }
    }

    #[test]
    fn upload_that_keeps_losing_its_cut_fails() {
        let mut dispatcher = Dispatcher::new(Progress::new(1), at(0));
        dispatcher.share_cuts(vec![7]);
        while dispatcher.outcome(at(0)).is_none() {
            assert_eq!(dispatcher.assign(at(0), A, |_| true), None);
            let (namespace, cause) = (dispatcher.wanted_cut().unwrap(), "lost".to_owned());
            dispatcher.on_cut(at(0), namespace, Ok(Vec::new()));
            let partition = dispatcher.assign(at(0), A, |_| true).unwrap();
            dispatcher.on_report(at(0), partition, Report::CutLost { namespace, cause });
        }
        let failure = Err("gave up after 32 snapshots: lost".into());
        assert_eq!(dispatcher.outcome(at(0)), Some(failure));
    }

    #[test]
    fn attempts_that_keep_failing_end_the_phase_with_their_cause() {
        let mut dispatcher = Dispatcher::new(Progress::new(1), at(0));
        let mut seconds = (0..2000).step_by(10);
        let outcome = seconds.find_map(|second| {
            let partition = dispatcher.assign(at(second), A, |_| true).unwrap();
            dispatcher.on_report(at(second), partition, Report::Running { bytes: 9 });
            let failed = Report::Failed {
                cause: "503".into(),
                is_transient: true,
            };
            dispatcher.on_report(at(second), partition, failed);
            dispatcher.outcome(at(second))
        });
        assert_eq!(outcome, Some(Err("no progress for 15 minutes: 503".into())));
    }
}
