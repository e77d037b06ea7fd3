//! Replaces a damaged copy while it remains a member of its group.
//!
//! Entries set rows without reading them, so a damaged copy can still vote and store the log. It only
//! stops serving: a leader hands over, and a follower redirects its requests. The follower answers
//! each heartbeat with the end of its log. The leader withholds further entries, and sends a snapshot
//! as soon as its stored state includes that end. The member thus loses no vote and no entry, and two
//! damaged copies can heal from one intact copy at the same time. Without an intact copy, the leader
//! assembles the snapshot (`assembly`).
//!
//! # Invariants
//! The numbers in parentheses refer to `docs/internals/invariants.md`.
//!
//! - `healing-1` (1): a snapshot replaces a damaged copy only if it includes every entry of that copy
//!   that may be committed.
//! - `healing-2` (27): a new member replaces a voter on its node only if the other voters are a quorum.

use std::time::Duration;

use ringwood_protocol::Time;
use ringwood_protocol::raft::Index;

use super::leadership::{Leadership, Patient, Pause};
use super::{Replica, Turn};
use crate::group::message::Body;
use crate::injected_bugs::{Plant, is_planted};
use crate::log::{CopyRecord, Member, Position};
use crate::model::Error;

/// A damaged copy campaigns this many election timeouts later than the others. It wins only if they
/// lack entries or are damaged too. The delay doubles for a copy that has failed to lead.
pub(super) const CAMPAIGN_DELAY: u32 = 4;
/// While its snapshot cannot start, a follower gets entries for the last third of each such period.
/// The leader may need the follower to commit the entries that the snapshot must include.
const WAITING_PERIOD: Duration = Duration::from_secs(3);
/// A damaged leader waits this long for an absent voter before it heals a follower that the quorum
/// needs, because no write commits during that transfer.
const ABSENT_VOTER_PATIENCE: Duration = Duration::from_mins(1);

impl Replica {
    pub(in super::super) fn review_health(&mut self, turn: &mut Turn<'_>) {
        let (store, record) = (&self.host.store, self.record());
        let is_due = store.take_comparison(record.group);
        self.is_damaged = store.is_damaged(record.slot);
        if self.is_damaged {
            self.stay_awake(turn);
            self.redirect_requests(turn);
        } else if is_due {
            self.start_comparison(turn);
        }
    }

    /// Returns whether this copy is damaged, and no other copy has made up for that.
    #[inline]
    pub(in super::super) fn cannot_heal(&self) -> bool {
        let is_stuck =
            |one: &Leadership| one.assembler.is_stuck() && !self.has_intact_follower(one);
        self.is_damaged
            && (self.is_alone()
                || self.has_failed_to_lead
                || self.leadership.as_ref().is_some_and(is_stuck))
    }

    /// Returns whether a follower without known damage is current, or can catch up from the log.
    fn has_intact_follower(&self, leadership: &Leadership) -> bool {
        let needed = if leadership.assembler.has_failed_read {
            self.storage.stored()
        } else {
            self.record().floor.index
        };
        self.raft.followers().any(|one| {
            one.is_active
                && one.matched >= needed.max(Index::new(1))
                && !leadership.patients.contains_key(&one.id)
        })
    }

    /// Ends a leadership whose leases or transactions are unreadable. The copy stays open, because the next
    /// leader may need its vote. It closes after a repeated failure that the healer does not treat.
    #[cold]
    pub(super) fn on_failed_lead(&mut self, error: Error, turn: &mut Turn<'_>) {
        if self.is_damaged || !self.has_failed_to_lead {
            self.step_down(turn);
        }
        self.has_failed_to_lead = true;
        if self.leadership.is_some() {
            self.failure.get_or_insert(error);
            self.resign(turn.time(), turn.out);
        }
    }

    /// Offers the leadership to the first voter that can take it.
    #[cold]
    pub(super) fn hand_over(&mut self, turn: &mut Turn<'_>) {
        // The group must keep its timers running, because a transfer can fail and must then be repeated.
        self.clock.wake(turn.time());
        for voter in self.raft.members().voters().to_vec() {
            if self.transfer(voter.node, turn) {
                break;
            }
        }
    }

    #[cold]
    pub(super) fn ask_for_snapshot(&mut self, leader: Member, turn: &mut Turn<'_>) {
        self.clock.wake(turn.time());
        let last = self.log_end();
        self.send(leader, Body::Damaged { last }, turn);
    }

