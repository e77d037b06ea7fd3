//! Ownerless writes: outages of all replicas of a key, the nodes' background tasks, and the checks
//! of intents (`models/CAUSALITY.md`, rule 24).
//!
//! A delivery belongs to no client request. The simulator recognises its writes by their keys,
//! timestamps and values, and then tracks their versions like those of any other write.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ringwood_node::{GroupRequest, Payload, PeerRequest, WriteGroup};
use ringwood_types::{Hlc, Routing};

use super::minting::Minting;
use super::{Event, Outcome, World, key_name};
use crate::history::{Op, OpId};
use crate::member::{CallId, Member};
use crate::mix::Aim;
use crate::queue::{MILLI, Moment, SECOND};

/// How often a node starts its tasks, as in the server.
const TASK_INTERVAL: Moment = 100 * MILLI;
/// The ids of tasks. Lower ids belong to the clients' history, and higher ones to backups.
const TASK_IDS: std::ops::Range<u64> = 1 << 62..1 << 63;

/// The key of a write, the last timestamp of its intent, and its value unless it is a delete.
type WriteName = (Bytes, Hlc, Option<Bytes>);

/// The intents that coordinators have sent.
#[derive(Default)]
pub(super) struct Intents {
    /// Two deletes of a key may have the same timestamp. Either then stands for both.
    writes: BTreeMap<WriteName, Vec<OpId>>,
    tasks_started: u64,
}

/// Returns whether a background task of ownerless writes made this request.
pub(super) fn is_intent_task(op: OpId) -> bool {
    TASK_IDS.contains(&op.0)
}

impl World {
    /// Starts the tasks that are due on all running nodes, and schedules the next call.
    pub(super) fn start_intent_tasks(&mut self) {
        for at in 0..self.members.len() {
            while self.members[at].paused_until <= self.now
                && let Some(node) = self.node(at)
                && let Some(task) = node.intents().next_task(self.time())
            {
                self.intents.tasks_started += 1;
                let op = OpId(TASK_IDS.start + self.intents.tasks_started);
                let until = task.deadline();
                self.run_coordinator((at, op), task, until, |()| Outcome::Nothing);
            }
        }
        self.queue
            .push(self.now + TASK_INTERVAL, Event::StartIntentTasks);
    }

    /// Crashes all replicas of a random key, or cuts them off from the other nodes.
    pub(super) fn cut_off_replicas(&mut self, lasts: Moment) {
        let mut nodes = self.members.iter().filter_map(Member::serving);
        let Some(view) = nodes.find_map(|node| node.view()) else {
            return;
        };
        let key = key_name(self.random.below(self.mix.keys));
        let (_, replicas) = view.route(&key, Routing::WholeKey);
        let is_replica = |&at: &usize| {
            let up = self.members[at].up.as_ref();
            up.is_some_and(|up| replicas.contains(up.cluster.id()))
        };
        let (owners, others): (Vec<_>, Vec<_>) = (0..self.members.len()).partition(is_replica);
        self.tell(|| format!("the replicas {owners:?} are unavailable for {lasts} µs"));
        if self.random.chance(0.3) {
            return owners.into_iter().for_each(|at| self.crash(at, lasts));
        }
        let links = |&a: &usize| others.iter().flat_map(move |&b| [(a, b), (b, a)]);
        let cut = owners.iter().flat_map(links).collect();
        self.queue.push(self.now, Event::Cut { cut, lasts });
    }

    /// Schedules the faults of a run that isolates a holder of intents.
    pub(super) fn isolate_holder(&mut self) {
        let member = self.mix.members - 1;
        let cut = (0..member)
            .flat_map(|at| [(at, member), (member, at)])
            .collect();
        let mut lasts = self.mix.faults_for;
        if self.mix.aim == Some(Aim::HolderRolledBack) {
            // At the rollback, the keys of the intents are purged and not yet written again.
            lasts /= 5;
            for after in [lasts - SECOND, 4 * lasts] {
                self.queue
                    .push(self.now + after, Event::CopyOrRestore { member });
            }
        }
        self.queue.push(self.now, Event::Cut { cut, lasts });
    }

    /// Records the writes of a client request `op`, if `asked` stores them as an intent.
    pub(super) fn note_intent(&mut self, op: OpId, asked: &PeerRequest) {
        let PeerRequest::Group(GroupRequest {
            writes,
            request: WriteGroup::Hold { last, .. },
            ..
        }) = asked
        else {
            return;
        };
        for write in writes.iter() {
            let id = self.item(op, &write.0);
            self.note_deadline(id, &write.1);
            let ids = self.intents.writes.entry(name(write, *last)).or_default();
            ids.push(id);
        }
    }

    /// Records a task's request, if it asks a replica to mint an intent.
    pub(super) fn note_delivery(&mut self, call: CallId, asked: &PeerRequest) {
        if let PeerRequest::Group(GroupRequest {
            writes,
            request: WriteGroup::MintIntent { last },
            ..
        }) = asked
        {
            let id = |write| self.intents.writes[&name(write, *last)][0];
            let minting = Minting::of_intent(writes.iter().map(id).collect());
            self.minting.insert(call, minting);
        }
    }

    /// Invariant 1: a replica has minted every acknowledged intent that kept a holder.
    ///
    /// Reads would rarely show the loss, because clients overwrite the key.
    pub(super) fn check_intents_delivered(&self) -> Result<(), (u8, String)> {
        let minted: BTreeSet<_> = self.history.dots.values().collect();
        let is_promised = |op: &&Op| op.terms.ownerless && self.promises.must_deliver(op);
        for ((key, last, _), ids) in &self.intents.writes {
            let mut ops = ids.iter().map(|&id| self.history.op(id));
            if let Some(op) = ops.find(is_promised).filter(|_| !minted.contains(&ids[0])) {
                let what = format!("the intent for {key:?} at {last:?} was never minted: {op:?}");
                return Err((1, what));
            }
        }
        Ok(())
    }
}

fn name((key, payload): &(Bytes, Payload), last: Hlc) -> WriteName {
    let value = match payload {
        Payload::Put { value, .. } => Some(value.clone()),
        Payload::Delete => None,
    };
    (key.clone(), last, value)
}
