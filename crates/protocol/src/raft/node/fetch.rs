//! Replication of entries that the leader keeps only on disk.
//!
//! With [`Tuning::log_on_disk`](super::super::Tuning::log_on_disk), the caller evicts applied
//! entries from memory. If a follower needs one of them, the leader emits [`Effect::Fetch`] and
//! forwards the entries that the caller reads. Evicted entries are committed, so they cannot change
//! during the read. One chunk per follower is in flight at a time.
//!
//! If the disk has dropped the entries too, the caller transfers a snapshot by its own means. The
//! leader learns the follower's new position from the response to its next heartbeat. A follower
//! whose log already reaches the snapshot keeps its log, and reports the snapshot's index as
//! committed.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::super::config::MemberId;
use super::super::entry::Entry;
use super::super::index::{Index, Term};
use super::super::interface::Effect;
use super::super::message::Body;
use super::{RaftNode, RoleState};

impl<M: MemberId> RaftNode<M> {
    /// Drops the entries up to `index` from memory.
    pub(super) fn evict(&mut self, index: Index) {
        self.cut_prefix(index, Arc::default());
    }

    /// Commits the log up to an entry that is known to be committed, if the log contains it.
    pub(super) fn committed(&mut self, index: Index, term: Term) {
        if self.role != RoleState::Leader && self.log.term_at(index) == Some(term) {
            self.learn_commit(index);
        }
    }

    /// Asks the caller for the next entries of a follower, unless they are already on their way.
    /// With `beat`, also sends a heartbeat.
    pub(super) fn fetch(&mut self, to: M, beat: bool) {
        let is_active = self.is_recently_active(to);
        let Some(peer) = self.peers.get_mut(&to) else {
            return;
        };
        let from = peer.next;
        let in_flight = |(index, until)| index == from && self.now < until;
        if is_active && !peer.fetching.is_some_and(in_flight) {
            peer.fetching = Some((from, self.now.after(self.tuning.election)));
            self.effects.push_back(Effect::Fetch { to, from });
        }
        if beat {
            // Every log matches at index zero, so the follower responds with its commit index.
            let body = Body::Append {
                prev: Index::ZERO,
                prev_term: Term::ZERO,
                entries: Vec::new(),
                commit: Index::ZERO,
                round: self.round,
            };
            self.send(to, body);
        }
    }

    /// Sends entries from the disk, if the follower still needs them.
    pub(super) fn fetched(&mut self, to: M, prev_term: Term, entries: Vec<Entry<M>>) {
        let (Some(peer), Some(first)) = (self.peers.get(&to), entries.first()) else {
            return;
        };
        if peer.next == first.index {
            let body = Body::Append {
                prev: first.index.previous(),
                prev_term,
                entries,
                commit: self.hard.commit,
                round: self.round,
            };
            self.send(to, body);
        }
    }
}
