//! What whoever leads the metadata group sees to: who votes, that missing replicas are placed, and that moves
//! begin. All of it follows from what is decided, so that the next leader goes on where this one stopped.

use std::time::Duration;

use ringwood_protocol::Time;
use ringwood_protocol::membership::State;
use ringwood_protocol::topology::placement::Goal;
use ringwood_protocol::topology::{Command, Partition, Plan, Stage, Topology};
use ringwood_types::{Epoch, NodeId, PartitionId};

use super::{Cluster, voters};
use crate::metadata;

/// Nodes that join together are planned for together.
const JOIN_TOGETHER: Duration = Duration::from_millis(300);
/// Partitions that a node takes or gives at once.
const STREAMS_MAX: usize = 64;

/// What is remembered between two looks.
#[derive(Debug, Default)]
pub(super) struct Duties {
    /// The layout that was seen last, and since when.
    layout: Option<(Epoch, Time)>,
    /// The layout in which nothing is missing that can be placed.
    complete: Option<Epoch>,
}

impl Duties {
    /// Something was refused: what seemed done may not be.
    pub(super) fn look_again(&mut self, now: Time) {
        self.complete = None;
        if let Some((_, since)) = &mut self.layout {
            *since = now;
        }
    }

    /// Whether to look for what is missing in a layout: when it has stood for a while, and once.
    fn plans(&mut self, now: Time, layout: Epoch) -> bool {
        let since = match self.layout {
            Some((seen, since)) if seen == layout => since,
            _ => {
                self.layout = Some((layout, now));
                now
            }
        };
        self.complete != Some(layout) && now.since(since) >= JOIN_TOGETHER
    }
}

impl Cluster {
    pub(super) fn look_after_duties(&mut self, now: Time) {
        self.go_on_readmitting(now);
        if !self.leads() {
            self.duties = Duties::default();
            return;
        }
        let Some(topology) = self.metadata.topology() else {
            return;
        };
        let (me, detector) = (self.me, &self.detector);
        let answers = |node| node == me || detector.state(node) == Some(State::Healthy);
        // Whoever is taken in anew goes from the group first, and is not brought back meanwhile.
        let change = match self.readmitting.is_empty() {
            true => voters::next_change(topology, &self.metadata.status(), answers),
            false => None,
        };
        let mut commands: Vec<Command> = Vec::new();
        let layout = topology.layout();
        if self.duties.plans(now, layout) {
            // Of what is missing there is no telling how much it is before it is there.
            let plan = Plan::new(topology, Goal::Repair, &[]);
            match plan.is_empty() {
                true => self.duties.complete = Some(layout),
                false => commands.push(plan.command()),
            }
        }
        commands.extend(moves_beyond_hope(topology));
        let due = topology.due(STREAMS_MAX).into_iter();
        commands.extend(due.map(|partition| Command::Begin { partition }));
        if let Some(change) = change {
            self.metadata.handle(now, metadata::Input::Change(change));
        }
        for command in commands {
            self.duty(now, command);
        }
        self.look_after_gone(now);
    }
}

/// Moves that wait for somebody who was given up: they are undone, and what is missing is planned for anew.
fn moves_beyond_hope(topology: &Topology) -> impl Iterator<Item = Command> + '_ {
    let is_lost = |node: NodeId| topology.node(node).is_none_or(|node| !node.state.lives());
    let undone = move |(partition, at): (PartitionId, &Partition)| {
        let moves = at.transition.as_ref()?;
        let is_in_time = matches!(moves.stage, Stage::Join | Stage::Streamed);
        let joins_no_more = moves.joins.is_some_and(|joins| is_lost(joins.node));
        // Of two that are lost another step takes the other first; where the leaver is one, this is that step.
        let lacks_witness =
            !moves.leaves.is_some_and(is_lost) && at.replicas.iter().any(|one| is_lost(one.node));
        let began = moves.began;
        (is_in_time && (joins_no_more || lacks_witness))
            .then_some(Command::Abort { partition, began })
    };
    let ids = topology.ring().partitions().iter();
    ids.zip(topology.partitions()).filter_map(undone)
}
