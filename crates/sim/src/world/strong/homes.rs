//! The home of the strong namespace in a run with regions: switchovers, a failover, the loss of a
//! region, and the promise that the home does not depend on the WAN.
//!
//! The history checks accept no lost write. A region is therefore lost only when all copies are equal.

use std::collections::BTreeMap;
use std::time::Duration;

use ringwood_node::HomeChange;
use ringwood_protocol::topology::{Group, Home};

use super::super::World;
use super::Step;
use crate::mix::{RegionLoss, SITES};
use crate::queue::{Moment, SECOND};
use crate::strong::Broken;
use crate::strong::invariant::LIVENESS;

/// The region that survives the failover. It has the majority of the metadata voters.
const SURVIVING: usize = 0;
/// The region that is the home until the failover.
const LOST: usize = 1;
/// How long the lost region stays stopped. The failover must finish in this time.
const STOPPED_FOR: Moment = 12 * SECOND;

impl World {
    pub(in crate::world) fn foresee_switchover(&mut self) {
        if let Some(every @ 1..) = self.mix.regions.map(|regions| regions.switchover_every) {
            self.schedule_strong(self.random.below(2 * every), Step::SwitchHome);
        }
    }

    /// Asks for a random home, which may be impossible or the present one.
    pub(super) fn switch_home(&mut self) {
        if !self.healing {
            self.foresee_switchover();
            let home = *self.random.pick(&[SITES[0], SITES[1], Home::ALL_NAME]);
            self.request_home(home, false);
        }
    }

    /// Returns whether a request to `member` must succeed although the WAN may be cut.
    pub(super) fn is_safe_at_home(&self, member: usize) -> bool {
        let is_quiet = (self.mix.regions)
            .is_some_and(|regions| regions.only_wan_faults && regions.switchover_every == 0);
        is_quiet && !self.healing && self.has_home(SITES[self.site(member)])
    }

    /// Makes the second region the home, stops all its nodes, and fails over to the first region.
    pub(super) fn fail_over(&mut self) -> Result<(), Broken> {
        self.until_home(SITES[LOST], false)?;
        self.until(Self::unsettled_copy)?;
        let generations = |world: &Self| Vec::from_iter(world.groups().map(|one| one.generation));
        let before = generations(self);
        // Faults are ignored while the cluster heals.
        self.healing = false;
        for member in 0..self.members.len() {
            if self.site(member) == LOST {
                self.crash(member, STOPPED_FOR);
            }
        }
        self.healing = true;
        let returns_at = self.now + STOPPED_FOR;
        self.until_home(SITES[SURVIVING], true)?;
        let is_forced = (generations(self).iter().zip(&before)).all(|(now, before)| now > before);
        if self.now >= returns_at || !is_forced {
            let what = "the failover does not finish without the old home";
            return Err((LIVENESS, what.to_owned()));
        }
        self.report.failovers += 1;
        self.pass(returns_at - self.now)?;
        self.until_healed()?;
        self.until(Self::unsettled_copy)
    }

    /// Removes or recovers the second region, if the mix asks for that. After a recovery, the periodic
    /// `accept-loss` continues the shards.
    pub(super) fn lose_region_with_shards(&mut self) -> Result<(), Broken> {
        let Some(loss) = self.mix.regions.and_then(|regions| regions.loss) else {
            return Ok(());
        };
        self.expect_success(false);
        if loss == RegionLoss::Removed && self.has_home(SITES[LOST]) {
            self.until_home(SITES[SURVIVING], false)?;
        }
        self.until(Self::unsettled_copy)?;
        self.lose_region()?;
        self.until(Self::unsettled_copy)
    }

    /// Repeats the request for a home until all shards have their votes there.
    fn until_home(&mut self, name: &str, accept_loss: bool) -> Result<(), Broken> {
        let deadline = self.now + super::PATIENCE;
        while !self.has_home(name) || !self.groups().all(Group::is_settled) {
            if self.now >= deadline {
                return Err((LIVENESS, format!("the home does not move to {name}")));
            }
            if !self.has_home(name) {
                self.request_home(name, accept_loss);
            }
            self.pass(SECOND / 2)?;
        }
        Ok(())
    }

    /// Does what the service does for a request to change the home, on a random node.
    fn request_home(&mut self, name: &str, accept_loss: bool) -> Option<()> {
        let serving = (0..self.members.len()).filter(|&at| self.members[at].serving().is_some());
        let serving = Some(Vec::from_iter(serving)).filter(|all| !all.is_empty())?;
        let asked = *self.random.pick(&serving);
        let is_linked = |at| !self.cut.contains(&(asked, at)) && !self.cut.contains(&(at, asked));
        let report = |at: usize| {
            let up = self.members[at].in_cluster().filter(|_| is_linked(at))?;
            Some((up.cluster.id(), up.strong.as_ref()?.strong.report()?))
        };
        let reports: BTreeMap<_, _> = serving.into_iter().filter_map(report).collect();
        let topology = self.members[asked].in_cluster()?.cluster.topology()?;
        let change = HomeChange {
            namespace: topology.groups().iter().next()?.id.namespace,
            home: Home::named(name, topology.regions())?,
            accept_loss,
        };
        topology.check_home(change.home).ok()?;
        let command = change.command(topology, &reports).ok()?;
        self.report.switchovers += u64::from(!accept_loss && !self.has_home(name));
        self.tell(|| format!("the operator proposes {command:?} at n{asked}"));
        self.propose_at(asked, command, Duration::from_secs(1));
        Some(())
    }

    fn has_home(&self, name: &str) -> bool {
        let home = self
            .topology()
            .and_then(|all| Home::named(name, all.regions()));
        self.groups().all(|group| Some(group.region) == home)
    }

    fn groups(&self) -> impl Iterator<Item = &Group> {
        (self.topology().into_iter()).flat_map(|topology| topology.groups().iter())
    }
}
