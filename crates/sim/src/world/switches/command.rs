//! A command that performs the actions of a [`Switch`] through its own node.

use std::sync::Arc;
use std::time::Duration;

use ringwood_control::topology::Command;
use ringwood_env::SeededRandom;
use ringwood_node::large::{LargeIo, ReclaimIo};
use ringwood_node::{Cluster, Namespace, Node, StopTimers, StoredRole, Swap};
use ringwood_switch::{Action, Goal, Outcome, Reply, Role, Side, Switch, Term};
use ringwood_types::NamespaceId;

use super::feeder::{self, Position};
use super::{FIRST, SECOND, Shared, best_informed, follower_of, source_of, store};
use crate::mix::SwitchMix;
#[cfg(feature = "plant")]
use crate::plant::Plant;
use crate::world::Event;
use crate::world::large::Port;

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// A command waits this many polls for its change of the metadata, which is two seconds.
const POLLS: u32 = 400;
/// A proposal is repeated after this many polls, because its node may be down.
const POLLS_PER_PROPOSAL: u32 = 80;
/// A stall outlasts the time after which a stopped namespace resumes by itself.
const STALL: Duration = Duration::from_secs(12);

struct Run<'a> {
    port: &'a Port,
    shared: &'a Shared,
    /// Marks the roles that this command sets.
    number: u64,
    source: &'static str,
    standby: NamespaceId,
    /// The term in which this command feeds the standby.
    fed_term: u64,
    mark: Option<Position>,
}

/// Runs one command until it ends or dies.
pub(super) async fn run(port: &Port, shared: &Shared, mix: SwitchMix, seed: u64) {
    let random = SeededRandom::new(seed);
    let (goal, found) = match mix.changes_mode {
        true => (Goal::Replace, find_copy(port).await),
        false => (Goal::Promote, find_standby(port.node(), &random)),
    };
    let Some((source, standby)) = found else {
        return;
    };
    let mut run = Run {
        port,
        shared,
        number: seed,
        source,
        standby,
        fed_term: 0,
        mark: None,
    };
    let mut switch = Switch::new(goal);
    loop {
        let action = switch.action();
        let is_faulty = port.with(|cx| !cx.sim.healing).await;
        if is_faulty && random.chance(0.02) {
            return;
        }
        if is_faulty && random.chance(0.005) {
            port.sleep(STALL).await;
        }
        let reply = run.perform(&action).await.unwrap_or(Reply::Failed);
        let line = format!("command {seed:x} for {standby}: {action:?} returns {reply:?}");
        port.with(move |cx| cx.sim.log(|| line)).await;
        if let Action::End(outcome) = action {
            let has_switched = u64::from(outcome == Outcome::Switched);
            return port
                .with(move |cx| cx.sim.report.takeovers += has_switched)
                .await;
        }
        switch.advance(reply);
    }
}

/// Ends the stops that have lasted too long, as the housekeeping of each server does.
pub(super) async fn end_long_stops(port: &Port) {
    let mut timers = StopTimers::default();
    loop {
        port.sleep(Duration::from_secs(1)).await;
        for stopped in timers.overdue(port.now(), port.node()) {
            let resume = move |cluster: &Cluster| {
                cluster
                    .commands()
                    .change_role(&stopped, StoredRole::Primary)
                    .ok()
            };
            propose(port, resume).await;
        }
    }
}

/// Returns the name of a source and its standby. While both are standbys, commands take either direction.
fn find_standby(node: &Node, random: &SeededRandom) -> Option<(&'static str, NamespaceId)> {
    let mut pairs = vec![
        (FIRST, node.namespace(SECOND).ok()?),
        (SECOND, node.namespace(FIRST).ok()?),
    ];
    pairs.retain(|(_, standby)| source_of(standby).is_some());
    let (source, standby) = pairs.get(random.index(pairs.len().max(1)))?;
    Some((*source, standby.id()))
}

