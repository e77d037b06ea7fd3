//! Log compaction, and sending snapshots to followers that need compacted entries.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::super::config::{Configurations, MemberId};
use super::super::entry::Snapshot;
use super::super::index::Index;
use super::super::interface::Outcome;
use super::super::message::{Body, Round};
use super::RaftNode;

/// An unacknowledged snapshot is sent again after this many election timeouts.
const SNAPSHOT_RETRY_TIMEOUTS: u32 = 4;

impl<M: MemberId> RaftNode<M> {
    /// Replaces the log up to `index` with the caller's snapshot.
    pub(super) fn compact(&mut self, index: Index, state: Arc<[u8]>) {
        self.step.snapshot |= self.cut_prefix(index, state);
    }

    /// Makes `index` the base of the log in memory. Returns `false` if the index is not applied, or
    /// is not beyond the present base.
    pub(super) fn cut_prefix(&mut self, index: Index, state: Arc<[u8]>) -> bool {
        if index <= self.log.base() || index > self.applying {
            return false;
        }
        let term = self
            .log
            .term_at(index)
            .expect("an applied index is in the log");
        let members = self.configurations.compact(index);
        self.log.replace_by(Snapshot {
            index,
            term,
            members,
            state,
        });
        true
    }

    pub(super) fn send_snapshot(&mut self, to: M, beat: bool) {
        let round = self.round;
        let Some(peer) = self.peers.get_mut(&to) else {
            return;
        };
        if peer.snapshot_until.is_none_or(|until| until <= self.now) {
            let timeout = self.tuning.election * SNAPSHOT_RETRY_TIMEOUTS;
            peer.snapshot_until = Some(self.now.after(timeout));
            let snapshot = self.log.snapshot().clone();
            self.send(to, Body::Snapshot { snapshot, round });
        } else if beat {
            // Send a heartbeat, so that the follower starts no election while the snapshot is in
            // flight.
            let (prev, prev_term) = (self.log.base(), self.log.snapshot().term);
            let body = Body::Append {
                prev,
                prev_term,
                entries: Vec::new(),
                commit: prev,
                round,
            };
            self.send(to, body);
        }
    }

    pub(super) fn snapshot_lost(&mut self, to: M) {
        if let Some(peer) = self.peers.get_mut(&to) {
            peer.snapshot_until = None;
        }
    }

    /// Installs the leader's snapshot on a follower.
    pub(super) fn install(&mut self, from: M, snapshot: Snapshot<M>, round: Round) {
        let prev = snapshot.index;
        let reply = |index| Body::AppendReply {
            ok: true,
            index,
            prev,
            round,
        };
        if prev <= self.hard.commit {
            return self.send_after_persist(from, self.hard.term, reply(self.hard.commit));
        }
        let same_history = self.log.term_at(prev) == Some(snapshot.term);
        if same_history {
            self.configurations.compact(prev);
        } else {
            self.configurations = Configurations::new(prev, snapshot.members.clone());
            self.durable = self.durable.min(prev);
        }
        self.log.replace_by(snapshot);
        self.learn_commit(prev);
        self.applying = prev;
        self.step.snapshot = true;
        self.step.sync = true;
        self.skipped_proposals(prev);
        self.send_after_persist(from, self.hard.term, reply(prev));
    }

    /// INVARIANT raft-6: proposals covered by an installed snapshot have an unknown outcome.
    fn skipped_proposals(&mut self, index: Index) {
        let behind = self.proposals.split_off(&index.next());
        let skipped = core::mem::replace(&mut self.proposals, behind);
        for (_, id) in skipped.into_values() {
            self.resolved(id, Outcome::Unknown);
        }
    }
}
