//! The loss of a region, which some runs add after all other checks: an operator either removes the
//! second region and adds it again, or recovers it after the loss of all other sites.
//!
//! Both procedures lose the writes that have not crossed the WAN, so the history checks do not apply.
//! Instead, every value on which the surviving replicas agreed must be unchanged afterwards, and all
//! replicas must be equal. This module also checks the sources of every rebuild in a run with regions.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ringwood_env::faulty::CrashMode;
use ringwood_node::RecoveryError;
use ringwood_protocol::topology::{Attestation, Command, Topology};
use ringwood_types::{Incarnation, PartitionId};

use super::super::epochs::Epochs;
use super::super::{Event, World};
use super::lag::Crossings;
use crate::client;
use crate::mix::{RegionLoss, SITES};
use crate::queue::{Moment, SECOND};

/// The site that is removed or recovered.
const SECOND_SITE: usize = 1;
/// The time allowed for one command, including the election of a leader.
const COMMAND_WITHIN: Moment = 30 * SECOND;
/// How long a new region stays cut off from its sources.
const FILL_BLOCKED_FOR: Moment = 15 * SECOND;
/// The time after which no message of the old cluster is in flight.
const SILENCE: Moment = 15 * SECOND;
/// How long the clients work before the WAN is cut, and again afterwards.
const LOAD_FOR: Moment = SECOND;
/// Values are compared as they will be after this time, when every TTL has run out.
const ALL_EXPIRED_AFTER: Moment = 1_000_000 * SECOND;
const PARTITION: PartitionId = PartitionId::new(0);

type Checked<T = ()> = Result<T, (u8, String)>;
/// The client-visible state of some keys.
type Values = BTreeMap<Bytes, Option<String>>;

impl World {
    /// Runs the procedure that the mix asks for, if any. The cluster must be healthy and idle.
    pub(in crate::world) fn lose_region(&mut self) -> Checked {
        let Some(loss) = self.mix.regions.and_then(|regions| regions.loss) else {
            return Ok(());
        };
        self.epochs.may_move = true;
        let has_joined = |&at: &usize| self.members[at].is_up();
        let (second, others): (Vec<usize>, Vec<usize>) = (0..self.members.len())
            .filter(has_joined)
            .partition(|&at| self.site(at) == SECOND_SITE);
        match loss {
            RegionLoss::Removed => {
                let values = match self.random.chance(0.5) {
                    true => self.remove_unreachable_region(&second, &others)?,
                    false => self.remove_running_region(&second, &others)?,
                };
                self.add_region_again(&second, &others)?;
                self.check_values(&values)
            }
            RegionLoss::Recovered => {
                let values = self.cut_under_load(&second, &others)?;
                self.recover_region(&second, &others)?;
                self.check_values(&values)
            }
        }
    }

    /// Invariant 1: a replica of a serving region reports a rebuild only from its own region, which
    /// alone is certain to have the writes that it has acknowledged.
    pub(in crate::world) fn check_rebuild_sources(&mut self, at: usize, command: &Command) {
        let Command::Rebuilt {
            partition,
            compared,
            ..
        } = command
        else {
            return;
        };
        let Some(up) = &self.members[at].up else {
            return;
        };
        let (me, topology) = (up.cluster.id(), up.cluster.topology());
        let is_remote = |topology: &Topology, source: &Attestation| {
            let (own, at) = (topology.region_of(me), topology.partition(*partition)?);
            let source = at
                .members()
                .find(|one| one.incarnation == source.incarnation)?;
            let is_established = !topology.regions().is_filling(own) && !at.loss_accepted;
            let is_rebuilding = at.replica(me)?.rebuilding;
            Some(is_rebuilding && is_established && topology.region_of(source.node) != own)
        };
        let uses_remote =
            |all: &Topology| compared.iter().any(|one| is_remote(all, one) == Some(true));
        if topology.is_some_and(uses_remote) {
            let what = format!("n{at} is rebuilt from another region: {command:?}");
            self.broken.get_or_insert((1, what));
        }
    }

    /// Invariant 27: the incarnations of a removed region are pruned while it is still cut off. Its
    /// queued writes must have no effect when the link returns.
    fn remove_unreachable_region(
        &mut self,
        removed: &[usize],
        others: &[usize],
    ) -> Checked<Values> {
        let values = self.cut_under_load(others, removed)?;
        self.remove_region(removed, others[0])?;
        let failure = (27, "the incarnations of a removed region are not pruned");
        self.wait_within(self.mix.healing_for, failure, |world| {
            let mut partitions = world.topology().into_iter().flat_map(Topology::partitions);
            partitions.all(|one| one.gone.is_empty())
        })?;
        self.cut.clear();
        self.wait_until_stopped(removed)?;
        self.check_values(&values)?;
        Ok(values)
    }

