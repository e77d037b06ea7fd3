//! The Raft state machine of one node: its state, message dispatch and effect ordering.
//!
//! Each input is handled as one step. Handlers record their changes and outgoing messages in
//! `Step`, and `emit_effects` turns them into effects in a safe order. The child modules implement
//! elections, log replication, snapshots, entries on disk, reads, configuration changes and the
//! rejection of illegitimate messages.

mod catch_up;
mod change;
mod election;
mod fetch;
mod inspect;
mod legitimacy;
mod reads;
mod replication;
mod snapshot;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use ringwood_types::NodeId;

use super::config::{Configurations, MemberId};
use super::entry::{Entry, Payload};
use super::index::{Index, Term};
use super::injected_bugs::{Plant, Planted};
use super::interface::{
    DamagedLog, Effect, HardState, Input, Outcome, Persist, ProposalId, Stored, Tuning,
};
use super::log::Log;
use super::message::{Body, Message, Round};
use crate::injection::invariant;
use crate::random::Random;
use crate::time::Time;
use reads::Reads;
use replication::Progress;

/// One member of a Raft group. See the [module documentation](super).
///
/// `Clone` and `Hash` exist for exhaustive tests. Two clones must never act for the same node.
#[derive(Clone, Hash)]
pub struct RaftNode<M = NodeId> {
    id: M,
    tuning: Tuning,
    random: Random,
    planted: Planted,
    /// The time of the current step.
    now: Time,

    hard: HardState<M>,
    log: Log<M>,
    configurations: Configurations<M>,
    /// The last index emitted in `Effect::Apply` or covered by an installed snapshot.
    applying: Index,
    /// The last locally durable index.
    durable: Index,
    durable_term: Term,

    role: RoleState,
    leader: Option<M>,
    leader_heard: Option<Time>,
    votes: BTreeMap<M, bool>,
    election_at: Time,
    heartbeat_at: Time,
    quorum_check_at: Time,
    /// When to send a commit index that no append has carried to the followers yet.
    commit_due: Option<Time>,
    peers: BTreeMap<M, Progress>,
    /// The target and deadline of a leadership transfer in progress.
    transfer: Option<(M, Time)>,
    round: Round,
    reads: Reads<M>,
    /// Unresolved local proposals, by log index.
    proposals: BTreeMap<Index, (Term, ProposalId)>,

    step: Step<M>,
    in_flight: VecDeque<Batch>,
    next_batch: u64,
    effects: VecDeque<Effect<M>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum RoleState {
    Follower,
    PreCandidate,
    Candidate,
    Leader,
}

/// The changes and messages of the current step that have not been emitted yet.
#[derive(Clone, Debug, Hash)]
struct Step<M> {
    hard: bool,
    snapshot: bool,
    sync: bool,
    send_now: Vec<(M, Message<M>)>,
    send_when_durable: Vec<(M, Message<M>)>,
}

impl<M> Default for Step<M> {
    fn default() -> Self {
        Self {
            hard: false,
            snapshot: false,
            sync: false,
            send_now: Vec::new(),
            send_when_durable: Vec::new(),
        }
    }
}

/// A `Persist` batch that is not yet durable.
#[derive(Clone, Debug, Hash)]
struct Batch {
    number: u64,
    /// The last index and term on disk after this batch, if it writes entries or a snapshot.
    log_end: Option<(Index, Term)>,
    term: Term,
}

impl<M: MemberId> RaftNode<M> {
    /// Restores a node from its persistent state.
    ///
    /// `seed` is the only source of randomness. It should differ between nodes and between
    /// restarts.
    ///
    /// # Errors
    /// [`DamagedLog`] if `stored` is not a valid log.
    pub fn restore(
        id: M,
        seed: u64,
        now: Time,
        stored: Stored<M>,
        tuning: Tuning,
    ) -> Result<Self, DamagedLog> {
        stored.check()?;
        let Stored {
            mut hard,
            snapshot,
            entries,
        } = stored;
        let base = snapshot.index;
        let mut configurations = Configurations::new(base, snapshot.members.clone());
        for entry in &entries {
            if let Payload::Change(members) = &entry.payload {
                configurations.push(entry.index, members.clone());
            }
        }
        let log = Log::new(snapshot, entries);
        let last = log.last();
        hard.commit = hard.commit.clamp(base, last);
        let mut group = Self {
            id,
            tuning,
            random: Random::new(seed),
            planted: Planted::default(),
            now,
            durable_term: hard.term,
            hard,
            log,
            configurations,
            applying: base,
            durable: last,
            role: RoleState::Follower,
            leader: None,
            leader_heard: None,
            votes: BTreeMap::new(),
            election_at: now,
            heartbeat_at: now,
            quorum_check_at: now,
            commit_due: None,
            peers: BTreeMap::new(),
            transfer: None,
            round: Round::default(),
            reads: Reads::default(),
            proposals: BTreeMap::new(),
            step: Step::default(),
            in_flight: VecDeque::new(),
            next_batch: 1,
            effects: VecDeque::new(),
        };
        group.reset_election_timer();
        if group.has_quorum(|node| node == id) {
            group.election_at = now; // a sole voter can campaign immediately
        }
        group.emit_effects();
        Ok(group)
    }

