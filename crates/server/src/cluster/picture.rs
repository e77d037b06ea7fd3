//! What this node knows of its cluster at one moment.

use std::collections::BTreeMap;
use std::time::Duration;

use ringwood_env::UnixMillis;
use ringwood_node::{Awaited, Backlog, Cluster, Report, Site};
use ringwood_protocol::Time;
use ringwood_protocol::consensus::Members;
use ringwood_protocol::membership::{Brake, State};
use ringwood_protocol::topology::{self, NodeState, Partition, Refused, Topology};
use ringwood_types::{NodeId, PartitionId};

use crate::http::app::App;
use crate::http::response::problem::{Code, Problem, Result, code_of_refused};

/// The cluster as this node sees it. Nothing here changes any more.
pub(crate) struct Picture {
    pub(super) topology: Topology,
    /// Who leads the metadata group, as far as this node knows.
    pub(super) leader: Option<NodeId>,
    /// Who is in that group, and who votes there, by the latest that this node has heard.
    pub(super) group: Members,
    /// What this node waits for before it answers for data, if others answer it.
    pub(super) awaits: Option<Awaited>,
    /// Why this node gives nobody up at the moment, if that is so.
    pub(super) brake: Option<Brake>,
    /// What is left for this node to do.
    pub(super) backlog: Backlog,
    /// How long ago each of its partitions was repaired.
    pub(super) repair_ages: BTreeMap<PartitionId, Duration>,
    /// Keys that repairs have brought.
    pub(super) keys_repaired: u64,
    /// The members, this node too.
    seen: BTreeMap<NodeId, Seen>,
    is_clustered: bool,
}

/// How this node sees a member.
#[derive(Debug)]
pub(super) struct Seen {
    pub(super) state: State,
    /// Since when it does.
    pub(super) since: UnixMillis,
    pub(super) why: String,
}

impl Picture {
    /// As it is now.
    ///
    /// # Errors
    /// [`Code::Unavailable`] where this node has heard nothing of its cluster yet, or has left it.
    pub(crate) async fn take(app: &App) -> Result<Self> {
        let Some(member) = app.member.get() else {
            return Ok(Self::of_one(app));
        };
        let (now, time, itself) = (app.node.now(), member.time(), Seen::itself(app));
        let taken = member.look(move |cluster| Self::of(cluster, now, time, itself));
        let taken = taken.await.flatten();
        taken.ok_or_else(|| Problem::new(Code::Unavailable, "this node is not in its cluster now"))
    }

    /// Of a member; `now` and `time` are the same moment on both clocks.
    fn of(cluster: &Cluster, now: UnixMillis, time: Time, itself: Seen) -> Option<Self> {
        let since = |then| {
            let ago = u64::try_from(time.since(then).as_millis()).unwrap_or(u64::MAX);
            now.saturating_sub(ago)
        };
        let others = cluster.members().map(|member| {
            let seen = Seen {
                state: member.state,
                since: since(member.since),
                why: member.why.to_string(),
            };
            (member.node, seen)
        });
        let status = cluster.status();
        Some(Self {
            topology: cluster.topology()?.clone(),
            leader: status.leader,
            group: status.members,
            awaits: cluster.awaits(),
            brake: cluster.brake(),
            backlog: cluster.backlog(time),
            repair_ages: cluster.repair_ages(time).collect(),
            keys_repaired: cluster.keys_repaired(),
            seen: others.chain([(cluster.id(), itself)]).collect(),
            is_clustered: true,
        })
    }

    /// Of a node that belongs to no cluster.
    fn of_one(app: &App) -> Self {
        let me = app.node.identity().node;
        let site = Site {
            name: format!("node-{me}"),
            peer_address: String::new(),
            client_address: String::new(),
            zone: String::new(),
            weight: 100,
        };
        Self {
            topology: Cluster::of_one(&app.node, &site),
            leader: Some(me),
            group: Members::of_voters([me]),
            awaits: None,
            brake: None,
            backlog: Backlog::default(),
            repair_ages: BTreeMap::new(),
            keys_repaired: 0,
            seen: BTreeMap::from([(me, Seen::itself(app))]),
            is_clustered: false,
        }
    }

