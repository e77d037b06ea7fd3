//! Assembles a snapshot of a shard from several replicas, when the leader's own copy is partly unreadable.
//!
//! A leader with damaged files usually transfers the leadership to another voter. It cannot if the other
//! up-to-date voters are damaged too, and then no single copy can supply a snapshot. The copies may be
//! damaged in different places, however. If the leader cannot read the keys `f` to `h`, and a follower cannot
//! read `p` to `r`, the leader reads up to `f` from its own copy, then up to `p` from the follower, and the
//! rest from its own copy again.
//!
//! 1. The leader asks every up-to-date copy, including its own, to *hold* its state at the leader's commit
//!    index: to keep an engine snapshot of exactly that state (see `lending`). These copies are the
//!    *sources*.
//! 2. It requests the rows from one source, a chunk at a time. Each response is a *piece*.
//! 3. If that source cannot read the next row, or does not respond, the leader continues at the same key with
//!    the next source.
//! 4. It forwards the pieces as an ordinary snapshot, but without the history of log entries that watches
//!    read. The receiver can be one of the sources, so two damaged copies can repair each other.
//!
//! If no source can read some key, the attempt ends and all copies keep serving. Later attempts try that key
//! first, so that they do not transfer the rows before it in vain.
//!
//! # Invariants
//! The numbers in parentheses refer to `docs/internals/invariants.md`.
//!
//! - `assembly-1` (30): all rows of an assembled snapshot are from the state at one committed index.
//! - `assembly-2` (1): the pieces of an assembled snapshot cover all keys without a gap.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use ringwood_protocol::Time;
use ringwood_protocol::raft::Index;

use super::{Replica, Turn};
use crate::group::message::Body;
use crate::log::Member;
use crate::model::Error;
use crate::snapshot::{Content, Cursor, SnapshotPiece};

/// The interval at which the holds are renewed and an unanswered request is repeated.
const RESEND: Duration = Duration::from_secs(1);
/// A source is skipped after this many unanswered requests.
const REQUESTS_MAX: u32 = 4;
/// The pause after a failed attempt doubles within these limits.
const RETRY_MIN: Duration = Duration::from_secs(2);
const RETRY_MAX: Duration = Duration::from_secs(30);

/// A leader's attempts to assemble snapshots. At most one runs at a time.
#[derive(Debug, Default)]
pub(super) struct Assembler {
    running: Option<Box<Assembly>>,
    /// Whether a read for a follower has failed since the last assembled snapshot.
    pub(super) has_failed_read: bool,
    /// The key at which the last attempt failed.
    stuck_at: Option<Bytes>,
    retry_delay: Duration,
    retry_at: Time,
}

#[derive(Debug)]
struct Assembly {
    to: Member,
    index: Index,
    /// The copies that hold their state. The first one is asked.
    sources: VecDeque<Member>,
    next: Next,
    /// Present while the transfer waits for its next chunk.
    cursor: Option<Box<Cursor>>,
    /// The number of sources that have failed at the present key.
    failures: usize,
    /// The number of requests for the present key to the present source.
    requests: u32,
    resend_at: Time,
    renew_at: Time,
}

#[derive(Debug)]
enum Next {
    /// Tests whether any source can read this key.
    Probe(Bytes),
    Offer,
    Rows(Bytes),
    End,
}

impl Assembler {
    pub(super) fn may_start(&self, now: Time) -> bool {
        self.running.is_none() && self.retry_at <= now
    }

    /// Returns whether no source has supplied the key at which the last attempt failed.
    pub(super) fn is_stuck(&self) -> bool {
        self.stuck_at.is_some()
            && self
                .running
                .as_ref()
                .is_none_or(|one| matches!(one.next, Next::Probe(_)))
    }

    /// Returns the index of the snapshot that is being assembled for `to`.
    pub(super) fn index_for(&self, to: Member) -> Option<Index> {
        let assembly = self.running.as_ref().filter(|one| one.to == to);
        assembly.map(|one| one.index)
    }