    /// Handles one input. Poll all effects afterwards.
    pub fn handle(&mut self, now: Time, input: Input<M>) {
        self.now = now;
        match input {
            Input::Wake => self.wake(),
            Input::Received { from, message } => self.received(from, message),
            Input::Persisted { number } => self.persisted(number),
            Input::Propose { id, data } => {
                let taken = self.accepts_proposals();
                self.propose(id, taken.then_some(Payload::Data(data)));
            }
            Input::Change { id, change } => {
                let members = self.change(change);
                self.propose(id, members.map(Payload::Change));
            }
            Input::Read { id } => self.read(id),
            Input::Transfer { to } => self.begin_transfer(to),
            Input::Compact { index, state } => self.compact(index, state),
            Input::SnapshotLost { to } => self.snapshot_lost(to),
            Input::Flush => self.flush(),
            Input::Evict { index } => self.evict(index),
            Input::Fetched {
                to,
                prev_term,
                entries,
            } => self.fetched(to, prev_term, entries),
            Input::Committed { index, term } => self.committed(index, term),
            Input::StepDown => self.step_down(),
        }
        self.emit_effects();
        if cfg!(debug_assertions) {
            self.assert_invariants();
        }
    }

    /// Appends a command to the leader's log and returns its index, or `None` if this node is not
    /// the leader. A command that is staged while the leader does not
    /// [accept proposals](Self::accepts_proposals) is safe, but can make a leadership transfer fail.
    ///
    /// Unlike [`Input::Propose`], this neither sends nor writes anything. Follow a series of calls
    /// with [`Input::Flush`], so that the entries share one write and one append per follower. No
    /// [`Effect::Resolved`] follows: the command took effect if the entry that is applied at this
    /// index has the present term.
    pub fn stage(&mut self, data: Arc<[u8]>) -> Option<Index> {
        if self.role != RoleState::Leader {
            return None;
        }
        let index = self.log.last().next();
        self.log.push(Entry {
            index,
            term: self.hard.term,
            payload: Payload::Data(data),
        });
        Some(index)
    }

    /// Returns the next effect to perform, in order.
    pub fn poll_effect(&mut self) -> Option<Effect<M>> {
        self.effects.pop_front()
    }

    /// Returns when to send [`Input::Wake`], or `None` if no timer is needed.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Time> {
        match self.role {
            RoleState::Leader => Some(self.next_heartbeat().min(self.quorum_check_at)),
            _ => self.may_campaign().then_some(self.election_at),
        }
    }

    /// Injects a bug.
    #[cfg(feature = "plant")]
    pub fn plant(&mut self, defect: Plant) {
        self.planted = Planted::new(defect);
    }

    /// Asserts the invariants that hold between two steps, whatever messages have arrived.
    fn assert_invariants(&self) {
        invariant!(
            self.planted,
            self.log.base() <= self.applying && self.applying <= self.hard.commit,
            "raft-2: only committed entries are applied, and only applied ones are compacted"
        );
        invariant!(
            self.planted,
            self.hard.commit.max(self.durable) <= self.log.last(),
            "raft-7: the log has all entries that count as committed or durable"
        );
        invariant!(
            self.planted,
            self.role != RoleState::Leader || self.log.last_term() == self.hard.term,
            "raft-3: a leader's log ends with an entry of its own term"
        );
        invariant!(
            self.planted,
            self.proposals
                .keys()
                .next()
                .is_none_or(|&first| first > self.applying),
            "raft-6: a proposal is resolved when its index is applied"
        );
    }

