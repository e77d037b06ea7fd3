//! Tracks the versions that replicas assign to (mint for) last-write-wins writes, and checks that
//! timestamps increase and dots are unique.

use ringwood_node::{
    GroupRequest, KeyRequest, Node, Payload, PeerRequest, ReplicaRequest, WriteGroup,
};
use ringwood_types::{Hlc, Routing, Version};

use super::group::in_a_row;
use super::{World, key_name};
use crate::history::OpId;
use crate::member::{CallId, wall};

/// Writes that a replica is asked to version together.
pub(super) struct Minting {
    writes: Vec<OpId>,
    /// The timestamp that the new versions must exceed. An intent keeps its own, and has none.
    above: Option<Hlc>,
    /// Whether the timestamp comes from the replica's own clock, and not from a key with a future
    /// timestamp (`ahead-1`).
    is_own: bool,
}

impl Minting {
    /// Describes the delivery of an intent. Unlike other requests to mint, it may be repeated.
    pub(super) const fn of_intent(writes: Vec<OpId>) -> Self {
        Self {
            writes,
            above: None,
            is_own: false,
        }
    }
}

impl World {
    /// Records a coordinator's request to assign versions. The expiry time in the first such
    /// request for a write must never change.
    pub(super) fn note_minting(&mut self, call: CallId, op: OpId, asked: &PeerRequest) {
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
                    .map(|(key, payload)| (self.item(op, key), payload));
                (writes.collect(), *above)
            }
            _ => return,
        };
        for &(id, payload) in &writes {
            self.note_deadline(id, payload);
        }
        let is_ahead = |&(id, _): &(OpId, _)| {
            let latest = self
                .history
                .versions(self.history.op(id).key)
                .last_key_value();
            let now = wall(self.now) + self.mix.skew_ms_max;
            latest.is_some_and(|(version, _)| version.time.millis() > now)
        };
        if writes.len() > 1 && self.report.leaps > 0 && writes.iter().any(is_ahead) {
            self.history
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

    /// Records the expiry time of a write, unless it is known.
    pub(super) fn note_deadline(&mut self, id: OpId, payload: &Payload) {
        if let Payload::Put {
            deadline: Some(deadline),
            ..
        } = *payload
        {
            self.lifetimes.deadlines.entry(id).or_insert(deadline);
        }
    }

    /// Records the versions that a replica has assigned. They may reach its disk even if the
    /// response is lost.
    ///
    /// Invariant 13: they are later than the writes that they succeed, and later than all versions
    /// returned from this disk.
    pub(super) fn minted(&mut self, at: usize, call: CallId, last: Version) {
        let (Some(node), Some(minting)) = (self.node(at), self.minting.get_mut(&call)) else {
            return;
        };
        minting.is_own = minting.above.is_some() && last.time <= node.hybrid_time(node.now());
        let (above, given) = (minting.above, self.members[at].minted_up_to);
        let mut writes = Vec::new();
        for (&op, version) in minting
            .writes
            .iter()
            .zip(in_a_row(last, minting.writes.len()))
        {
            let key = self.history.op(op).key;
            self.history
                .minted
                .entry(key)
                .or_default()
                .insert(version, op);
            writes.push((key, version));
            if above.is_some_and(|above| version.time <= above.max(given)) {
                let what = format!("n{at} mints {version:?}, above {above:?} and behind {given:?}");
                self.broken.get_or_insert((13, what));
            }
        }
        if let (Some(view), [(key, _), _, ..]) = (node.view(), &writes[..]) {
            let (partition, _) = view.route(&key_name(*key), Routing::WholeKey);
            self.members[at]
                .minted_groups
                .insert(call, (partition, writes));
        }
    }

    /// Checks the versions in a replica's response. Invariant 7: a dot identifies one write for
    /// ever. A dot that was lost in a crash before it left the replica may be reused.
    pub(super) fn check_dots(&mut self, at: usize, node: &Node, call: CallId, last: Version) {
        let (Some(minting), Some(view)) = (self.minting.remove(&call), node.view()) else {
            return;
        };
        let member = &mut self.members[at];
        if minting.is_own {
            member.minted_up_to = member.minted_up_to.max(last.time);
        }
        if let Some(group) = member.minted_groups.remove(&call) {
            self.check_group(at, &group);
        }
        for (&op, version) in minting
            .writes
            .iter()
            .zip(in_a_row(last, minting.writes.len()))
        {
            let (partition, _) = view.route(&key_name(self.history.op(op).key), Routing::WholeKey);
            if let Some(other) = self.history.dots.insert((partition, version.dot), op) {
                let what = format!("{op:?} has the dot of {other:?}: {version:?}");
                self.broken.get_or_insert((7, what));
            }
        }
        if minting.above.is_none() {
            self.minting.insert(call, minting);
            // An old timestamp must not bring back a key whose tombstone was purged.
            self.check_held(at);
        }
    }
}
