//! Tracks the versions that replicas assign to (mint for) last-write-wins writes, and checks that
//! timestamps increase and dots are unique.

use ringwood_node::{
    GroupRequest, KeyRequest, Node, Payload, PeerRequest, ReplicaRequest, WriteGroup,
};
use ringwood_types::{Hlc, Routing, Version};

use super::DataPlane;
use crate::history::OpId;
use crate::member::{CallId, wall};
use crate::world::checks::contents::{check_contents, check_group};
use crate::world::checks::group::consecutive_versions;
use crate::world::state::Sim;
use crate::world::{key_name, key_of};

/// Writes that a replica is asked to version together.
pub(crate) struct Minting {
    writes: Vec<OpId>,
    /// The timestamp that the new versions must exceed. An intent keeps its own, and has none.
    above: Option<Hlc>,
    /// Whether the timestamp comes from the replica's own clock, and not from a key with a future
    /// timestamp (`ahead-1`).
    is_own: bool,
}

impl Minting {
    /// Describes the delivery of an intent. Unlike other requests to mint, it may be repeated.
    pub(crate) const fn of_intent(writes: Vec<OpId>) -> Self {
        Self {
            writes,
            above: None,
            is_own: false,
        }
    }
}

impl DataPlane {
    /// Records a coordinator's request to assign versions. The expiry time in the first such
    /// request for a write must never change.
    pub(super) fn note_minting(
        &mut self,
        sim: &mut Sim,
        call: CallId,
        op: OpId,
        asked: &PeerRequest,
    ) {
        let (writes, above): (Vec<(OpId, &Payload)>, _) = match asked {
            PeerRequest::Key(KeyRequest {
                request: ReplicaRequest::Mint { payload, above, .. },
                ..
            }) => (vec![(op, payload)], *above),
            PeerRequest::Group(GroupRequest {
                writes,
                request: WriteGroup::Mint { above, .. },
                ..
            }) => {
                let writes = writes
                    .iter()
                    .map(|(key, payload)| (batch_item(sim, op, key), payload));
                (writes.collect(), *above)
            }
            _ => return,
        };
        for &(id, payload) in &writes {
            note_deadline(sim, id, payload);
        }
        let is_ahead = |&(id, _): &(OpId, _)| {
            let latest = sim
                .history
                .versions(sim.history.op(id).key)
                .last_key_value();
            let now = wall(sim.now) + sim.mix.skew_ms_max;
            latest.is_some_and(|(version, _)| version.time.millis() > now)
        };
        if writes.len() > 1 && sim.report.leaps > 0 && writes.iter().any(is_ahead) {
            sim.history
                .beside_ahead
                .extend(writes.iter().map(|(id, _)| id));
        }
        let minting = Minting {
            writes: writes.into_iter().map(|(id, _)| id).collect(),
            above: Some(above),
            is_own: false,
        };
        self.minting.insert(call, minting);
    }

    /// Records the versions that a replica has assigned. They may reach its disk even if the
    /// response is lost.
    ///
    /// Invariant 13: they are later than the writes that they succeed, and later than all versions
    /// returned from this disk.
    pub(super) fn record_minted(&mut self, sim: &mut Sim, at: usize, call: CallId, last: Version) {
        let (Some(node), Some(minting)) = (sim.node(at), self.minting.get_mut(&call)) else {
            return;
        };
        minting.is_own = minting.above.is_some() && last.time <= node.hybrid_time(node.now());
        let (above, given) = (minting.above, sim.nodes[at].minted_up_to);
        let mut writes = Vec::new();
        for (&op, version) in minting
            .writes
            .iter()
            .zip(consecutive_versions(last, minting.writes.len()))
        {
            let key = sim.history.op(op).key;
            sim.history
                .minted
                .entry(key)
                .or_default()
                .insert(version, op);
            writes.push((key, version));
            if above.is_some_and(|above| version.time <= above.max(given)) {
                let what = format!("n{at} mints {version:?}, above {above:?} and behind {given:?}");
                sim.violate(13, what);
            }
        }
        if let (Some(view), [(key, _), _, ..]) = (node.view(), &writes[..]) {
            let (partition, _) = view.route(&key_name(*key), Routing::WholeKey);
            sim.nodes[at]
                .minted_groups
                .insert(call, (partition, writes));
        }
    }

    /// Checks the versions in a replica's response. Invariant 7: a dot identifies one write for
    /// ever. A dot that was lost in a crash before it left the replica may be reused.
    pub(super) fn check_dots(
        &mut self,
        sim: &mut Sim,
        at: usize,
        node: &Node,
        call: CallId,
        last: Version,
    ) {
        let (Some(minting), Some(view)) = (self.minting.remove(&call), node.view()) else {
            return;
        };
        let member = &mut sim.nodes[at];
        if minting.is_own {
            member.minted_up_to = member.minted_up_to.max(last.time);
        }
        if let Some(group) = member.minted_groups.remove(&call) {
            check_group(sim, at, &group);
        }
        for (&op, version) in minting
            .writes
            .iter()
            .zip(consecutive_versions(last, minting.writes.len()))
        {
            let (partition, _) = view.route(&key_name(sim.history.op(op).key), Routing::WholeKey);
            if let Some(other) = sim.history.dots.insert((partition, version.dot), op) {
                let what = format!("{op:?} has the dot of {other:?}: {version:?}");
                sim.violate(7, what);
            }
        }
        if minting.above.is_none() {
            self.minting.insert(call, minting);
            // An old timestamp must not bring back a key whose tombstone was purged.
            check_contents(sim, at);
        }
    }
}

/// Records the expiry time of a write, unless it is known.
pub(super) fn note_deadline(sim: &mut Sim, id: OpId, payload: &Payload) {
    if let Payload::Put {
        deadline: Some(deadline),
        ..
    } = *payload
    {
        sim.lifetimes.deadlines.entry(id).or_insert(deadline);
    }
}

/// Returns the item of batch `id` for `key`, or `id` itself if it is not a batch.
pub(super) fn batch_item(sim: &Sim, id: OpId, key: &[u8]) -> OpId {
    let mut items = sim.history.batches.get(&id).into_iter().flatten().copied();
    let item = items.find(|&item| sim.history.op(item).key == key_of(key));
    item.unwrap_or(id)
}
