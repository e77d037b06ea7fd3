//! Sends and receives the messages between the members of a shard's Raft group.
//!
//! Besides passing Raft's messages on, this module has four jobs:
//! - Flow control: the leader sends no entries for a while to a follower that has dropped some.
//! - It reads from the disk the older entries that a follower needs.
//! - It sends snapshots, which do not pass through Raft.
//! - It lets an idle group *rest*, which stops its heartbeats and elections, and wakes it again.

use std::time::Duration;

use ringwood_protocol::raft::{self, Index, Input, Role};
use ringwood_types::NodeId;

use super::super::interface::Output;
use super::super::job::Done;
use super::super::message::{Body, Route, entries_of};
use super::super::mix;
use super::bulk_link::Link;
use super::leadership::Pause;
use super::{Replica, Turn};
use crate::log::{self, Command, Member};
use crate::snapshot::{ChunkRead, Outgoing, Step};

/// How long a leader sends no entries to a follower that has dropped some.
const PAUSE: Duration = Duration::from_millis(200);
/// A follower drops all messages of the leader while this many writes and responses wait for its disk.
const PENDING_MAX: usize = 4096;

impl Replica {
    pub(in super::super) fn receive(&mut self, from: Member, body: Body, turn: &mut Turn<'_>) {
        let (now, raft_now) = (turn.time(), self.clock.read(turn.time()));
        let is_known = self.raft.members().contains(from);
        match (body, &mut self.leadership) {
            (Body::Raft { message, is_needed }, _) => {
                self.receive_raft(from, message, is_needed, turn);
            }
            (Body::Rest { term, commit }, None) => {
                let hard = self.hard_state();
                let is_current = self.raft.leader() == Some(from) && hard.term == term;
                if is_current && hard.commit >= commit && self.leader_heard.is_some() {
                    self.clock.rest(now);
                }
            }
            (Body::Wake, _) => drop(self.clock.wake(now)),
            (Body::Damaged { last }, Some(_)) if is_known => self.on_damaged(from, last, turn),
            (Body::Compare { index }, None) if is_known => self.on_compare(index, turn),
            (Body::Digest { index, digest }, _) if is_known => {
                self.on_digest(from, (index, digest), turn)
            }
            (Body::Hold { index }, _) if self.raft.leader() == Some(from) => {
                self.hold_state(index, turn)
            }
            (Body::Borrow { index, start }, _) if is_known => self.lend(from, index, start, turn),
            (
                Body::Lent {
                    index,
                    start,
                    piece,
                },
                Some(_),
            ) if is_known => self.on_lent(from, index, &start, piece, turn),
            (Body::Missing { is_damaged: true }, Some(leadership)) if is_known => {
                leadership.damaged.insert(from);
                self.wake(turn);
            }
            (Body::Missing { is_damaged: false }, Some(_)) => self.start_snapshot(from, turn),
            (Body::Full, Some(leadership)) if is_known => {
                let until = raft_now.after(self.host.settings.election);
                leadership.full.insert(from, until);
            }
            (Body::Busy, Some(leadership)) if is_known => {
                let (until, beat_at) = (now.after(PAUSE), now);
                (leadership.paused.entry(from)).or_insert(Pause { until, beat_at });
            }
            (Body::Order { order }, _) => self.on_order(from, order, turn),
            (Body::Confirmation { confirmation }, Some(leadership)) => {
                if let Some(loading) = &mut leadership.loading {
                    loading.on_confirmation(now, from, confirmation);
                }
            }
            (Body::Receipt { receipt }, Some(leadership)) => {
                if let Some(snapshot) = leadership.snapshots.get_mut(&from) {
                    snapshot.on_receipt(now, receipt);
                }
                self.continue_snapshot(from, turn);
            }
            _ => {}
        }
    }

