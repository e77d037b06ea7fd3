//! Linearizable reads with ReadIndex (`raft-5`).
//!
//! The leader records its commit index and confirms its leadership with a round of heartbeats. The
//! reader may proceed once that index is applied. Only one round is in flight at a time, and reads
//! that arrive during it share the next round.

use alloc::collections::VecDeque;

use super::super::config::MemberId;
use super::super::index::Index;
use super::super::injected_bugs::Plant;
use super::super::interface::Effect;
use super::super::message::{Body, ReadId, Round};
use super::{RaftNode, RoleState};
use crate::injection::invariant;

/// Reads that wait for the leader to be confirmed, by round.
#[derive(Clone, Debug, Hash)]
pub(super) struct Reads<M>(VecDeque<Waiting<M>>);

impl<M> Default for Reads<M> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

#[derive(Clone, Debug, Hash)]
struct Waiting<M> {
    id: ReadId,
    asker: M,
    /// The commit index when the read arrived.
    at: Index,
    round: Round,
}

impl<M: MemberId> RaftNode<M> {
    /// Handles a read from the local caller.
    pub(super) fn read(&mut self, id: ReadId) {
        match (self.role, self.leader) {
            (RoleState::Leader, _) if self.has_committed_in_term() => self.queue_read(id, self.id),
            (RoleState::Follower, Some(leader)) => self.send(leader, Body::ReadAsk { id }),
            _ => self.effects.push_back(Effect::ReadRefused { id }),
        }
    }

    /// Handles a follower's request for a read index. A request that cannot be served is dropped,
    /// and the caller retries.
    pub(super) fn on_read_request(&mut self, asker: M, id: ReadId) {
        if self.role == RoleState::Leader && self.has_committed_in_term() {
            self.queue_read(id, asker);
        }
    }

    fn queue_read(&mut self, id: ReadId, asker: M) {
        let at = self.hard.commit;
        if self.planted.has(Plant::ReadWithoutRound) {
            return self.answer_read(asker, id, at);
        }
        let idle = self.reads.0.is_empty();
        // Wait for the next round, because responses to the current one may predate this read.
        self.reads.0.push_back(Waiting {
            id,
            asker,
            at,
            round: self.round.next(),
        });
        if idle {
            self.ask_next_round();
        }
    }

    fn ask_next_round(&mut self) {
        self.round = self.round.next();
        self.heartbeat();
        self.confirm_reads();
    }

    /// Answers the reads whose round a majority has confirmed.
    pub(super) fn confirm_reads(&mut self) {
        while let Some(oldest) = self.reads.0.front().map(|read| read.round) {
            if oldest > self.round {
                return self.ask_next_round();
            }
            let confirmed = self.has_quorum(|node| {
                node == self.id
                    || self
                        .peers
                        .get(&node)
                        .is_some_and(|peer| peer.round >= oldest)
            });
            if !confirmed {
                return;
            }
            while let Some(read) = self.reads.0.pop_front_if(|read| read.round <= oldest) {
                self.answer_read(read.asker, read.id, read.at);
            }
        }
    }

    /// Fails the local pending reads and drops the remote ones when this node steps down.
    pub(super) fn refuse_reads(&mut self) {
        for read in core::mem::take(&mut self.reads.0) {
            if read.asker == self.id {
                self.effects.push_back(Effect::ReadRefused { id: read.id });
            }
        }
    }

    fn answer_read(&mut self, asker: M, id: ReadId, at: Index) {
        invariant!(
            self.planted,
            self.role == RoleState::Leader && self.has_committed_in_term(),
            "raft-5: only a leader that has committed in its term answers a read"
        );
        if asker == self.id {
            self.effects.push_back(Effect::ReadAt { id, at });
        } else {
            self.send(asker, Body::ReadReply { id, at });
        }
    }
}