/// Returns the source and the copy of a change of mode. Without a copy, it proposes one for a later command.
async fn find_copy(port: &Port) -> Option<(&'static str, NamespaceId)> {
    let source = port.node().namespace(FIRST).ok()?;
    match port.node().namespace(SECOND) {
        Ok(copy) if source_of(&copy) == Some(source.id()) => return Some((FIRST, copy.id())),
        // A late proposal has created a copy of a former holder of the name.
        Ok(_) => {
            propose(port, |cluster| {
                cluster.commands().drop_namespace(SECOND).ok()
            })
            .await
        }
        Err(_) => {
            let policy = source
                .policy()
                .for_copy(false, format!("{}/0", source.id().get()))
                .ok()?;
            let create = move |cluster: &Cluster| {
                let generation = cluster.topology()?.floors().first_unused(FIRST).ok()?;
                cluster
                    .commands()
                    .create_namespace_at(SECOND, &policy, generation, None)
                    .ok()
            };
            propose(port, create).await;
        }
    }
    None
}

/// Builds a command from the topology of the task's node, and proposes it on any node.
async fn propose(port: &Port, build: impl FnOnce(&Cluster) -> Option<Command> + Send + 'static) {
    let member = port.member();
    port.with(move |cx| {
        let command = cx.sim.nodes[member]
            .in_cluster()
            .and_then(|up| build(&up.cluster));
        if let Some(command) = command {
            cx.sim.schedule(0, Event::Propose(command));
        }
    })
    .await;
}