    fn receive_raft(
        &mut self,
        from: Member,
        message: raft::Message<Member>,
        is_needed: bool,
        turn: &mut Turn<'_>,
    ) {
        let is_of_leader = message.is_of_leader();
        match message.body {
            // A group never sends a snapshot through Raft.
            raft::Body::Snapshot { .. } => return,
            raft::Body::TimeoutNow if self.is_damaged => return,
            // The response to the last heartbeat must not end the rest that follows it.
            raft::Body::AppendReply {
                ok: true, index, ..
            } => {
                if let Some(leadership) = &mut self.leadership
                    && leadership.bulk_link.was_used
                {
                    let term = self.raft.term_at(index);
                    leadership
                        .bulk_link
                        .on_confirmed(turn.time(), from, index, term);
                    // A late heartbeat on the bulk link has woken the follower, which would start an election.
                    if self.clock.is_resting() {
                        let hard = self.hard_state();
                        let (term, commit) = (hard.term, hard.commit);
                        self.send(from, Body::Rest { term, commit }, turn);
                    }
                }
            }
            _ if is_of_leader => drop(self.clock.wake(turn.time())),
            _ => self.stay_awake(turn),
        }
        if let raft::Body::Append { commit, .. } = message.body
            && message.term >= self.hard_state().term
        {
            self.lag
                .on_append(commit, self.storage.applied().position.index);
        }
        if is_of_leader && !self.admits(from, &message, is_needed, turn) {
            return self.send(from, Body::Busy, turn);
        }
        self.handle(Input::Received { from, message }, turn);
        if is_of_leader && self.raft.leader() == Some(from) {
            self.leader_heard = Some(self.clock.read(turn.time()));
            if self.is_damaged {
                self.ask_for_snapshot(from, turn);
            }
        }
    }

    /// Returns whether the memory and the disk of this follower can take the entries of an append.
    ///
    /// A full disk takes new data only if the quorum needs this follower. The leader then refuses
    /// further data, but no delete can commit before the entries that it has already appended.
    fn admits(
        &mut self,
        from: Member,
        append: &raft::Message<Member>,
        is_needed: bool,
        turn: &mut Turn<'_>,
    ) -> bool {
        let entries = entries_of(append);
        let is_full = self.host.store.db.is_disk_full();
        if is_full {
            self.send(from, Body::Full, turn);
        } else {
            self.accepted_when_full = 0;
        }
        if self.raft.pending_batches() >= PENDING_MAX {
            return false;
        }
        if entries.is_empty() {
            return true;
        }
        if self.storage.is_backlogged() {
            return false;
        }
        if is_full {
            let grows = |entry: &&log::Entry| {
                matches!(
                    Command::of(entry),
                    Ok(Some(Command::Effects { grows: true, .. }))
                )
            };
            let growth: usize = entries.iter().filter(grows).map(log::entry_len).sum();
            let allowance = 2 * self.host.settings.backlog_len_max;
            if growth > 0 && (!is_needed || self.accepted_when_full >= allowance) {
                return false;
            }
            self.accepted_when_full += growth;
        }
        true
    }

    /// Sends a message of Raft. A paused follower gets no entries, and only enough heartbeats to keep
    /// it from starting an election.
    pub(super) fn send_raft(
        &mut self,
        to: Member,
        mut message: raft::Message<Member>,
        turn: &mut Turn<'_>,
    ) {
        if let Some(leadership) = &mut self.leadership
            && let Some(pause) = leadership.paused.get_mut(&to)
            && let raft::Body::Append { entries, .. } = &mut message.body
            && !entries.is_empty()
        {
            // A follower that lends rows for its own snapshot must reach the index of that snapshot.
            let needed = leadership.assembler.index_for(to);
            entries.retain(|entry| Some(entry.index) <= needed);
            if entries.is_empty() && turn.time() < pause.beat_at {
                return;
            }
            pause.beat_at = turn.time().after(self.host.settings.heartbeat);
        }
        let is_needed = self.is_quorum_full();
        if let Some(leadership) = &self.leadership {
            let len_max = self.host.settings.short_entry_len_max;
            let is_large = entries_of(&message)
                .iter()
                .any(|one| log::entry_len(one) > len_max);
            if is_large || leadership.bulk_link.is_in_use() {
                return self.send_on_chosen_link(to, message, is_large, turn);
            }
        }
        self.send(to, Body::Raft { message, is_needed }, turn);
    }

