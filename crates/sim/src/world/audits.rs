//! Checks of scrubbing (the Merkle tree comparison of replicas).
//!
//! As long as no record is silently lost, a scrub must find no difference, whatever other faults
//! occur. At the end of a run the simulator silently damages records, and scrubbing must restore
//! them.

use std::collections::BTreeMap;
use std::ops::Bound::Unbounded;

use ringwood_lsm::{Batch, Durability, ReadOptions};
use ringwood_node::{ClusterInput as Input, Node, ScrubOutcome};
use ringwood_types::PartitionId;

use super::held::partition_of;
use super::{World, says};
use crate::member::Member;
use crate::mix::Aim;
use crate::queue::{Moment, SECOND};

/// The time allowed for all nodes to repair and scrub all partitions.
const AUDITED_WITHIN: Moment = 5 * SECOND;

/// The records of an engine, by stored key.
type Content = BTreeMap<Vec<u8>, Vec<u8>>;

impl World {
    /// Requests a repair and scrub of all partitions on one node, as `ringwood cluster repair`
    /// does.
    pub(super) fn ask_for_audit(&mut self, at: usize) {
        let view = self.members[at].serving().and_then(Node::view);
        for partition in view.iter().flat_map(|view| view.ring().partitions().iter()) {
            let is_gap = true;
            self.tell_cluster(at, Input::HintsReceived { partition, is_gap });
        }
    }

    pub(super) fn check_audited(&mut self, at: usize, found: &ScrubOutcome) {
        self.report.audited += 1;
        // A value that expired under a wrong clock becomes live again after the clock is reset, on
        // the replicas that still store it.
        let revives = self.mix.has_ttls() && self.members.iter().any(|one| one.was_far_ahead);
        if found.disputed > 0 || found.restored > 0 && self.report.spoiled == 0 && !revives {
            let what = format!("n{at} does not hold what it has seen: {found:?}");
            self.broken.get_or_insert((12, what));
        }
    }

    /// Invariant 22: for each key with three equal copies, deletes or corrupts one copy and checks
    /// that scrubbing restores it.
    pub(super) fn check_audits(&mut self) -> Result<(), (u8, String)> {
        let leftover = match self.mix.aim {
            Some(Aim::LeftoverCleanedUp) => add_leftover(&self.members, &self.contents()),
            _ => None,
        };
        let right = self.contents();
        for (key, record) in right.iter().flatten().collect::<BTreeMap<_, _>>() {
            let holds = |at: &usize| right[*at].get(key) == Some(record);
            let holders: Vec<usize> = (0..right.len()).filter(holds).collect();
            if holders.len() >= 3 {
                self.spoil(*self.random.pick(&holders), key, record.clone());
            }
        }
        (0..right.len()).for_each(|at| self.ask_for_audit(at));
        if let Some((node, partition)) = leftover {
            let is_removed = node
                .streaming()
                .clean_up(partition)
                .expect("faults are over");
            self.report.leftovers += u64::from(is_removed);
        }
        self.live_until(self.now + AUDITED_WITHIN + self.wan_allowance());
        for (at, (right, held)) in right.iter().zip(self.contents()).enumerate() {
            for key in right.keys().chain(held.keys()) {
                let [right, held] =
                    [right, &held].map(|of| says(&of.get(key)?.clone().into(), None, self.now));
                if right != held {
                    return Err((22, format!("audited, n{at} holds {held:?} for {right:?}")));
                }
            }
        }
        self.broken.take().map_or(Ok(()), Err)
    }

    fn spoil(&mut self, at: usize, key: &[u8], mut record: Vec<u8>) {
        self.report.spoiled += 1;
        self.members[at].may_fail = true;
        self.tell(|| format!("n{at} loses {} without a sign", key.escape_ascii()));
        let engine = self.members[at].serving().expect("it holds it").engine();
        let data = engine.keyspace("data").expect("a node's").id();
        let mut batch = Batch::new();
        let is_live = says(&record.clone().into(), None, self.now).is_some();
        *record.last_mut().expect("a record") ^= 1;
        let changed = match is_live && self.random.chance(0.5) {
            true => batch.put(data, key, &record),
            false => batch.delete(data, key),
        };
        let written = changed.and_then(|()| engine.write(&batch, Durability::Synced));
        written.expect("faults are over");
    }

    /// Returns the records that each node holds as a replica. Leftovers of other partitions on a
    /// rolled-back disk are excluded, because they may be cleaned up at any time.
    fn contents(&self) -> Vec<Content> {
        let read = |node: &Node| -> ringwood_lsm::Result<Content> {
            let data = node.engine().keyspace("data")?;
            let all = data.range((Unbounded, Unbounded), &ReadOptions::default())?;
            let entries = all.entries();
            entries
                .map(|entry| entry.map(|(key, record)| (key, record.to_vec())))
                .collect()
        };
        let read = |node: &Node| {
            let mut content = read(node).expect("faults are over");
            let (view, me) = (node.view().expect("it serves"), node.identity().node);
            content.retain(|key, _| view.incarnation(partition_of(key), me).is_some());
            content
        };
        let members = self.members.iter();
        members
            .map(|one| one.serving().map(read).unwrap_or_default())
            .collect()
    }
}

/// Copies a live record to a node that does not replicate it. Returns that node and the partition.
fn add_leftover(members: &[Member], contents: &[Content]) -> Option<(Node, PartitionId)> {
    let mut records = contents.iter().flatten();
    let (key, record) = records.find(|(_, one)| says(&one.to_vec().into(), None, 0).is_some())?;
    let partition = partition_of(key);
    let node = members.iter().filter_map(Member::serving).find(|node| {
        let view = node.view().expect("it serves");
        view.incarnation(partition, node.identity().node).is_none()
    })?;
    let (engine, mut batch) = (node.engine(), Batch::new());
    batch
        .put(engine.keyspace("data").ok()?.id(), key, record)
        .ok()?;
    engine.write(&batch, Durability::Synced).ok()?;
    Some((node.clone(), partition))
}
