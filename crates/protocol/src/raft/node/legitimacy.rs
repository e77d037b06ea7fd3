//! Recognizes messages that no member can send while all members keep their durable state (`raft-7`).
//!
//! A member that is restored from an old disk can elect itself under an old configuration. It then
//! leads a term that another member leads too, or lacks committed entries. Its messages are dropped
//! before they change the term, so it can neither depose the leader nor replace committed entries.
//!
//! This is a last defence, and it is incomplete: a snapshot beyond the commit index cannot be
//! compared with anything. The caller must keep a stale member out of the group.

use super::super::config::MemberId;
use super::super::index::{Index, Term};
use super::super::message::{Body, Message};
use super::{RaftNode, RoleState};

impl<M: MemberId> RaftNode<M> {
    /// Returns whether a message of the current term or a later one must be dropped.
    pub(super) fn is_illegitimate(&self, message: &Message<M>) -> bool {
        let is_rival = self.role == RoleState::Leader && message.term == self.hard.term;
        match &message.body {
            Body::Append {
                prev,
                prev_term,
                entries,
                ..
            } => {
                let mut committed =
                    (entries.iter()).take_while(|entry| entry.index <= self.hard.commit);
                is_rival
                    || self.contradicts_commit(*prev, *prev_term)
                    || committed.any(|entry| self.contradicts_commit(entry.index, entry.term))
            }
            Body::Snapshot { snapshot, .. } => {
                is_rival || self.contradicts_commit(snapshot.index, snapshot.term)
            }
            // A sole voter elects itself. If it is the stale member, its vote could elect a
            // candidate that lacks committed entries.
            Body::Vote { .. } => self.is_sole_voter(),
            _ => false,
        }
    }

    /// Returns whether a log with `term` at `index` differs from the committed log.
    fn contradicts_commit(&self, index: Index, term: Term) -> bool {
        if index > self.hard.commit || index == Index::ZERO {
            return false;
        }
        match self.log.term_at(index) {
            Some(committed) => term != committed,
            // The entry is compacted, but terms never decrease along a log.
            None => term > self.log.snapshot().term,
        }
    }
}