    /// INVARIANT healing-1: returns whether the snapshot `new` may replace this damaged copy.
    ///
    /// The snapshot must include every entry of this log that may be committed. It may be shorter than this
    /// log if its last entry has a later term, because no entry of an earlier term can be committed after
    /// that one.
    pub(super) fn is_healed_by(&self, new: &CopyRecord) -> bool {
        let (own, new) = (self.log_end(), new.last);
        let is_included = (own.term, own.index) <= (new.term, new.index);
        self.is_damaged && (is_included || is_planted(Plant::HealingDropsEntries))
    }

    /// On the leader, handles the request of a damaged follower whose log ends at `last`.
    pub(super) fn on_damaged(&mut self, from: Member, last: Position, turn: &mut Turn<'_>) {
        let (now, stored) = (turn.time(), self.storage.stored());
        let until = now.after(self.host.settings.election);
        self.clock.wake(now);
        let must_assemble = self.must_assemble();
        let assembly_delay = self.assembly_delay(from);
        let Some(leadership) = &mut self.leadership else {
            return;
        };
        let patient = leadership
            .patients
            .entry(from)
            .or_insert(Patient { since: now, until });
        patient.until = until;
        let is_due = now.since(patient.since) >= assembly_delay;
        let has_source = !must_assemble || (is_due && leadership.assembler.may_start(now));
        let can_heal = leadership.is_serving && has_source && !leadership.full.contains_key(&from);
        let awaits_snapshot = can_heal && is_withholding(patient.since, now);
        if !leadership.snapshots.contains_key(&from) && !awaits_snapshot {
            leadership.paused.remove(&from);
            return;
        }
        if is_planted(Plant::HealingDropsEntries) {
            return self.start_snapshot(from, turn);
        }
        let pause = leadership.paused.entry(from).or_insert(Pause {
            until,
            beat_at: now,
        });
        pause.until = until;
        // The follower accepts only a snapshot that has all its entries that may be committed (see
        // `is_healed_by`). The stored state must reach the end of its log, or have an entry of a later term.
        if last.index <= stored || (last.term < leadership.term && leadership.inherited < stored) {
            self.start_snapshot(from, turn);
            // Without a permit to send, there is no reason to withhold entries.
            if let Some(leadership) = self
                .leadership
                .as_mut()
                .filter(|one| !one.snapshots.contains_key(&from))
            {
                leadership.paused.remove(&from);
            }
        }
    }

    /// INVARIANT healing-2: returns whether the snapshot for `successor` must wait, because the quorum needs
    /// the earlier member on the same node.
    ///
    /// The earlier member's copy could not be opened, but may have recovered since. The snapshot would delete
    /// that copy, and the successor becomes a voter only if the remaining voters can commit the change.
    pub(super) fn needs_predecessor_of(&self, successor: Member) -> bool {
        // A new leader takes every follower for active at first.
        let confirmed = self
            .raft
            .followers()
            .filter(|one| one.is_active && one.matched > Index::ZERO);
        let active = Vec::from_iter(confirmed.map(|one| one.id));
        let receivers = || self.leadership.iter().flat_map(|one| one.snapshots.keys());
        let stays = |&&voter: &&Member| {
            let mut rivals = receivers().chain(&active).chain([&successor]);
            voter == self.record().member
                || (active.contains(&voter) && !rivals.any(|one| one.succeeds(voter)))
        };
        let members = self.raft.members();
        [members.voters(), members.outgoing()].iter().any(|voters| {
            voters.iter().any(|&one| successor.succeeds(one))
                && 2 * voters.iter().filter(stays).count() <= voters.len()
        })
    }

    /// Returns how long a damaged leader tries to hand over before it assembles a snapshot for `patient`.
    fn assembly_delay(&self, patient: Member) -> Duration {
        let voters = self.raft.members().voters();
        let others = self
            .raft
            .followers()
            .filter(|one| one.is_active && one.id != patient && voters.contains(&one.id));
        if 2 * (1 + others.count()) > voters.len() {
            WAITING_PERIOD
        } else {
            ABSENT_VOTER_PATIENCE
        }
    }

    fn log_end(&self) -> Position {
        let index = self.raft.last();
        let term = self.raft.term_at(index).unwrap_or(self.hard_state().term);
        Position { index, term }
    }
}

fn is_withholding(since: Time, now: Time) -> bool {
    let period = WAITING_PERIOD.as_millis();
    now.since(since).as_millis() % period < period / 3 * 2
}
