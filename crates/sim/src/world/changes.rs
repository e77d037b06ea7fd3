//! Simulated operator actions: changes of cluster settings and membership.

use ringwood_env::faulty::CrashMode;
use ringwood_protocol::topology::placement::Goal;
use ringwood_protocol::topology::{Command, Node, NodeState, Plan, Topology};
use ringwood_types::NodeId;

use super::{Event, World};
use crate::queue::{MILLI, Moment, SECOND};

impl World {
    /// Lowers the failure detection thresholds and the hint TTL so that faults can outlast them.
    pub(super) fn set_settings(&mut self) {
        let before = *self.topology().expect("it has formed").settings();
        let mut after = before;
        if let ms @ 1.. = self.mix.given_up_after / MILLI {
            after.gossip_interval_ms = ms / 12;
            after.suspicion_threshold_ms = ms / 4;
            after.down_threshold_ms = ms / 2;
            after.permanent_failure_threshold_ms = ms;
        }
        if let ms @ 1.. = self.mix.hints_kept_for / MILLI {
            after.hint_ttl_ms = ms;
        }
        if after != before {
            self.propose(Command::SetSettings { before, after });
        }
    }

    /// Kills a node permanently and schedules its removal. At least two nodes remain in its region.
    pub(super) fn die(&mut self, member: usize, unnoticed_for: Moment) {
        let left = if self.mix.reshapes { 2 } else { 3 };
        let site = (0..self.members.len()).filter(|&at| self.site(at) == self.site(member));
        let data_nodes = site
            .map(|at| &self.members[at])
            .filter(|one| one.stores_data());
        let others = data_nodes.filter(|one| one.is_up()).count() > left;
        let may = |_: &_| others && self.third().is_none() && self.can_lose(member);
        let Some(node) = self.members[member].serving().filter(may) else {
            return;
        };
        let node = node.identity().node;
        self.report.removed += 1;
        self.tell(|| format!("n{member} dies"));
        if self.reshapes(0.5) {
            self.add_spare();
        }
        self.drop_work(member);
        self.members[member].crash(CrashMode::LoseAll);
        self.members[member].is_spare = true;
        self.dead = Some(node);
        self.epochs.by_operator.insert(node);
        self.epochs.may_move = true;
        self.lose_disk();
        let end = self.began + self.mix.faults_for;
        self.queue
            .push(end.min(self.now + unnoticed_for), Event::Remove { node });
    }

    pub(super) fn remove(&mut self, node: NodeId) {
        let known = self.topology().and_then(|topology| topology.node(node));
        match known.map(|known| known.state) {
            Some(NodeState::Removed) => return self.dead = None,
            Some(NodeState::PermanentlyFailed) if self.reshapes(0.5) => self.replace(node),
            Some(NodeState::PermanentlyFailed) => {
                self.propose(Command::Remove { node, fewer: true });
            }
            Some(NodeState::Joined | NodeState::Leaving) => {
                let by_operator = true;
                self.propose(Command::MarkPermanentlyFailed { node, by_operator });
            }
            Some(NodeState::Removing) | None => {}
        }
        self.queue
            .push(self.now + 500 * MILLI, Event::Remove { node });
    }

    /// Makes a random change: a spare joins, a member leaves or is replaced, or a rebalance starts
    /// and is then cancelled.
    pub(super) fn change(&mut self) {
        self.epochs.may_move = true;
        if let Some(topology) = self
            .topology()
            .filter(|_| self.random.chance(0.25))
            .cloned()
        {
            let plan = Plan::new(&topology, Goal::Balance, &[]);
            self.check_plan(&topology, &plan);
            self.propose(plan.command());
            self.queue
                .push(self.now + self.random.below(1000 * MILLI), Event::Cancel);
            return;
        }
        if self.random.chance(0.5) {
            return self.add_spare();
        }
        let mut joined: Vec<NodeId> = self.joined().map(|node| node.id).collect();
        joined.retain(|&node| self.region_allows_leave(node));
        if joined.is_empty() {
            return;
        }
        self.report.changes += 1;
        let node = *self.random.pick(&joined);
        if self.reshapes(0.3) {
            self.replace(node);
        } else {
            // A command may be committed long after it was proposed, so only one node at a time may
            // leave without a third node remaining.
            let fewer = self.reshapes(0.5)
                && self.third().is_none_or(|third| third == node)
                && self.joined().filter(|node| node.accepts_replicas()).count() >= 3
                && self.is_whole();
            if fewer {
                self.leaves_fewer = Some(node);
            }
            self.propose(Command::Leave { node, fewer });
        }
        if self.reshapes(0.3) {
            self.queue
                .push(self.now + self.random.below(SECOND), Event::Stay { node });
        }
    }

    fn add_spare(&mut self) {
        let spares = (0..self.members.len()).filter(|&at| self.members[at].is_spare);
        let spares: Vec<usize> = spares.collect();
        // A spare with the name of a dead member would be readmitted as that member.
        if !spares.is_empty() && self.dead.is_none() {
            self.report.changes += 1;
            self.begin_anew(*self.random.pick(&spares));
        }
    }

    /// Replaces `old` with the node that joined last.
    fn replace(&mut self, old: NodeId) {
        let others = self.joined().filter(|node| node.id != old);
        if let Some(new) = others.max_by_key(|node| node.since).map(|node| node.id) {
            self.propose(Command::Replace { old, new });
        }
    }

    fn joined(&self) -> impl Iterator<Item = &Node> {
        let nodes = self.topology().into_iter().flat_map(Topology::nodes);
        nodes.filter(|node| node.state == NodeState::Joined)
    }

    /// Returns the node that may leave even if only two would remain, unless it has already left.
    fn third(&self) -> Option<NodeId> {
        let node = self.topology()?.node(self.leaves_fewer?)?;
        (node.state != NodeState::Removed).then_some(node.id)
    }

    fn reshapes(&self, chance: f64) -> bool {
        self.mix.reshapes && self.random.chance(chance)
    }
}
