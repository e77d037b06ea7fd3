//! Log replication: the leader's progress tracking and commit rule, and the follower's handling of
//! appends.

use alloc::vec::Vec;

use super::super::config::MemberId;
use super::super::entry::{Entry, Payload};
use super::super::index::{Index, Term};
use super::super::injected_bugs::Plant;
use super::super::message::{Body, Round};
use super::catch_up::CatchUp;
use super::{RaftNode, RoleState};
use crate::injection::invariant;
use crate::time::Time;

/// The leader's record of one follower's replication progress.
#[derive(Clone, Debug, Hash)]
pub(super) struct Progress {
    /// The index of the next entry to send.
    pub(super) next: Index,
    /// The highest index known to be durable on the follower and to match the leader's log.
    pub(super) matched: Index,
    /// Whether the leader is probing: it sends one append at a time until one is accepted.
    pub(super) probing: bool,
    /// Whether a probe is in flight.
    pub(super) waiting: bool,
    pub(super) heard: Time,
    /// The timeout of the snapshot in flight, if any.
    pub(super) snapshot_until: Option<Time>,
    /// The chunks that are on their way from the disk.
    pub(super) catch_up: CatchUp,
    /// The latest round that the follower has confirmed.
    pub(super) round: Round,
    /// The round in which this record was created. Responses to earlier rounds are ignored, because
    /// the node may have lost its disk since.
    since: Round,
}

impl<M: MemberId> RaftNode<M> {
    /// Appends an entry on the leader, replicates it and returns its index.
    pub(super) fn append(&mut self, payload: Payload<M>) -> Index {
        let index = self.log.last().next();
        if let Payload::Change(members) = &payload {
            invariant!(
                self.planted,
                self.has_committed_in_term() && self.configurations.newest().0 <= self.hard.commit,
                "raft-4: a change follows the commit of the previous one, and a commit in this term"
            );
            invariant!(
                self.planted,
                members.may_follow(self.members()),
                "raft-4: a change affects one voter or uses joint consensus"
            );
            self.configurations.push(index, members.clone());
            // Drop the progress of removed nodes. They may return with an empty disk.
            self.peers.retain(|&node, _| members.contains(node));
        }
        self.log.push(Entry {
            index,
            term: self.hard.term,
            payload,
        });
        for to in self.others() {
            self.replicate(to, false);
        }
        index
    }

    /// Replicates the staged entries.
    pub(super) fn flush(&mut self) {
        if self.role == RoleState::Leader {
            // Followers that keep up receive the commit index with these entries.
            if self.log.has_unwritten() {
                self.commit_due = None;
            }
            for to in self.others() {
                self.replicate(to, false);
            }
        }
    }

    pub(super) fn next_heartbeat(&self) -> Time {
        (self.commit_due).map_or(self.heartbeat_at, |due| due.min(self.heartbeat_at))
    }

    pub(super) fn heartbeat(&mut self) {
        self.commit_due = None;
        self.heartbeat_at = self.now.after(self.tuning.heartbeat);
        for to in self.others() {
            self.replicate(to, true);
        }
    }

    /// Sends a follower its missing entries. With `beat`, sends a heartbeat even if none are
    /// missing. A prompt heartbeat never carries entries.
    pub(super) fn replicate(&mut self, to: M, beat: bool) {
        let last = self.log.last();
        let peer = self.peers.entry(to).or_insert_with(|| {
            self.round = self.round.next();
            Progress {
                next: last.max(Index::new(1)),
                matched: Index::ZERO,
                probing: true,
                waiting: false,
                heard: self.now,
                snapshot_until: None,
                catch_up: CatchUp::default(),
                round: Round::default(),
                since: self.round,
            }
        });
        let full = peer.next.beyond(peer.matched) > self.tuning.in_flight_max;
        if (peer.waiting || !peer.probing && full) && !beat {
            return;
        }
        // The response to a bare heartbeat causes the next append.
        let is_bare = beat && self.tuning.prompt_heartbeats;
        peer.waiting = peer.probing;
        if peer.next <= self.log.base() {
            return match self.tuning.log_on_disk {
                true => self.fetch(to, beat),
                false => self.send_snapshot(to, beat),
            };
        }
        let room = if is_bare || (full && !peer.probing) {
            0
        } else {
            self.tuning.in_flight_max
        };
        let entries = self.log.chunk(peer.next, room, self.tuning.append_len_max);
        if entries.is_empty() && !beat {
            return;
        }
        let prev = peer.next.previous();
        if !peer.probing {
            peer.next = peer.next.plus(entries.len() as u64);
        }
        let body = Body::Append {
            prev,
            prev_term: self.log.term_at(prev).expect("not before the base"),
            entries,
            commit: self.hard.commit,
            round: self.round,
        };
        self.send(to, body);
    }

    /// Advances the commit index to the highest entry that is durable on a quorum.
    pub(super) fn advance_commit(&mut self) {
        if self.role != RoleState::Leader {
            return;
        }
        // The new commit index is the match index of some voter, so only those are candidates.
        let members = self.members();
        let voters = members.voters().iter().chain(members.outgoing());
        let ends = voters.map(|&node| self.match_index(node));
        let held = ends.filter(|&end| end > self.hard.commit && self.is_held_by_majority(end));
        let Some(reached) = held.max() else {
            return;
        };
        // INVARIANT raft-3: never commit an entry of an earlier term by counting replicas.
        let own = self.log.term_at(reached) == Some(self.hard.term);
        if own || self.planted.has(Plant::OlderTermCounted) {
            self.learn_commit(reached);
            self.announce_commit();
            self.members_committed();
        }
    }