    fn has_quorum(&self, yes: impl Fn(M) -> bool) -> bool {
        if self.planted.has(Plant::OldQuorumIgnored) {
            return self.members().leave_joint().is_quorum(yes);
        }
        self.members().is_quorum(yes)
    }

    fn others(&self) -> Vec<M> {
        let mut others = self.members().all();
        others.retain(|&node| node != self.id);
        others
    }

    /// A leader's commit index is up to date only after it has committed an entry of its own term.
    fn has_committed_in_term(&self) -> bool {
        self.log.term_at(self.hard.commit) == Some(self.hard.term)
    }

    fn wake(&mut self) {
        if self.role != RoleState::Leader {
            if self.now >= self.election_at {
                self.campaign(true, false);
            }
            return;
        }
        if self.now >= self.quorum_check_at && !self.check_quorum() {
            return self.become_follower(self.hard.term, None);
        }
        if self.transfer.is_some_and(|(_, until)| until <= self.now) {
            self.transfer = None;
        }
        if self.now >= self.next_heartbeat() {
            self.heartbeat();
        }
    }

    fn received(&mut self, from: M, message: Message<M>) {
        // INVARIANT raft-7
        if message.term >= self.hard.term && self.is_illegitimate(&message) {
            return;
        }
        let Message { term, body } = message;
        let unasked = matches!(body, Body::Vote { force: false, .. });
        // Ignore vote requests while the current leader is known to be alive.
        if unasked && term > self.hard.term && self.has_live_leader() {
            return;
        }
        if term < self.hard.term {
            return self.reject_stale_term(from, &body);
        }
        if term > self.hard.term {
            match body {
                // A pre-vote carries a term that has not started, so do not adopt it.
                Body::Vote { pre: true, .. }
                | Body::VoteReply {
                    pre: true,
                    granted: true,
                } => {}
                Body::Append { .. } | Body::Snapshot { .. } => {
                    self.become_follower(term, Some(from))
                }
                _ => self.become_follower(term, None),
            }
        }
        match body {
            Body::Vote {
                pre,
                last_index,
                last_term,
                ..
            } => {
                self.on_vote_request(from, term, pre, (last_term, last_index));
            }
            Body::VoteReply { pre, granted } => self.on_vote_response(from, pre, granted),
            Body::Append {
                prev,
                prev_term,
                entries,
                commit,
                round,
            } => {
                self.on_leader_contact(from);
                self.on_append(from, (prev, prev_term), entries, commit, round);
            }
            Body::Snapshot { snapshot, round } => {
                self.on_leader_contact(from);
                self.install(from, snapshot, round);
            }
            Body::AppendReply {
                ok,
                index,
                prev,
                round,
            } => {
                self.on_append_response(from, ok, index, prev, round);
            }
            Body::TimeoutNow => self.on_timeout_now(),
            Body::ReadAsk { id } => self.on_read_request(from, id),
            Body::ReadReply { id, at } => self.effects.push_back(Effect::ReadAt { id, at }),
        }
    }

    /// Rejects a message from an earlier term, so that its sender learns the current term.
    fn reject_stale_term(&mut self, from: M, body: &Body<M>) {
        let reply = match body {
            Body::Append { prev, .. } => refusal(*prev),
            Body::Snapshot { snapshot, .. } => refusal(snapshot.index),
            Body::Vote { pre: true, .. } => Body::VoteReply {
                pre: true,
                granted: false,
            },
            _ => return,
        };
        self.send_after_persist(from, self.hard.term, reply);
    }

    /// Sends a message that does not depend on this step's writes. ORDER: it still waits until its
    /// term is durable.
    fn send(&mut self, to: M, body: Body<M>) {
        let message = Message {
            term: self.hard.term,
            body,
        };
        if self.durable_term < self.hard.term && !self.planted.has(Plant::TermNotAwaited) {
            self.step.send_when_durable.push((to, message));
        } else {
            self.step.send_now.push((to, message));
        }
    }

    /// ORDER: sends a message once all writes up to and including this step are durable.
    fn send_after_persist(&mut self, to: M, term: Term, body: Body<M>) {
        self.step
            .send_when_durable
            .push((to, Message { term, body }));
    }

    fn hard_changed(&mut self) {
        self.step.hard = true;
        self.step.sync = true;
    }

