//! The faults that strike the current leader of a shard, and the forcing of a new generation.
//!
//! Faults at random nodes seldom depose a leader in the middle of a transaction.

use std::time::Duration;

use ringwood_protocol::raft::Role;
use ringwood_protocol::topology::Command;

use super::super::{Event, World};
use super::Step;
use crate::mix::LeaderFault;
use crate::queue::{MILLI, SECOND};
use crate::strong::Broken;

impl World {
    pub(super) fn foresee_leader_fault(&mut self) {
        if let every @ 1.. = self.strong_mix().leader_fault_every {
            self.schedule_strong(self.random.below(2 * every), Step::StrikeLeader);
        }
    }

    pub(super) fn strike_leader(&mut self) {
        if self.healing {
            return;
        }
        self.foresee_leader_fault();
        let leaders = self
            .copies()
            .filter(|copy| copy.status.role == Some(Role::Leader));
        let leaders: Vec<usize> = leaders.map(|copy| copy.member).collect();
        if leaders.is_empty() {
            return;
        }
        let member = *self.random.pick(&leaders);
        let drawn = *self.random.pick(&LeaderFault::ALL);
        let fault = self.strong_mix().leader_fault.unwrap_or(drawn);
        // Events that a pause or a stall has postponed cannot be brought forward.
        let remaining = (self.began + self.mix.faults_for).saturating_sub(self.now);
        let lasts = (500 * MILLI + self.random.below(4 * SECOND)).min(remaining);
        self.tell(|| format!("the leader n{member} suffers {fault:?}, for {lasts} µs"));
        match fault {
            LeaderFault::Isolate => {
                let others = (0..self.members.len()).filter(|&other| other != member);
                let cut = others.flat_map(|other| [(member, other), (other, member)]);
                self.queue.push(
                    self.now,
                    Event::Cut {
                        cut: cut.collect(),
                        lasts,
                    },
                );
            }
            LeaderFault::Restart => self.crash(member, self.random.below(300 * MILLI)),
            LeaderFault::Pause => self.queue.push(self.now, Event::Pause { member, lasts }),
            LeaderFault::StallDisk => {
                let until = &mut self.members[member].disk_stalled_until;
                *until = (*until).max(self.now + lasts);
            }
        }
    }

    /// Makes one voter of each shard the founder of a new generation, as `accept-loss` does. All
    /// copies are equal and no client writes, so nothing may be lost.
    pub(super) fn force_generation(&mut self) -> Result<(), Broken> {
        let groups = self
            .topology()
            .into_iter()
            .flat_map(|topology| topology.groups().iter());
        let commands = groups.map(|group| Command::ForceGroup {
            group: group.id,
            generation: group.generation,
            survivor: self.random.pick(&group.voters).node,
        });
        let proposer = self
            .members
            .iter()
            .position(|member| member.serving().is_some());
        for command in commands.collect::<Vec<_>>() {
            self.tell(|| format!("the operator proposes {command:?}"));
            self.propose_at(
                proposer.expect("it is healthy"),
                command,
                Duration::from_secs(2),
            );
        }
        self.pass(2 * SECOND)?;
        self.until(Self::unsettled_copy)
    }
}
