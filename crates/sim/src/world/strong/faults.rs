//! The faults that strike the current leader of a shard, the rollback of the founder, and the
//! forcing of a new generation.
//!
//! Faults at random nodes seldom depose a leader in the middle of a transaction.

use std::collections::BTreeMap;
use std::time::Duration;

use ringwood_env::Random;
use ringwood_node::{CopyCondition, CopyReport, GroupSurvey};
use ringwood_protocol::raft::Role;
use ringwood_protocol::topology::Command;

use super::super::{Event, World};
use super::Step;
use super::partial::Episode;
use crate::mix::{LeaderFault, PartialFault};
use crate::queue::{MILLI, Moment, SECOND};
use crate::strong::Broken;

impl World {
    pub(in crate::world) fn foresee_leader_fault(&mut self) {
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
            LeaderFault::Isolate => self.isolate(member, lasts),
            LeaderFault::Restart => self.crash(member, self.random.below(300 * MILLI)),
            LeaderFault::Pause => self.queue.push(self.now, Event::Pause { member, lasts }),
            LeaderFault::StallDisk => {
                let until = &mut self.members[member].disk_stalled_until;
                *until = (*until).max(self.now + lasts);
            }
            LeaderFault::Partial => {
                let fault = *self.random.pick(PartialFault::all());
                if fault.changes_clock() {
                    // Only runs with clock jumps expect wrong clocks, and jumps never overlap.
                    if self.mix.leap_every == 0 || self.members.iter().any(|one| one.leap_ms != 0) {
                        return;
                    }
                    self.lifetimes.first_leap.get_or_insert(self.now);
                }
                if let Some(episode) = Episode::draw(self, fault, lasts) {
                    episode.start(self);
                }
            }
        }
    }

    /// Takes an image of the founder's disk while it is the only voter, if the run restores one.
    pub(in crate::world) fn image_founder(&mut self) {
        if self.mix.strong.is_some_and(|mix| mix.rolls_back_founder) {
            self.live_until(self.now + self.random.below(100 * MILLI));
            self.members[0].copy_disk(self.random.next_u64());
        }
    }

    /// Restores that image as soon as the cluster can lose the founder's data. In half of the cases
    /// the founder is cut off for so long that it elects itself.
    pub(super) fn roll_back_founder(&mut self) {
        if self.healing || !self.members[0].is_copied() {
            return;
        }
        if !self.can_lose(0) {
            return self.schedule_strong(SECOND / 2, Step::RollBackFounder);
        }
        if self.random.chance(0.5) {
            self.isolate(0, 4 * SECOND + self.random.below(4 * SECOND));
        }
        self.restore(0);
    }

    fn isolate(&mut self, member: usize, lasts: Moment) {
        let others = (0..self.members.len()).filter(|&other| other != member);
        let cut = others.flat_map(|other| [(member, other), (other, member)]);
        let cut = cut.collect();
        self.queue.push(self.now, Event::Cut { cut, lasts });
    }

    /// Runs `accept-loss` for the groups that have lost the disk of one of their two voters.
    ///
    /// Disks are lost one at a time, so the best surviving copy has every committed entry. The operator
    /// waits for nodes and copies that may return, because giving up on those could lose writes.
    pub(super) fn accept_loss(&mut self) {
        for (member, command) in self.forced_groups().unwrap_or_default() {
            self.report.forced += 1;
            self.tell(|| format!("the operator proposes {command:?}"));
            self.propose_at(member, command, Duration::from_secs(1));
        }
    }

    /// Returns the commands of `accept-loss`, each with the node that proposes it.
    fn forced_groups(&self) -> Option<Vec<(usize, Command)>> {
        let topology = self.topology()?;
        let (mut reports, mut proposer) = (BTreeMap::new(), 0);
        for (index, member) in self.members.iter().enumerate() {
            if member.is_spare {
                continue;
            }
            let up = member.in_cluster()?;
            let node = topology.node(up.cluster.id())?;
            let report = up.strong.as_ref()?.strong.report()?;
            let is_damaged = |copy: &CopyReport| copy.condition == CopyCondition::Damaged;
            if !node.state.is_active() || report.copies.iter().any(is_damaged) {
                return None;
            }
            reports.insert(node.id, report);
            proposer = index;
        }
        let surveys = GroupSurvey::all(topology, &reports).into_iter();
        let stuck = surveys.filter(GroupSurvey::is_stuck);
        let commands = stuck.filter_map(|survey| survey.force().ok()?);
        Some(commands.map(|command| (proposer, command)).collect())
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