impl Run<'_> {
    /// Returns `None` if the action has failed.
    async fn perform(&mut self, action: &Action) -> Option<Reply> {
        #[cfg(feature = "plant")]
        if let Some(reply) = planted_reply(self.port.with(|cx| cx.sim.mix.plant).await, action) {
            return Some(reply);
        }
        let source = self.port.node().namespace(self.source).ok()?.id();
        match action {
            Action::Read(side) => {
                let namespace = self.handle(if *side == Side::Source {
                    source
                } else {
                    self.standby
                })?;
                let role = match &namespace.policy().role {
                    StoredRole::Primary => Role::Primary,
                    StoredRole::Stopped { .. } => Role::Stopped,
                    StoredRole::Standby { .. } => Role::Standby {
                        source: source_of(&namespace).map(|id| id.get().to_string()),
                    },
                };
                Some(Reply::Role(term_of(&namespace), role))
            }
            Action::CatchUp => self.catch_up().await,
            Action::EndFeeder(term) => self.set_role(term, follower_of(source, self.number)).await,
            Action::Fence(_, term) => {
                let namespace = self.handle(id_of(term))?;
                Some(match namespace.policy().term == term.number {
                    true if store::fence(self.port, &namespace).await => Reply::Done,
                    true => Reply::Unconfirmed,
                    false => Reply::Ended,
                })
            }
            Action::Stop { source, .. } => {
                self.shared.lock().hurried_writes = 40;
                self.port.sleep(POLL_INTERVAL).await;
                let successor = self.number.to_string();
                self.set_role(source, StoredRole::Stopped { successor })
                    .await
            }
            Action::Drain => self.feed().await.map(|()| Reply::Done),
            Action::MarkFeed => {
                self.mark = Some(feeder::end_of_feed(self.port, &self.as_feeder()?).await?);
                Some(Reply::Done)
            }
            Action::Demote(term) => {
                self.set_role(term, follower_of(self.standby, self.number))
                    .await
            }
            Action::ForgetPosition(term) | Action::StorePosition(term) => {
                let mark = self
                    .mark
                    .take()
                    .filter(|_| matches!(action, Action::StorePosition(_)));
                self.store_position(id_of(term), term.number, mark)
                    .await
                    .map(|()| Reply::Done)
            }
            Action::Promote(term) | Action::Resume(term) => {
                self.set_role(term, StoredRole::Primary).await
            }
            Action::Swap { source, standby } => self.swap(source, standby).await,
            Action::End(_) => Some(Reply::Done),
        }
    }

    /// Returns a namespace as the command's own node knows it.
    fn handle(&self, id: NamespaceId) -> Option<Arc<Namespace>> {
        self.port.node().namespace_admin().by_id(id)
    }

    fn as_feeder(&self) -> Option<Arc<Namespace>> {
        let standby = self.handle(self.standby)?;
        standby.for_feeder(standby.policy().term).ok().map(Arc::new)
    }

    async fn catch_up(&mut self) -> Option<Reply> {
        let standby = self.handle(self.standby)?;
        let role = follower_of(source_of(&standby)?, self.number);
        let reply = self.set_role(&term_of(&standby), role).await?;
        let Reply::Term(term) = &reply else {
            return Some(reply);
        };
        self.fed_term = term.number;
        if !store::fence(self.port, &self.handle(self.standby)?).await {
            return Some(Reply::Unconfirmed);
        }
        self.feed().await.map(|()| reply)
    }

    /// Applies the feed from the stored position to its end, and stores the new position.
    async fn feed(&self) -> Option<()> {
        let standby = self.handle(self.standby)?;
        let source = self.handle(source_of(&standby)?)?;
        let standby = Arc::new(standby.for_feeder(self.fed_term).ok()?);
        let stored = self
            .shared
            .lock()
            .positions
            .get(&self.standby)
            .cloned()
            .flatten();
        let position = feeder::catch_up(self.port, &source, &standby, stored).await?;
        self.store_position(self.standby, self.fed_term, Some(position))
            .await
    }

    async fn store_position(
        &self,
        id: NamespaceId,
        term: u64,
        position: Option<Position>,
    ) -> Option<()> {
        let shared = self.shared.clone();
        let store = self.port.with(move |cx| {
            let present = best_informed(cx.sim)?.namespace_admin().by_id(id)?;
            (present.policy().term == term)
                .then(|| drop(shared.lock().positions.insert(id, position)))
        });
        store.await
    }

    async fn set_role(&self, expected: &Term, role: StoredRole) -> Option<Reply> {
        let (id, term) = (id_of(expected), expected.number);
        let (present, wanted) = (self.handle(id)?, role.clone());
        if present.policy().term != term {
            return Some(Reply::Ended);
        }
        let change = move |cluster: &Cluster| cluster.commands().change_role(&present, wanted).ok();
        let changed = self.commit(expected, change).await?;
        // A swap also makes both namespaces primaries, but under other names.
        let is_own = changed.policy().term == term + 1
            && changed.policy().role == role
            && !changed.has_been_in_trash();
        Some(if is_own {
            Reply::Term(term_of(&changed))
        } else {
            Reply::Ended
        })
    }

    async fn swap(&self, source: &Term, copy: &Term) -> Option<Reply> {
        let swap = Swap {
            source: (id_of(source), source.number),
            copy: (id_of(copy), copy.number),
        };
        let node = self.port.node().clone();
        let build = move |cluster: &Cluster| {
            let step = node.swap_step(cluster.topology()?, swap).ok()?;
            Some(Command::Trash { step })
        };
        let changed = self.commit(copy, build).await?;
        Some(if changed.name() == FIRST {
            Reply::Done
        } else {
            Reply::Ended
        })
    }

    /// Proposes a command until the command's node sees `term` end, and returns that namespace.
    async fn commit(
        &self,
        term: &Term,
        build: impl FnOnce(&Cluster) -> Option<Command> + Clone + Send + 'static,
    ) -> Option<Arc<Namespace>> {
        for poll in 0..POLLS {
            let namespace = self.handle(id_of(term))?;
            if namespace.policy().term > term.number {
                return Some(namespace);
            }
            if poll % POLLS_PER_PROPOSAL == 0 {
                propose(self.port, build.clone()).await;
            }
            self.port.sleep(POLL_INTERVAL).await;
        }
        None
    }
}

/// Returns the reply to an action that an injected bug skips.
#[cfg(feature = "plant")]
fn planted_reply(plant: Option<Plant>, action: &Action) -> Option<Reply> {
    match (plant?, action) {
        (Plant::SourceNotFenced, Action::Fence(Side::Source, _))
        | (Plant::FeedNotDrained, Action::Drain) => Some(Reply::Done),
        (Plant::SourceNotDemoted, Action::Demote(term)) => Some(Reply::Term(term.clone())),
        _ => None,
    }
}

fn term_of(namespace: &Namespace) -> Term {
    Term {
        uid: namespace.id().get().to_string(),
        number: namespace.policy().term,
    }
}

fn id_of(term: &Term) -> NamespaceId {
    NamespaceId::new(term.uid.parse().expect("a uid is an id"))
}
