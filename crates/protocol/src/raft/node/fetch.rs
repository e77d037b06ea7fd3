//! Replication of entries that the leader keeps only on disk.
//!
//! With [`Tuning::log_on_disk`](super::super::Tuning::log_on_disk), the caller evicts applied
//! entries from memory. If a follower needs one of them, the leader emits [`Effect::Fetch`] and
//! forwards the entries that the caller reads. Evicted entries are committed, so they cannot change
//! during the read.
//!
//! Several chunks can be in flight to one follower; see `catch_up`.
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
use super::super::injected_bugs::Plant;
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

    /// Asks the caller for the next entries of a follower, if its window has room for them.
    /// With `beat`, also sends a heartbeat.
    pub(super) fn fetch(&mut self, to: M, beat: bool) {
        let is_active = self.is_recently_active(to);
        let Some(peer) = self.peers.get_mut(&to) else {
            return;
        };
        let window = &mut peer.catch_up;
        if is_active {
            let is_lost = window.until <= self.now && !self.planted.has(Plant::LostChunkNotResent);
            window.advance(peer.next, is_lost, self.now.after(self.tuning.election));
            if let Some(from) = window.start_read(self.log.base()) {
                self.effects.push_back(Effect::Fetch { to, from });
            }
        }
        if beat {
            // A busy follower drops chunks silently, and then rejects a heartbeat that names the last one.
            // Every log matches at index zero, so without a chunk it responds with its commit index.
            let (prev, prev_term) = window
                .last_sent()
                .filter(|_| is_active)
                .unwrap_or((Index::ZERO, Term::ZERO));
            let body = Body::Append {
                prev,
                prev_term,
                entries: Vec::new(),
                commit: Index::ZERO,
                round: self.round,
            };
            self.send(to, body);
        }
    }

    /// Sends entries from the disk, if the follower still needs them.
    pub(super) fn fetched(&mut self, to: M, prev_term: Term, entries: Vec<Entry<M>>) {
        let (Some(peer), Some(first), Some(last)) =
            (self.peers.get_mut(&to), entries.first(), entries.last())
        else {
            return;
        };
        if peer.next <= first.index && peer.catch_up.on_read(first.index, (last.index, last.term)) {
            let body = Body::Append {
                prev: first.index.previous(),
                prev_term,
                entries,
                commit: self.hard.commit,
                round: self.round,
            };
            self.send(to, body);
            self.fetch(to, false);
        }
    }
}

#[cfg(test)]
mod tests {
    use core::time::Duration;

    use ringwood_types::NodeId;

    use super::*;
    use crate::raft::{Input, Members, Payload, Stored, Tuning};
    use crate::time::Time;

    const LAST: Index = Index::new(40);
    const TERM: Term = Term::new(1);

    /// Returns a sole voter with 40 entries on its disk, and a learner without any.
    fn nodes() -> [RaftNode; 2] {
        let tuning = Tuning {
            log_on_disk: true,
            prompt_heartbeats: true,
            ..Tuning::default()
        };
        [(0, LAST, TERM), (1, Index::ZERO, Term::ZERO)].map(|(id, index, term)| {
            let mut stored = Stored::default();
            stored.snapshot.members = Members::from_parts([NodeId::new(0)], [NodeId::new(1)], []);
            (
                stored.snapshot.index,
                stored.snapshot.term,
                stored.hard.term,
            ) = (index, term, term);
            RaftNode::restore(NodeId::new(id), id, Time::ZERO, stored, tuning).unwrap()
        })
    }

    /// Returns the number of round trips of 10 ms until the learner has all entries. Each chunk has one
    /// entry, and the first chunk with the entry `lost` does not arrive.
    fn round_trips(mut nodes: [RaftNode; 2], mut lost: Option<u64>) -> Option<u32> {
        (0..300).find(|&trip| {
            let now = Time::ZERO.after(trip * Duration::from_millis(10));
            for (at, from) in [(0, NodeId::new(0)), (1, NodeId::new(1))] {
                nodes[at].handle(now, Input::Wake);
                while let Some(effect) = nodes[at].poll_effect() {
                    let mut sent = Vec::new();
                    match effect {
                        Effect::Send { to, message } => sent.push((to, message)),
                        Effect::Persist(persist) => {
                            sent = persist.then_send;
                            nodes[at].handle(
                                now,
                                Input::Persisted {
                                    number: persist.number,
                                },
                            );
                        }
                        Effect::Fetch { to, from: index } => {
                            let prev_term = if index.get() == 1 { Term::ZERO } else { TERM };
                            let entries = alloc::vec![Entry {
                                index,
                                term: TERM,
                                payload: Payload::Empty
                            }];
                            nodes[at].handle(
                                now,
                                Input::Fetched {
                                    to,
                                    prev_term,
                                    entries,
                                },
                            );
                        }
                        _ => {}
                    }
                    for (_, message) in sent {
                        let first = match &message.body {
                            Body::Append { entries, .. } => {
                                entries.first().map(|one| one.index.get())
                            }
                            _ => None,
                        };
                        if lost.take_if(|lost| Some(*lost) == first).is_none() {
                            nodes[1 - at].handle(now, Input::Received { from, message });
                        }
                    }
                }
            }
            nodes[1].last() > LAST
        })
    }

    #[test]
    fn follower_catches_up_with_several_chunks_per_round_trip() {
        assert!((10..=16).contains(&round_trips(nodes(), None).unwrap()));
    }

    #[test]
    fn lost_chunk_is_sent_again() {
        for lost in 1..=LAST.get() {
            let trips = round_trips(nodes(), Some(lost)).unwrap();
            assert!(trips < 40, "chunk {lost} has waited for a timeout: {trips}");
        }
    }

    #[cfg(feature = "plant")]
    #[test]
    fn lost_chunk_not_resent_is_detected() {
        let mut nodes = nodes();
        nodes[0].plant(Plant::LostChunkNotResent);
        assert_eq!(round_trips(nodes, Some(20)), None);
    }
}
