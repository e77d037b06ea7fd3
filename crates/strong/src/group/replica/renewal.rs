//! Ends the generation of a group without a loss, when the topology asks for a *renewal*.
//!
//! The leader stops its shard and logs a *seal*. Once the seal is committed, the leader reports it with the
//! voters, and the metadata group starts the next generation. Each voter that has the seal then founds that
//! generation from its own copy (`founding`). The other members get snapshots.
//!
//! # Invariants
//! - `shard-renewal-3`: no entry after the seal changes the shard or the members. A later leader applies the
//!   seal before it would serve, and then only repeats the report.

use std::time::Duration;

use ringwood_control::topology::{self, Seal};
use ringwood_protocol::raft::Follower;

use super::leadership::REPORT_INTERVAL;
use super::{Replica, Turn};
use crate::injected_bugs::{Plant, is_planted};
use crate::log::{Applied, Command, Member};

/// How long the report waits for a reachable voter that lacks the seal, and would need a snapshot.
const STRAGGLER_WAIT: Duration = Duration::from_secs(1);

impl Replica {
    /// Stops serving, and logs the seal. The configuration must be committed and not joint.
    #[cold]
    pub(super) fn seal(&mut self, turn: &mut Turn<'_>) {
        let Some(leadership) = self.leadership.as_mut().filter(|one| one.loading.is_none()) else {
            return;
        };
        leadership.sealed_at = Some(turn.time());
        leadership.report = None;
        if !is_planted(Plant::SealedLeaderServes) {
            leadership.is_serving = false;
            self.stop_shard(turn.out);
        }
        self.stage(Command::encode_retarget(Applied::SEALED), false, turn);
    }

    /// Proposes the next generation, and repeats that until the view shows it. The seal must be applied.
    #[cold]
    pub(super) fn report_seal(&mut self, turn: &mut Turn<'_>) {
        let Some(leadership) = self.leadership.as_mut().filter(|one| one.report.is_none()) else {
            return;
        };
        let now = turn.time();
        let Applied {
            position, members, ..
        } = self.storage.applied();
        let is_straggler = |one: Follower<Member>| {
            members.has_voter(one.id)
                && one.matched < position.index
                && !turn.lost.contains(&one.id.node)
        };
        let may_wait = (leadership.sealed_at).is_some_and(|at| now.since(at) < STRAGGLER_WAIT);
        if may_wait && self.raft.followers().any(is_straggler) {
            return;
        }
        leadership.report = Some((position.index, now.after(REPORT_INTERVAL)));
        turn.out.reports.push(topology::Command::FinishRenewal {
            group: turn.config.group.id,
            seal: Seal {
                index: position.index.get(),
                term: position.term.get(),
            },
            voters: members.voters().iter().map(|one| one.host()).collect(),
        });
    }
}