    fn learn_commit(&mut self, commit: Index) {
        if commit > self.hard.commit {
            self.hard.commit = commit;
            self.step.hard = true;
        }
    }

    fn persisted(&mut self, number: u64) {
        while let Some(batch) = self.in_flight.pop_front_if(|batch| batch.number <= number) {
            self.durable_term = self.durable_term.max(batch.term);
            if let Some((index, term)) = batch.log_end
                && self.log.term_at(index) == Some(term)
            {
                self.durable = self.durable.max(index);
            }
        }
        match self.role {
            RoleState::Candidate => self.count_own_vote(),
            RoleState::Leader => self.advance_commit(),
            RoleState::Follower | RoleState::PreCandidate => {}
        }
    }

    /// Appends a proposal to the log, or rejects it if `payload` is `None`.
    fn propose(&mut self, id: ProposalId, payload: Option<Payload<M>>) {
        let Some(payload) = payload else {
            return self.resolved(id, Outcome::NotApplied);
        };
        let index = self.append(payload);
        self.proposals.insert(index, (self.hard.term, id));
        self.advance_commit();
    }

    fn resolved(&mut self, id: ProposalId, outcome: Outcome) {
        self.effects.push_back(Effect::Resolved { id, outcome });
    }

    /// Turns the changes of this step into effects, in the order in which they must be performed.
    fn emit_effects(&mut self) {
        for (to, message) in self.step.send_now.drain(..) {
            self.effects.push_back(Effect::Send { to, message });
        }
        let entries = self.log.take_unwritten();
        let writes = self.step.hard || self.step.snapshot || !entries.is_empty();
        let has_deferred = !self.step.send_when_durable.is_empty();
        // A message that depends on durable state must also wait for the batches of earlier steps.
        if writes || (has_deferred && !self.in_flight.is_empty()) {
            self.persist(entries);
        } else {
            for (to, message) in self.step.send_when_durable.drain(..) {
                self.effects.push_back(Effect::Send { to, message });
            }
        }
        (self.step.hard, self.step.snapshot, self.step.sync) = (false, false, false);
        self.emit_committed();
    }

    fn persist(&mut self, entries: Vec<Entry<M>>) {
        let number = self.next_batch;
        self.next_batch += 1;
        let snapshot = self.step.snapshot.then(|| self.log.snapshot().clone());
        let snapshot_end = snapshot
            .as_ref()
            .map(|snapshot| (snapshot.index, snapshot.term));
        let entries_end = entries.last().map(|entry| (entry.index, entry.term));
        self.in_flight.push_back(Batch {
            number,
            log_end: entries_end.or(snapshot_end),
            term: self.hard.term,
        });
        self.effects.push_back(Effect::Persist(Persist {
            number,
            hard: self.step.hard.then_some(self.hard),
            sync: self.step.sync || !entries.is_empty(),
            entries,
            snapshot,
            then_send: core::mem::take(&mut self.step.send_when_durable),
        }));
    }

    fn emit_committed(&mut self) {
        let durable = if self.planted.has(Plant::ApplyBeforeDurable) {
            self.log.last()
        } else {
            self.durable
        };
        let ready = match self.planted.has(Plant::ApplyBeforeCommit) {
            true => durable,
            false => self.hard.commit.min(durable),
        };
        if ready <= self.applying {
            return;
        }
        let entries = self.log.between(self.applying, ready);
        self.applying = ready;
        let proposed = entries.iter().take_while(|_| !self.proposals.is_empty());
        let terms: Vec<_> = proposed.map(|entry| (entry.index, entry.term)).collect();
        self.effects.push_back(Effect::Apply(entries));
        for (index, term) in terms {
            let Some((proposed_in, id)) = self.proposals.remove(&index) else {
                continue;
            };
            // INVARIANT raft-6: if another entry was committed at this index, the proposal can
            // never be applied (raft-2).
            let outcome = if proposed_in == term {
                Outcome::Applied(index)
            } else {
                Outcome::NotApplied
            };
            self.resolved(id, outcome);
        }
    }
}

fn refusal<M>(prev: Index) -> Body<M> {
    Body::AppendReply {
        ok: false,
        index: Index::ZERO,
        prev,
        round: Round::default(),
    }
}

impl<M: MemberId> fmt::Debug for RaftNode<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftNode")
            .field("id", &self.id)
            .field("status", &self.status())
            .finish_non_exhaustive()
    }
}
