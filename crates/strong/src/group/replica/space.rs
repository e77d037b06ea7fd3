//! Decides whether a leader refuses a write because of full disks.
//!
//! A leader stores no new data while its own disk is full, or while it has no quorum with space.
//! Either state can be brief: the driver hands over the groups of a full node at its next tick, and a
//! follower that is slow to respond may still have space. A refusal has no effect, so the leader then
//! makes the sender try again instead of reporting the full disk.

use std::time::Duration;

use super::{Replica, Turn};
use crate::commit::{Message, Vote};
use crate::injected_bugs::{Plant, is_planted};
use crate::log::Member;
use crate::model::Error;
use crate::shard::Output;

/// A leader defers its refusals for at most this long, in case the voters with space cannot take over.
/// This allows a second handover after a failed one, and is below the default timeout of a request.
const DEFERRAL_MAX: Duration = Duration::from_secs(7);

impl Replica {
    /// Returns whether every responsive quorum includes a follower whose disk is full.
    pub(super) fn is_quorum_full(&self) -> bool {
        let Some(leadership) = self.leadership.as_ref().filter(|one| !one.full.is_empty()) else {
            return false;
        };
        let responds = |member| {
            member == self.record().member
                || (self.raft.followers()).any(|one| one.id == member && one.is_active)
        };
        !self.is_quorum(|member| responds(member) && !leadership.full.contains_key(&member))
    }

    /// Replaces the refusals for lack of space in `outputs` with responses after which the sender
    /// tries again, if a quorum with space may soon serve.
    #[cold]
    pub(super) fn defer_refusals(&mut self, outputs: &mut [Output], turn: &mut Turn<'_>) {
        for output in outputs {
            match output {
                Output::Respond { result, .. }
                    if matches!(result, Err(Error::DiskFull)) && self.defers_refusal(turn) =>
                {
                    *result = Err(Error::NotLeader);
                }
                // The coordinator aborts the attempt on all shards, which also discards a prepare.
                Output::Send {
                    message: Message::Vote { vote, .. },
                    ..
                } if is_disk_full(vote) && self.defers_refusal(turn) => *vote = Vote::Conflict,
                _ => {}
            }
        }
    }

    /// Notes a refusal, and returns whether its sender should try again.
    fn defers_refusal(&mut self, turn: &mut Turn<'_>) -> bool {
        let expects_space = self.may_find_space(turn);
        let Some(leadership) = &mut self.leadership else {
            return false;
        };
        if !expects_space || is_planted(Plant::FullLeaderRefusesAtOnce) {
            leadership.deferring_since = None;
            return false;
        }
        let since = *leadership.deferring_since.get_or_insert(turn.time());
        // A follower reports a full disk only in response to a heartbeat or an append.
        self.stay_awake(turn);
        turn.time().since(since) < DEFERRAL_MAX
    }

    /// Returns whether a quorum is neither lost nor known to be full.
    fn may_find_space(&self, turn: &Turn<'_>) -> bool {
        let is_full = |member: Member| match &self.leadership {
            Some(leadership) if member != self.record().member => {
                leadership.full.contains_key(&member)
            }
            _ => self.host.store.db.is_disk_full(),
        };
        self.is_quorum(|member| !is_full(member) && !turn.lost.contains(&member.node))
    }

    /// Returns whether the members that `is_included` accepts form a quorum.
    fn is_quorum(&self, is_included: impl Fn(Member) -> bool) -> bool {
        let is_majority = |voters: &[Member]| {
            let included = voters.iter().filter(|&&member| is_included(member));
            voters.is_empty() || 2 * included.count() > voters.len()
        };
        let members = self.raft.members();
        is_majority(members.voters()) && is_majority(members.outgoing())
    }
}

/// Returns whether a participant has failed its part for lack of space.
const fn is_disk_full(vote: &Vote) -> bool {
    match vote {
        Vote::Prepared { result, .. } => matches!(result, Err(Error::DiskFull)),
        Vote::Refused { error } => matches!(error, Error::DiskFull),
        Vote::Conflict => false,
    }
}