    /// Removes a region while the clients of both regions work. Returns the resulting values.
    fn remove_running_region(&mut self, removed: &[usize], others: &[usize]) -> Checked<Values> {
        self.restart_clients();
        self.remove_region(removed, others[0])?;
        self.live_until(self.now + LOAD_FOR);
        self.stop_clients();
        self.wait_until_stopped(removed)?;
        self.check_values(&Values::new())?;
        self.agreed_values(others)
    }

    /// Proposes the removal of the second region on the node `at`, and waits for the commit.
    fn remove_region(&mut self, removed: &[usize], at: usize) -> Checked {
        let ids = removed
            .iter()
            .filter_map(|&at| self.members[at].up.as_ref());
        (self.epochs.by_operator).extend(ids.map(|up| up.cluster.id()));
        let name = SITES[SECOND_SITE];
        self.tell(|| format!("{name} is removed"));
        self.regions.has_grown = false;
        self.order(at, Command::RemoveRegion { name: name.into() });
        self.wait_for((27, "the region is not removed"), |world| {
            (world.topology()).is_some_and(|one| one.regions().named(name).is_none())
        })
    }

    /// Invariant 20: the nodes of a removed region stop, even if they were cut off at the time.
    fn wait_until_stopped(&mut self, removed: &[usize]) -> Checked {
        self.wait_for((20, "a node of a removed region still runs"), |world| {
            removed.iter().all(|&at| world.members[at].is_spare)
        })?;
        // The writes that were lost with the region are not owed to its successor.
        self.regions.crossings = Crossings::default();
        Ok(())
    }

    /// Invariant 1: a region that has had no chance to copy the data does not open.
    fn add_region_again(&mut self, added: &[usize], others: &[usize]) -> Checked {
        added.iter().for_each(|&at| self.begin_anew(at));
        self.wait_until_whole()?;
        self.separate(added, others);
        self.grow();
        self.wait_for((27, "the region gets no replicas"), |world| {
            (world.topology()).is_some_and(|one| one.regions().is_stretched())
        })?;
        self.live_until(self.now + FILL_BLOCKED_FOR);
        self.cut.clear();
        match self.topology().map(|one| one.regions().serving().count()) {
            Some(1) => Ok(()),
            _ => Err((1, "a region that is cut off has opened".to_owned())),
        }
    }

    /// Invariant 26: the recovered cluster does not reuse an incarnation that the lost sites issued
    /// without the survivors' knowledge.
    fn recover_region(&mut self, survivors: &[usize], lost: &[usize]) -> Checked {
        let unknown = self.renew_a_replica(0)?;
        for &at in survivors.iter().chain(lost) {
            self.drop_work(at);
            self.members[at].crash(CrashMode::LoseAll);
            // A spare ignores the restart that an earlier crash has scheduled.
            self.members[at].is_spare = true;
        }
        self.live_until(self.now + SILENCE);
        self.cut.clear();
        self.tell(|| format!("{} is recovered", SITES[SECOND_SITE]));
        let recovered = self.apply_recovery_plan(survivors);
        recovered.map_err(|error| (27, format!("the recovery fails: {error}")))?;
        (self.epochs, self.regions.has_grown) = (Epochs::default(), false);
        (self.epochs.may_move, self.regions.crossings) = (true, Crossings::default());
        for &at in survivors {
            self.members[at].is_spare = false;
            self.start(at);
        }
        self.wait_until_whole()?;
        match self.renew_a_replica(SECOND_SITE)? {
            issued if issued > unknown => Ok(()),
            issued => Err((26, format!("{issued} is issued after {unknown}"))),
        }
    }

    fn apply_recovery_plan(&mut self, survivors: &[usize]) -> Result<(), RecoveryError> {
        let (region, mut plan) = (SITES[SECOND_SITE], None);
        for &at in survivors {
            plan = Some(self.members[at].offline()?.add_to_recovery(region, plan)?);
        }
        let plan = plan.expect("the region has nodes");
        for &at in survivors {
            self.members[at].offline()?.recover_region(region, &plan)?;
        }
        Ok(())
    }