    /// Sends the commit index to the followers, or leaves it to the next append.
    fn announce_commit(&mut self) {
        if self.tuning.commit_delay.is_zero() {
            for to in self.others() {
                self.replicate(to, true);
            }
        } else if !self.peers.is_empty() {
            let due = self.now.after(self.tuning.commit_delay);
            self.commit_due.get_or_insert(due);
        }
    }

    fn is_held_by_majority(&self, index: Index) -> bool {
        self.has_quorum(|node| self.match_index(node) >= index)
    }

    /// Returns the highest index known to be durable on `node`.
    fn match_index(&self, node: M) -> Index {
        if node == self.id {
            // ORDER: the leader's own copy counts when it is durable.
            return match self.planted.has(Plant::OwnCopyAtOnce) {
                true => self.log.last(),
                false => self.durable,
            };
        }
        let peer = self.peers.get(&node);
        peer.map_or(Index::ZERO, |peer| peer.matched)
    }

    /// Handles an append on a follower. Accepts the entries if the logs match at `prev`.
    pub(super) fn on_append(
        &mut self,
        from: M,
        (prev, prev_term): (Index, Term),
        entries: Vec<Entry<M>>,
        commit: Index,
        round: Round,
    ) {
        let end = prev.plus(entries.len() as u64);
        let is_prompt = entries.is_empty() && self.tuning.prompt_heartbeats;
        let (ok, index) = if end <= self.hard.commit {
            // All of these entries are committed, so they match. Their terms may already be
            // compacted.
            (true, self.hard.commit)
        } else if prev >= self.log.base() && self.log.term_at(prev) != Some(prev_term) {
            (false, self.conflict_hint(prev))
        } else {
            for entry in entries {
                self.accept_entry(entry);
            }
            self.learn_commit(commit.min(end));
            (true, end)
        };
        let reply = |index| Body::AppendReply {
            ok,
            index,
            prev,
            round,
        };
        match (is_prompt, ok) {
            // ORDER: only durable entries are acknowledged.
            (true, true) => self.send(from, reply(index.min(self.durable))),
            (true, false) => self.send(from, reply(index)),
            (false, _) => self.send_after_persist(from, self.hard.term, reply(index)),
        }
    }

    /// Returns the index that the leader should probe after a mismatch at `prev`. It skips all
    /// uncommitted entries of the conflicting term.
    fn conflict_hint(&self, prev: Index) -> Index {
        let mut hint = self.log.last().min(prev.previous());
        if let Some(differing) = self.log.term_at(prev) {
            while hint > self.hard.commit && self.log.term_at(hint) == Some(differing) {
                hint = hint.previous();
            }
        }
        hint
    }

    fn accept_entry(&mut self, entry: Entry<M>) {
        let index = entry.index;
        if index <= self.log.base() || self.log.term_at(index) == Some(entry.term) {
            return;
        }
        if index <= self.log.last() {
            // An append that conflicts with a committed entry was dropped as illegitimate.
            invariant!(
                self.planted,
                index > self.hard.commit,
                "raft-2: a committed entry is never replaced"
            );
            self.log.truncate(index);
            self.durable = self.durable.min(index.previous());
            // A later leader may restore a truncated entry. The batch that first wrote that entry
            // must not make it count as durable, because a later batch replaces it on the disk.
            for batch in &mut self.in_flight {
                batch.log_end.take_if(|(end, _)| *end >= index);
            }
            if !self.planted.has(Plant::ConfigurationKept) {
                self.configurations.truncate(index);
            }
        }
        if let Payload::Change(members) = &entry.payload {
            self.configurations.push(index, members.clone());
        }
        self.log.push(entry);
    }

    /// Handles a follower's response to an append or a snapshot.
    pub(super) fn on_append_response(
        &mut self,
        from: M,
        ok: bool,
        index: Index,
        prev: Index,
        round: Round,
    ) {
        if self.role != RoleState::Leader {
            return;
        }
        let (now, last) = (self.now, self.log.last());
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        if round < peer.since {
            return;
        }
        peer.heard = now;
        peer.round = peer.round.max(round);
        peer.waiting = false;
        if ok {
            peer.matched = peer.matched.max(index.min(last));
            peer.next = peer.next.max(peer.matched.next());
            peer.probing = false;
            peer.snapshot_until = None;
            self.advance_commit();
        } else if prev > peer.matched && prev < peer.next {
            peer.next = index.next().clamp(peer.matched.next(), prev);
            peer.probing = true;
        } else {
            // The rejection is stale, or the follower has lost acknowledged entries. In the second
            // case, resume from the index that it reports. Wait for the next heartbeat, because an
            // immediate retry could cause an endless loop of rejections.
            if index < peer.matched {
                (peer.matched, peer.next, peer.probing) = (index, index.next(), true);
            }
            peer.waiting = true;
            peer.catch_up.on_rejection(prev);
        }
        // The commit may have made this node step down.
        if self.role == RoleState::Leader {
            let behind = self.peers.get(&from).is_some_and(|peer| peer.next <= last);
            if behind || !ok {
                self.replicate(from, false);
            }
            self.confirm_reads();
            self.advance_transfer();
        }
    }
}