    /// What the nodes that answer say of themselves.
    pub(super) async fn reports(&self, app: &App) -> BTreeMap<NodeId, Report> {
        let healthy = self
            .seen
            .iter()
            .filter(|(_, seen)| seen.state == State::Healthy);
        let healthy: Vec<NodeId> = healthy.map(|(&node, _)| node).collect();
        match app.member.get() {
            Some(member) => member.reports(&healthy).await,
            None => BTreeMap::new(),
        }
    }

    /// What keeps a node from serving that has started, where that is known.
    pub(crate) fn why_it_waits(&self) -> Option<String> {
        let no_leader = "this node serves once its start is registered, and hears of no leader: start more than half of the nodes that vote";
        match &self.awaits {
            Some(awaits) => Some(self.named(&format!("this node waits: {awaits}"))),
            None => self.leader.is_none().then(|| no_leader.to_owned()),
        }
    }

    /// Whether there is a cluster that others can join.
    pub(super) fn is_clustered(&self) -> bool {
        self.is_clustered
    }

    /// How this node sees a member; `None` for who is none any more.
    pub(super) fn seen(&self, node: NodeId) -> Option<&Seen> {
        self.seen.get(&node)
    }

    /// How a node is: what the cluster has agreed on counts more than what this node sees.
    pub(super) fn state(&self, node: &topology::Node) -> State {
        match node.state {
            NodeState::Removed => State::Removed,
            NodeState::PermanentlyFailed | NodeState::Removing => State::PermanentlyFailed,
            NodeState::Joined | NodeState::Leaving => {
                let seen = self.seen.get(&node.id);
                seen.map_or(State::Healthy, |seen| seen.state)
            }
        }
    }

    /// What people call a node.
    pub(super) fn name(&self, node: NodeId) -> String {
        let known = self.topology.node(node);
        known.map_or_else(|| node.to_string(), |known| known.name.clone())
    }

    /// The member that people call so; its id will do too.
    ///
    /// # Errors
    /// [`Code::NodeNotFound`].
    pub(super) fn find(&self, name: &str) -> Result<&topology::Node> {
        let members = || {
            let nodes = self.topology.nodes();
            nodes.filter(|node| node.state != NodeState::Removed)
        };
        let found = members().find(|node| node.name == name || node.id.to_string() == name);
        found.ok_or_else(|| {
            let names: Vec<&str> = members().map(|node| &*node.name).collect();
            let detail = format!("there is no node {name:?}, but {}", names.join(", "));
            Problem::new(Code::NodeNotFound, detail)
        })
    }

    /// Whether a partition has fewer whole replicas on nodes that answer than it should.
    pub(super) fn is_under_replicated(&self, partition: &Partition) -> bool {
        let answers = |node| {
            let node = self.topology.node(node);
            node.is_some_and(|node| self.state(node) < State::Down)
        };
        let whole = partition.replicas.iter().filter(|one| !one.rebuilding);
        let count = whole.filter(|one| answers(one.node)).count();
        count < usize::from(self.topology.settings().replicas)
    }

    /// Text with the names of nodes where their ids stand.
    pub(super) fn named(&self, text: &str) -> String {
        let nodes = self.topology.nodes();
        nodes.fold(text.to_owned(), |text, node| {
            text.replace(&node.id.to_string(), &node.name)
        })
    }

    /// Why the cluster does not do something, and what can be done instead.
    pub(super) fn refusal(&self, refused: Refused) -> Box<Problem> {
        Problem::new(code_of_refused(&refused), self.named(&refused.to_string()))
    }
}

impl Seen {
    fn itself(app: &App) -> Self {
        Self {
            state: State::Healthy,
            since: app.health.started_at(),
            why: "it is the node that answers".to_owned(),
        }
    }
}