    /// Makes the cluster issue an incarnation to a replica at `site`, and returns it.
    fn renew_a_replica(&mut self, site: usize) -> Checked<Incarnation> {
        let topology = self.topology().expect("the cluster is healthy");
        let region = topology.regions().named(SITES[site]).expect("it serves").id;
        let old =
            *topology.in_region(region, &topology.partitions()[PARTITION.index()].replicas)[0];
        let node = topology.node(old.node).expect("a member");
        let at = node.peer_address.parse().expect("an index");
        let command = Command::NewIncarnation {
            node: node.id,
            start: node.start,
            partitions: Some(vec![PARTITION]),
        };
        self.order(at, command);
        let renewed = |world: &Self| {
            let replica = world.topology()?.partition(PARTITION)?.replica(old.node)?;
            Some(replica.incarnation).filter(|&new| new != old.incarnation)
        };
        self.wait_for((27, "no incarnation is issued"), |world| {
            renewed(world).is_some()
        })?;
        Ok(renewed(self).expect("the wait has ended"))
    }

    /// Cuts the WAN while the clients work, so that both sides have writes that the other lacks.
    /// Returns the values of the `survivors` after the clients have stopped.
    fn cut_under_load(&mut self, survivors: &[usize], lost: &[usize]) -> Checked<Values> {
        self.restart_clients();
        self.tell(|| format!("{lost:?} are cut off"));
        self.separate(survivors, lost);
        self.live_until(self.now + LOAD_FOR);
        self.stop_clients();
        self.agreed_values(survivors)
    }

    fn restart_clients(&mut self) {
        self.finishing = false;
        for client in 0..self.mix.clients {
            self.queue.push(self.now, Event::Ask { client });
        }
        self.live_until(self.now + LOAD_FOR);
    }

    fn stop_clients(&mut self) {
        self.finishing = true;
        self.live_until(self.now + client::PATIENCE);
    }

    /// Returns the values that are equal on all replicas among the `nodes`.
    fn agreed_values(&mut self, nodes: &[usize]) -> Checked<Values> {
        let ids = nodes.iter().filter_map(|&at| self.members[at].up.as_ref());
        let ids: Vec<_> = ids.map(|up| up.cluster.id()).collect();
        let states = self.replica_states(self.now + ALL_EXPIRED_AFTER)?;
        let agreed = states.into_iter().filter_map(|(key, mut held)| {
            held.retain(|_, holders| holders.iter().any(|id| ids.contains(id)));
            let (value, _) = held.pop_first().filter(|_| held.is_empty())?;
            Some((key, value))
        });
        Ok(agreed.collect())
    }

    /// Invariant 45: once the cluster is healthy, all replicas are equal. Invariant 1: they have the
    /// `expected` values, so no write is lost and no deleted key has returned.
    fn check_values(&mut self, expected: &Values) -> Checked {
        self.wait_until_whole()?;
        let explain = |what| format!("after the loss of a region: {what}");
        (self.check_replicas()).map_err(|(_, what)| (45, explain(what)))?;
        let all = Vec::from_iter(0..self.members.len());
        for (key, found) in self.agreed_values(&all)? {
            if let Some(before) = expected.get(&key).filter(|&before| *before != found) {
                return Err((
                    1,
                    explain(format!("{key:?} was {before:?}, and is {found:?}")),
                ));
            }
        }
        Ok(())
    }

    /// Cuts all links between two sets of nodes.
    fn separate(&mut self, one: &[usize], other: &[usize]) {
        let links = one.iter().flat_map(|&a| other.iter().map(move |&b| (a, b)));
        self.cut.extend(links.flat_map(|(a, b)| [(a, b), (b, a)]));
    }

    fn order(&mut self, at: usize, command: Command) {
        self.propose_at(at, command, Duration::from_micros(COMMAND_WITHIN));
    }

    fn wait_for(&mut self, failure: (u8, &str), is_done: impl Fn(&Self) -> bool) -> Checked {
        self.wait_within(COMMAND_WITHIN, failure, is_done)
    }

    /// Runs until `is_done`. Reports a violation that is found meanwhile, or else `failure`.
    fn wait_within(
        &mut self,
        patience: Moment,
        (invariant, failure): (u8, &str),
        is_done: impl Fn(&Self) -> bool,
    ) -> Checked {
        let end = self.now + patience;
        while !is_done(self) && self.broken.is_none() {
            if self.now >= end {
                let lacks = self.lacks().unwrap_or_default();
                return Err((
                    invariant,
                    format!("after the loss of a region: {failure}; {lacks}"),
                ));
            }
            self.live_until(self.now + SECOND / 10);
        }
        self.broken.take().map_or(Ok(()), Err)
    }

    fn wait_until_whole(&mut self) -> Checked {
        let whole = self.until_whole(self.now + self.mix.healing_for);
        self.broken.take().map_or(Ok(()), Err)?;
        whole.map_err(|lacks| (27, format!("after the loss of a region: {lacks}")))
    }
}
