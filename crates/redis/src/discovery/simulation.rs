//! Runs five rosters under seeded restarts and cut links. The nodes tick in a random order.

use std::collections::BTreeSet;

use ringwood_wire::Encoded;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Listener, Mode, Report, Roster, SILENT_TICKS};

const NODES: u8 = 5;

#[derive(Default)]
struct Network {
    rosters: [Roster; NODES as usize],
    cuts: BTreeSet<[u8; 2]>,
    seed: u64,
    draws: u64,
}

impl Network {
    fn any_node(&mut self) -> u8 {
        self.draws += 1;
        xxh3_64_with_seed(&self.draws.to_le_bytes(), self.seed).to_le_bytes()[0] % NODES
    }

    fn isolate(&mut self, node: u8) {
        self.cuts.extend((0..NODES).map(|other| [node, other]));
    }

    fn run(&mut self, ticks: u32) {
        for _ in 0..ticks {
            let first = self.any_node();
            for node in (0..NODES).map(|turn| (first + turn) % NODES) {
                self.tick(node);
            }
        }
    }

    fn tick(&mut self, node: u8) {
        let (own, peers) = (u64::from(node), (0..NODES).filter(|&peer| peer != node));
        let mut roster = std::mem::take(&mut self.rosters[usize::from(node)]);
        roster.tick(peers.clone().map(|peer| (peer.into(), true)));
        let choose = |roster: &mut Roster| {
            let accepts = roster.reaches_majority(own, SILENT_TICKS, (0..NODES).map(u64::from));
            roster.choose(accepts.then(|| Listener {
                node: own,
                ..Listener::default()
            }));
        };
        choose(&mut roster);
        for peer in peers.filter(|&peer| {
            !self.cuts.contains(&[node, peer]) && !self.cuts.contains(&[peer, node])
        }) {
            let report = self.rosters[usize::from(peer)].report().to_vec();
            let roles = self.rosters[usize::from(peer)].roles.clone();
            roster.on_report(peer.into(), Report::decode(&report).unwrap(), roles);
            choose(&mut roster);
        }
        self.rosters[usize::from(node)] = roster;
    }

    /// Runs until a fault is noticed, and returns the primary on which all nodes but `absent` agree.
    fn settle(&mut self, absent: Option<u8>) -> u8 {
        self.run(SILENT_TICKS + 3);
        let nodes = (0..NODES).filter(|&node| Some(node) != absent);
        let named = BTreeSet::from_iter(nodes.map(|node| {
            self.rosters[usize::from(node)]
                .directory(0)
                .unwrap()
                .primary
                .node
        }));
        assert_eq!(named.len(), 1, "seed {}", self.seed);
        named.into_iter().next().unwrap().try_into().unwrap()
    }
}

#[test]
fn roster_1_nodes_agree_on_a_reachable_primary_after_random_faults() {
    for seed in 0..40 {
        let mut network = Network {
            seed,
            ..Network::default()
        };
        for _ in 0..10 {
            let [a, b, restarted, ticks] = [(); 4].map(|()| network.any_node());
            network.cuts.insert([a, b]);
            network.rosters[usize::from(restarted)] = Roster::default();
            network.run(ticks.into());
        }
        network.cuts.clear();
        let lost = network.settle(None);
        network.isolate(lost);
        let successor = network.settle(Some(lost));
        assert_ne!(successor, lost, "seed {seed}");
        network.cuts.clear();
        assert_eq!(network.settle(None), successor, "seed {seed}");
    }
}

#[test]
fn roster_2_faults_of_other_nodes_do_not_move_the_primary() {
    for seed in 0..40 {
        let mut network = Network {
            seed,
            ..Network::default()
        };
        // The primary must not be the node that a fresh choice would prefer.
        network.isolate(0);
        let primary = network.settle(Some(0));
        let other = (primary + 1 + network.any_node() % (NODES - 1)) % NODES;
        network.cuts = [[primary, other]].into();
        assert_eq!(network.settle(None), primary, "seed {seed}");
        network.isolate(other);
        assert_eq!(network.settle(Some(other)), primary, "seed {seed}");
        network.cuts.clear();
        assert_eq!(network.settle(None), primary, "seed {seed}");
        network.rosters[usize::from(other)] = Roster::default();
        assert_eq!(network.settle(None), primary, "seed {seed}");
    }
}

#[test]
fn role_lists_only_the_live_peers_that_have_its_port() {
    let mut network = Network::default();
    for (node, mode) in [
        (1_u8, Mode::Cluster),
        (2, Mode::Sentinel),
        (3, Mode::Cluster),
    ] {
        let listener = Listener {
            node: node.into(),
            ..Listener::default()
        };
        network.rosters[usize::from(node)].roles = vec![(mode, listener)];
    }
    let listed = |network: &Network| {
        Vec::from_iter(
            network.rosters[0]
                .peers_with(Mode::Cluster)
                .map(|one| one.node),
        )
    };
    network.isolate(1);
    network.settle(Some(1));
    assert_eq!(listed(&network), [3]);
    network.cuts.clear();
    network.isolate(3);
    network.settle(Some(3));
    assert_eq!(listed(&network), [1]);
}