    #[cold]
    fn send_on_chosen_link(
        &mut self,
        to: Member,
        message: raft::Message<Member>,
        is_large: bool,
        turn: &mut Turn<'_>,
    ) {
        // The bulk link cannot carry the messages for a relay.
        let may_be_relayed =
            turn.config.group.spans_regions() && !self.raft.members().has_voter(to);
        let link = match &mut self.leadership {
            Some(leadership) if leadership.term == message.term => {
                leadership
                    .bulk_link
                    .choose(turn.time(), to, &message, is_large && !may_be_relayed)
            }
            _ => Link::Requests,
        };
        let (route, is_needed) = (self.route(to), self.is_quorum_full());
        let carry = |message| route.carry(Body::Raft { message, is_needed });
        match link {
            Link::Requests => turn.out.messages.push(carry(message)),
            Link::Bulk => turn.out.bulk_messages.push(carry(message)),
            Link::Both(heartbeat) => {
                turn.out.messages.push(carry(heartbeat));
                turn.out.bulk_messages.push(carry(message));
            }
        }
    }

    pub(super) fn send(&self, to: Member, body: Body, turn: &mut Turn<'_>) {
        turn.out.messages.push(self.route(to).carry(body));
    }

    const fn route(&self, to: Member) -> Route {
        Route {
            generation: self.record().generation,
            from: self.record().member,
            to,
        }
    }

    /// Reads the entries that a follower needs from the history.
    pub(super) fn fetch(&mut self, to: Member, from: Index, turn: &mut Turn<'_>) {
        if from <= self.record().floor.index {
            return self.start_snapshot(to, turn);
        }
        let (store, slot) = (self.host.store.clone(), self.record().slot);
        let range = (from.previous(), self.storage.applied().position.index);
        let len_max = self.host.settings.message_len_max;
        self.start_job(turn.out, move || Done::Entries {
            to,
            result: store.suffix(slot, range, len_max),
        });
    }

    /// Starts to send a snapshot if possible. The follower's next response causes another attempt.
    pub(super) fn start_snapshot(&mut self, to: Member, turn: &mut Turn<'_>) {
        if self.needs_predecessor_of(to) {
            return;
        }
        let must_assemble = self.must_assemble();
        let chunk_len = self.host.settings.chunk_len();
        let record = self.storage.log.record();
        let Some(leadership) = &mut self.leadership else {
            return;
        };
        // The snapshot must include the entry that added the member.
        let is_member = self.raft.members().contains(to) && to.joined <= self.storage.stored();
        if !is_member || leadership.snapshots.contains_key(&to) {
            return;
        }
        // During a load, the copies can have different keys at the same index.
        if must_assemble
            && (leadership.loading.is_some() || !leadership.assembler.may_start(turn.time()))
        {
            return;
        }
        let Some(permit) = self.host.sending.acquire(&turn.config.group, to.host()) else {
            return;
        };
        self.snapshots_started += 1;
        let snapshot = Outgoing::start(
            &self.host.store,
            record.slot,
            mix(self.token, self.snapshots_started),
            self.storage.stored(),
            self.storage.snapshot_floor(),
            chunk_len,
            permit,
        );
        leadership.snapshots.insert(to, snapshot);
        if must_assemble {
            self.start_assembly(to);
        }
        self.clock.wake(turn.time());
        self.continue_snapshot(to, turn);
    }

    pub(super) fn on_chunk_read(&mut self, to: Member, read: ChunkRead, turn: &mut Turn<'_>) {
        if let Some(snapshot) = self.snapshot_to(to) {
            if let Err(error) = snapshot.on_read(turn.time(), read) {
                self.on_failed_read(&error);
            }
            self.continue_snapshot(to, turn);
        }
    }

