//! A harness that applies commands to a topology and checks its invariants.
//!
//! The streaming tests of `ringwood-protocol` include this file too.

use ringwood_control::topology::{
    Applied, Attestation, Command, CommandId, Feature, NewNode, Origin, Outcome, Partition,
    Refused, RegionId, Replica, Request, TargetPlacement, Topology,
};
use ringwood_control::topology::{DEFAULT_NAMESPACE, Namespace};
use ringwood_types::{
    ClusterId, Epoch, Incarnation, NamespaceId, NodeId, PartitionCount, PartitionId, Ring,
};

pub const P0: PartitionId = PartitionId::new(0);
pub const US: RegionId = RegionId::new(1);
/// The random incarnation of the first node.
pub const DRAWN: Incarnation = Incarnation::new(3);

pub fn node(n: u64) -> NodeId {
    NodeId::new(n)
}

pub fn new_node(n: u64) -> NewNode {
    NewNode {
        id: node(n),
        name: format!("n{n}"),
        peer_address: format!("127.0.0.{n}:7410"),
        client_address: format!("127.0.0.{n}:7400"),
        zone: String::new(),
        region: String::new(),
        weight: 100,
        start: start_of(n),
    }
}

pub fn start_of(n: u64) -> u64 {
    n * 1000
}

/// Gives node `n` a new incarnation in all its partitions.
pub fn new_incarnation(n: u64, start: u64) -> Command {
    Command::NewIncarnation {
        node: node(n),
        start,
        partitions: None,
    }
}

pub fn p0_rebuilt(
    incarnation: Incarnation,
    compared: Vec<Attestation>,
    fence: Vec<Attestation>,
) -> Command {
    Command::Rebuilt {
        partition: P0,
        incarnation,
        compared,
        fence,
    }
}

pub fn leave_command(n: u64) -> Command {
    Command::Leave {
        node: node(n),
        fewer: false,
    }
}

pub fn mark_failed(n: u64, by_operator: bool) -> Command {
    Command::MarkPermanentlyFailed {
        node: node(n),
        by_operator,
    }
}

pub fn node_in(region: &str, n: u64) -> NewNode {
    NewNode {
        region: region.into(),
        ..new_node(n)
    }
}

pub fn join(region: &str, n: u64) -> Command {
    let node = node_in(region, n);
    Command::AddNode { node }
}

pub fn set_replicas(counts: &[(&str, u8)]) -> Command {
    let replicas = counts.iter().map(|&(name, n)| (name.into(), n)).collect();
    Command::SetRegionReplicas { replicas }
}

pub fn name(n: u64, name: &str) -> Command {
    let (node, name) = (node(n), name.into());
    Command::NameRegion { node, name }
}

pub fn origin(partitions: u32) -> Origin {
    let namespace = |id, name: &str| Namespace {
        id: NamespaceId::new(id),
        name: name.into(),
        policy: (*b"{}").into(),
        revision: 1,
    };
    Origin {
        cluster: ClusterId::new(0xc1),
        node: new_node(1),
        incarnation: DRAWN,
        ring: Ring::new(PartitionCount::new(partitions).unwrap(), 42),
        cursor_secret: [7; 32],
        namespaces: vec![
            namespace(DEFAULT_NAMESPACE.get(), "default"),
            namespace(4, "photos"),
        ],
        next_namespace: NamespaceId::new(9),
    }
}

pub struct Cluster {
    pub topology: Topology,
    pub number: u64,
}

impl Cluster {
    pub fn new(partitions: u32) -> Self {
        Self {
            topology: Topology::bootstrap(origin(partitions)),
            number: 0,
        }
    }

    /// One partition on nodes 1 to `n`, all in sync.
    pub fn of(n: u64) -> Self {
        let mut cluster = Self::new(1);
        cluster.spread(n);
        cluster
    }

    pub fn spread(&mut self, n: u64) {
        for one in 2..=n {
            self.must(Command::AddNode {
                node: new_node(one),
            });
        }
        self.want(&(1..=n).collect::<Vec<_>>());
        while !self.p0().wanted.is_empty() {
            self.must(Command::Begin { partition: P0 });
            self.finish();
        }
    }

    fn apply(&mut self, command: Command) -> Outcome {
        self.number += 1;
        let id = CommandId {
            proposer: node(1),
            number: self.number,
        };
        self.topology.apply(&Request { id, command })
    }

    pub fn try_to(&mut self, command: Command) -> Outcome {
        let outcome = self.apply(command);
        self.topology.check().unwrap();
        outcome
    }

    #[track_caller]
    pub fn must(&mut self, command: Command) -> Applied {
        self.try_to(command).unwrap()
    }

    #[track_caller]
    pub fn refuses(&mut self, command: Command) -> Refused {
        self.try_to(command).unwrap_err()
    }

    pub fn want(&mut self, nodes: &[u64]) {
        let nodes = nodes.iter().copied().map(node).collect();
        let wanted = vec![TargetPlacement {
            partition: P0,
            nodes,
        }];
        let based_on = self.topology.layout();
        self.must(Command::ApplyPlan { based_on, wanted });
    }

    /// Sets the target placement of the partition and begins its first move.
    #[track_caller]
    pub fn begin_move(&mut self, nodes: &[u64]) {
        self.want(nodes);
        self.must(Command::Begin { partition: P0 });
    }

    pub fn p0(&self) -> &Partition {
        &self.topology.partitions()[0]
    }

    pub fn epoch(&self) -> Epoch {
        self.topology.epoch()
    }

    pub fn began(&self) -> Epoch {
        self.p0().transition.as_ref().unwrap().began
    }