    /// Ends the attempt for `to`, whose transfer is over.
    pub(super) fn forget(&mut self, to: Member) {
        if self.index_for(to).is_some() {
            *self = Self::default();
        }
    }
}

impl Assembly {
    fn wanted_key(&self) -> Option<&Bytes> {
        match &self.next {
            Next::Probe(key) | Next::Rows(key) if self.cursor.is_some() => Some(key),
            _ => None,
        }
    }

    fn skip_source(&mut self) {
        self.sources.rotate_left(1);
        self.failures += 1;
        self.requests = 0;
    }
}

impl Replica {
    /// Returns whether this leader's copy may be unable to supply a whole snapshot.
    pub(super) fn must_assemble(&self) -> bool {
        self.is_damaged
            || self
                .leadership
                .as_ref()
                .is_some_and(|one| one.assembler.has_failed_read)
    }

    /// Handles a failed read of entries or rows for a follower. The copy keeps serving, and the engine
    /// reports a damaged file to the node's healer.
    pub(super) fn on_failed_read(&mut self, error: &Error) {
        if !self.must_assemble() {
            tracing::warn!(
                group = %self.record().group, %error,
                "cannot read the data that another copy of the shard needs; assembling a snapshot from all copies"
            );
        }
        if let Some(leadership) = &mut self.leadership {
            leadership.assembler.has_failed_read = true;
        }
    }

    /// Starts to supply the chunks of the new transfer to `to`.
    pub(super) fn start_assembly(&mut self, to: Member) {
        let index = self.hard_state().commit.max(self.newest_state());
        let record = self.storage.log.record();
        let Some(leadership) = &mut self.leadership else {
            return;
        };
        let mut lenders = Vec::from_iter(self.raft.followers().filter(|one| {
            one.is_active
                && one.matched >= record.floor.index.max(Index::new(1))
                && (one.id != to || leadership.patients.contains_key(&to))
        }));
        lenders.sort_by_key(|one| Reverse(one.matched));
        let mut sources = VecDeque::from([record.member]);
        sources.extend(lenders.iter().map(|one| one.id));
        let assembler = &mut leadership.assembler;
        assembler.running = Some(Box::new(Assembly {
            to,
            index,
            sources,
            next: assembler.stuck_at.clone().map_or(Next::Offer, Next::Probe),
            cursor: None,
            failures: 0,
            requests: 0,
            resend_at: Time::ZERO,
            renew_at: Time::ZERO,
        }));
    }

    /// Keeps the cursor of the transfer to `to` if its snapshot is being assembled. Otherwise returns the
    /// cursor, and the caller reads the next chunk from this copy.
    pub(super) fn claim_cursor(&mut self, to: Member, cursor: Box<Cursor>) -> Option<Box<Cursor>> {
        match self.assembly().filter(|one| one.to == to) {
            Some(assembly) => assembly.cursor.replace(cursor),
            None => Some(cursor),
        }
    }

    /// Takes the steps that are due. The heartbeats of the leader serve as the timer.
    pub(super) fn continue_assembly(&mut self, turn: &mut Turn<'_>) {
        self.renew_holds(turn);
        let held = self.hold.as_ref().and_then(|hold| hold.state.as_ref());
        let is_holding = self.hold.is_some();
        let applied = held.map(|(applied, _)| applied.clone());
        let Some(assembly) = self.assembly().filter(|one| one.cursor.is_some()) else {
            return;
        };
        match (&assembly.next, applied) {
            (Next::Offer, Some(applied)) if applied.position.index == assembly.index => {
                assembly.next = Next::Rows(Bytes::new());
                let floor = applied.position;
                self.supply(Content::Offer { applied, floor }, turn);
            }
            (Next::Offer, None) if is_holding => {}
            (Next::Offer, _) => self.abandon_assembly(turn.time()),
            (Next::End, _) => self.supply(Content::end(), turn),
            (Next::Probe(_) | Next::Rows(_), _) => self.request_piece(turn),
        }
    }