    pub(super) fn continue_snapshot(&mut self, to: Member, turn: &mut Turn<'_>) {
        while let Some(step) = self.snapshot_to(to).and_then(|one| one.poll(turn.time())) {
            match step {
                Step::Read(cursor) => {
                    if let Some(cursor) = self.claim_cursor(to, cursor) {
                        self.start_job(turn.out, move || Done::Chunk {
                            to,
                            read: cursor.read(),
                        });
                    }
                }
                Step::Send(chunk) => self.send(to, Body::Chunk { chunk }, turn),
            }
        }
        self.continue_assembly(turn);
    }

    fn snapshot_to(&mut self, to: Member) -> Option<&mut Outgoing> {
        self.leadership.as_mut()?.snapshots.get_mut(&to)
    }

    /// Wakes the group because its configuration or one of its nodes has changed.
    pub(in super::super) fn wake(&mut self, turn: &mut Turn<'_>) {
        self.stay_awake(turn);
        if let Some(leadership) = &mut self.leadership {
            leadership.is_on_target = false;
        }
    }

    /// Ends or postpones the rest. A follower that wakes needs heartbeats, so it wakes its leader.
    pub(super) fn stay_awake(&mut self, turn: &mut Turn<'_>) {
        if self.clock.wake(turn.time())
            && self.raft.role() == Role::Follower
            && let Some(leader) = self.raft.leader()
        {
            self.send(leader, Body::Wake, turn);
        }
    }

    /// Wakes the followers of a leader that closes. Its node stays reachable, so they would not
    /// notice otherwise.
    pub(super) fn wake_followers(&self, out: &mut Output) {
        let routes = self.raft.followers().map(|one| self.route(one.id));
        (out.messages).extend(routes.map(|route| route.carry(Body::Wake)));
    }

    pub(in super::super) fn peer_lost(&mut self, node: NodeId, turn: &mut Turn<'_>) {
        if self.leadership.is_some() {
            self.wake(turn);
        } else if self.raft.leader().is_some_and(|leader| leader.node == node) {
            self.clock.wake(turn.time());
            // Skip the fixed part of the election timeout. The random part stays, so that the
            // followers do not all campaign at once.
            if let Some(heard) = self.leader_heard.take() {
                let silence = self.clock.read(turn.time()).since(heard);
                (self.clock).advance(self.host.settings.election.saturating_sub(silence));
            }
        }
    }

    /// Lets the group rest if it is idle, and every member either has the whole log or is lost.
    pub(super) fn rest_if_idle(&mut self, turn: &mut Turn<'_>) {
        let settings = &self.host.settings;
        let raft_now = self.clock.read(turn.time());
        // A learner starts no election, so nothing else makes it forget a silent leader.
        (self.leader_heard).take_if(|heard| raft_now.since(*heard) > 2 * settings.election);
        // Stay awake for long enough to learn which followers respond.
        let is_idle = self.clock.idle_time(turn.time()) >= settings.election + settings.heartbeat;
        if !is_idle || self.clock.is_resting() || self.is_alone() {
            return;
        }
        let (hard, last) = (self.hard_state(), self.raft.last());
        let is_settled = self.leadership.as_ref().is_some_and(|one| one.is_settled());
        let is_at_ease = |follower: raft::Follower<Member>| match follower.is_active {
            true => follower.matched == last,
            false => turn.lost.contains(&follower.id.node),
        };
        let active = || self.raft.followers().filter(|follower| follower.is_active);
        let voters = self.raft.members().voters();
        let active_voters = active().filter(|one| voters.contains(&one.id)).count();
        let may_rest = is_settled
            && hard.commit == last
            && self.barriers.is_empty()
            && self.raft.accepts_proposals()
            && self.raft.followers().all(is_at_ease)
            && 2 * (1 + active_voters) > voters.len();
        if may_rest {
            let (term, commit) = (hard.term, hard.commit);
            for follower in active() {
                self.send(follower.id, Body::Rest { term, commit }, turn);
            }
            self.clock.rest(turn.time());
        }
    }
}