    /// Returns the replica on node `n`, which may still be joining.
    pub fn on(&self, n: u64) -> Replica {
        let mut members = self.p0().members();
        *members.find(|one| one.node == node(n)).unwrap()
    }

    /// Returns current attestations of the replicas on these nodes.
    pub fn word(&self, nodes: &[u64]) -> Vec<Attestation> {
        let word = |n: &u64| self.word_at(*n, self.epoch());
        nodes.iter().map(word).collect()
    }

    pub fn word_at(&self, n: u64, applied: Epoch) -> Attestation {
        Attestation {
            incarnation: self.on(n).incarnation,
            applied,
        }
    }

    pub fn everybody(&self) -> Vec<Attestation> {
        let left = self.p0().transition.as_ref().and_then(|moves| moves.left);
        let all = self.p0().members().chain(&left);
        all.map(|one| Attestation {
            incarnation: one.incarnation,
            applied: self.epoch(),
        })
        .collect()
    }

    pub fn streamed(&self, sources: Vec<Attestation>) -> Command {
        Command::Streamed {
            partition: P0,
            began: self.began(),
            sources,
        }
    }

    pub fn read_new(&self, fence: Vec<Attestation>) -> Command {
        Command::ReadNew {
            partition: P0,
            began: self.began(),
            fence,
        }
    }

    pub fn use_new(&self, applied: Vec<Attestation>) -> Command {
        Command::UseNew {
            partition: P0,
            began: self.began(),
            applied,
        }
    }

    pub fn abort(&self) -> Command {
        Command::Abort {
            partition: P0,
            began: self.began(),
        }
    }

    pub fn abort_done(&self, applied: Vec<Attestation>) -> Command {
        Command::AbortDone {
            partition: P0,
            began: self.began(),
            applied,
        }
    }

    /// Runs the partition's move from `Join` to completion.
    pub fn finish(&mut self) {
        self.must(self.streamed(self.everybody()));
        self.must(self.read_new(self.everybody()));
        self.must(self.use_new(self.everybody()));
        if let Some(moves) = self.p0().transition.clone() {
            let leaver = Attestation {
                incarnation: moves.left.unwrap().incarnation,
                applied: self.epoch(),
            };
            self.must(Command::CleanedUp {
                partition: P0,
                began: moves.began,
                leaver,
            });
        }
    }

    pub fn nodes_of_p0(&self) -> Vec<u64> {
        let replicas = self.p0().replicas.iter();
        replicas.map(|one| one.node.get()).collect()
    }
}

/// Clusters with several regions.
impl Cluster {
    /// One partition on the nodes 1 to 3 in `eu`. The nodes 4 to 6 have joined in `us`.
    pub fn with_empty_region() -> Self {
        let mut cluster = Self::of(3);
        cluster.must(name(1, "eu"));
        for n in 4..=6 {
            cluster.must(join("us", n));
        }
        cluster
    }

    /// Gives a region replicas on `nodes`. They have not copied anything yet.
    pub fn begin_filling(&mut self, region: &str, nodes: &[u64]) {
        self.must(set_replicas(&[(region, nodes.len().try_into().unwrap())]));
        self.want(&[&self.nodes_of_p0(), nodes].concat());
        self.must(Command::Begin { partition: P0 });
    }

    /// One partition on the nodes 1 to 3 in `eu` and 4 to 6 in `us`.
    pub fn stretched() -> Self {
        let mut cluster = Self::with_empty_region();
        cluster.begin_filling("us", &[4, 5, 6]);
        for n in 4..=6 {
            cluster.must(cluster.rebuilt_from(n, &[1, 2]));
        }
        cluster.must(Command::OpenRegion { region: US });
        cluster
    }

    pub fn rebuilt_from(&self, n: u64, sources: &[u64]) -> Command {
        p0_rebuilt(self.on(n).incarnation, self.word(sources), self.everybody())
    }

    pub fn lose_disk_of(&mut self, n: u64) {
        self.must(new_incarnation(n, start_of(n)));
    }
}

/// Variants for large clusters, which skip the invariant check after each command.
impl Cluster {
    pub fn must_quietly(&mut self, command: Command) {
        self.apply(command).unwrap();
    }

    pub fn finish_quietly(&mut self, partition: PartitionId) {
        self.must_quietly(Command::Begin { partition });
        let at = |cluster: &Self| cluster.topology.partition(partition).unwrap().clone();
        let moves = at(self).transition.unwrap();
        let began = moves.began;
        let word = |one: &Replica| Attestation {
            incarnation: one.incarnation,
            applied: Epoch::new(u64::MAX),
        };
        let all: Vec<_> = at(self).members().map(word).collect();
        self.must_quietly(Command::Streamed {
            partition,
            began,
            sources: all.clone(),
        });
        self.must_quietly(Command::ReadNew {
            partition,
            began,
            fence: all.clone(),
        });
        self.must_quietly(Command::UseNew {
            partition,
            began,
            applied: all,
        });
        if let Some(left) = at(self).transition.and_then(|moves| moves.left) {
            let leaver = word(&left);
            self.must_quietly(Command::CleanedUp {
                partition,
                began,
                leaver,
            });
        }
    }
}

/// Asserts that a replay refuses `command` if it was committed under `protocol`. `tag` is that of the
/// retired feature, which the stored outcome contains.
pub(crate) fn assert_refused_in_replay(protocol: u16, command: Command, tag: u8) {
    let mut old = Cluster::new(4);
    old.topology = old.topology.limited_to(protocol);
    let feature = Feature::Retired { tag };
    assert_eq!(old.refuses(command), Refused::NotUpgraded { feature });
}