    pub(super) fn on_lent(
        &mut self,
        from: Member,
        index: Index,
        start: &Bytes,
        piece: Option<SnapshotPiece>,
        turn: &mut Turn<'_>,
    ) {
        // INVARIANT assembly-1 and assembly-2: ignore a response for another index or start key. A late one
        // would mix rows of different states, or skip or repeat keys.
        let is_awaited =
            |one: &&mut Assembly| one.index == index && one.wanted_key() == Some(start);
        let Some(assembly) = self.assembly().filter(is_awaited) else {
            return;
        };
        if let Some(piece) = piece {
            assembly.failures = 0;
            assembly.requests = 0;
            if matches!(assembly.next, Next::Probe(_)) {
                assembly.next = Next::Offer;
            } else {
                assembly.next = piece.next.map_or(Next::End, Next::Rows);
                self.supply(piece.content, turn);
            }
        } else if assembly.sources[0] == from {
            assembly.skip_source();
        }
        self.continue_assembly(turn);
    }

    /// Sends a message to a member, or handles it at once if this copy is that member.
    pub(super) fn send_or_receive(&mut self, to: Member, body: Body, turn: &mut Turn<'_>) {
        if to == self.record().member {
            self.receive(to, body, turn);
        } else {
            self.send(to, body, turn);
        }
    }

    /// ORDER: the first request precedes every message with a later commit index, so that no source has
    /// passed the index yet.
    fn renew_holds(&mut self, turn: &mut Turn<'_>) {
        if let Some(assembly) = self.assembly().filter(|one| one.renew_at <= turn.time()) {
            assembly.renew_at = turn.time().after(RESEND);
            let index = assembly.index;
            for source in assembly.sources.clone() {
                self.send_or_receive(source, Body::Hold { index }, turn);
            }
        }
    }

    fn request_piece(&mut self, turn: &mut Turn<'_>) {
        let now = turn.time();
        let Some(assembly) = self
            .assembly()
            .filter(|one| one.requests == 0 || one.resend_at <= now)
        else {
            return;
        };
        if assembly.requests == REQUESTS_MAX {
            assembly.skip_source();
        }
        let has_source = assembly.failures < assembly.sources.len();
        let Some(start) = assembly.wanted_key().filter(|_| has_source).cloned() else {
            return self.abandon_assembly(now);
        };
        assembly.requests += 1;
        assembly.resend_at = now.after(RESEND);
        let source = assembly.sources[0];
        let index = assembly.index;
        self.send_or_receive(source, Body::Borrow { index, start }, turn);
    }

    fn supply(&mut self, content: Content, turn: &mut Turn<'_>) {
        if let Some(assembly) = self.assembly()
            && let Some(cursor) = assembly.cursor.take()
        {
            let to = assembly.to;
            self.on_chunk_read(to, cursor.supply(content), turn);
        }
    }

    fn abandon_assembly(&mut self, now: Time) {
        let group = self.record().group;
        let Some(leadership) = &mut self.leadership else {
            return;
        };
        let assembler = &mut leadership.assembler;
        let Some(assembly) = assembler.running.take() else {
            return;
        };
        let stuck_at = assembly.wanted_key().cloned();
        if assembler.stuck_at != stuck_at {
            tracing::error!(
                %group,
                "no current copy of the shard has supplied some of its rows, so no copy can be replaced; the other \
                 keys are still served. Start all nodes. If this lasts, `ringwood status` names the doubtful keys"
            );
        }
        assembler.stuck_at = stuck_at;
        assembler.retry_delay = (2 * assembler.retry_delay).clamp(RETRY_MIN, RETRY_MAX);
        assembler.retry_at = now.after(assembler.retry_delay);
        leadership.snapshots.remove(&assembly.to);
        leadership.paused.remove(&assembly.to);
    }

    fn assembly(&mut self) -> Option<&mut Assembly> {
        self.leadership.as_mut()?.assembler.running.as_deref_mut()
    }
}
