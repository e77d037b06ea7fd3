//! Shipping between two regions. The tests deliver its messages explicitly.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ringwood_control::topology::{Command, RegionId};
use ringwood_env::faulty::CrashMode;
use ringwood_env::{Random, SeededRandom};
use ringwood_node::{
    GroupRequest, Payload, PeerReply, PeerRequest, RegionShipping, Served, Shipper, ShippingReport,
    ShippingRequest, ShippingResponse, WriteGroup,
};
use ringwood_protocol::Time;
use ringwood_protocol::handoff::{HandoffResult, HintQueue};
use ringwood_protocol::quorum::{Failure, Health, Level};
use ringwood_protocol::view::View;
use ringwood_types::{Epoch, Hlc};
use ringwood_wire::Encoded;

use crate::builders::put_payload;
use crate::region_quorums::{create_counters, increment, run};
use crate::replicated::{Cluster, FIRST, content, mint, store};
use crate::world::{FIRST_BLOCK, START, bytes, flush_table, restart_with_damage};

const REGIONS: [&str; 6] = ["eu", "eu", "eu", "us", "us", "us"];
/// The node that mints and ships, and the nodes of the other region.
const MINTER: usize = 0;
const REMOTE: [usize; 3] = [3, 4, 5];

struct Link {
    cluster: Cluster,
    now: Time,
    /// The nodes that do not respond.
    down: Vec<usize>,
    /// The size of the requests and responses that have crossed between the regions.
    crossed: usize,
}

impl Link {
    fn new() -> Self {
        Self {
            cluster: Cluster::in_regions(&REGIONS),
            now: Time::ZERO,
            down: Vec::new(),
            crossed: 0,
        }
    }

    fn shipper(&self) -> Shipper {
        Shipper::new(self.cluster.nodes[MINTER].node().clone())
    }

    /// Polls the shipper, and completes its requests. Returns their number.
    fn round(&mut self, shipper: &mut Shipper) -> usize {
        self.now = self.now.after(Duration::from_secs(3));
        let calls = shipper.poll(self.now);
        let count = calls.len();
        for call in calls {
            let response = self.call(MINTER, self.cluster.at(call.to), call.request);
            shipper.on_response(self.now, call.number, response);
        }
        count
    }

    /// Runs a new shipper for enough rounds to try every relay.
    fn ship(&mut self) {
        let mut shipper = self.shipper();
        for _ in 0..8 {
            self.round(&mut shipper);
        }
    }

    fn call(
        &mut self,
        from: usize,
        to: usize,
        request: ShippingRequest,
    ) -> Option<ShippingResponse> {
        if self.down.contains(&to) {
            return None;
        }
        let sent = request.to_vec();
        let node = self.cluster.nodes[to].node().clone();
        let request = ShippingRequest::decode(&sent).unwrap();
        let served = node
            .shipping()
            .serve(node.now(), self.cluster.id(from), request);
        let response = match served? {
            Served::Reply(response) => response,
            Served::Relay(mut relay, forwards) => {
                for (replica, request) in forwards {
                    relay.on_response(replica, self.call(to, self.cluster.at(replica), request));
                }
                relay.finish(node.now())
            }
        };
        if REGIONS[from] != REGIONS[to] {
            self.crossed += sent.len() + response.to_vec().len();
        }
        Some(response)
    }

    fn us(&self) -> RegionId {
        self.cluster
            .topology
            .members()
            .region_of(self.cluster.id(REMOTE[0]))
    }

    fn report(&self) -> RegionShipping {
        let report = self.cluster.nodes[MINTER].node().shipping().report();
        *report.to(self.us()).unwrap()
    }

    /// Returns which remote nodes store exactly the minter's records.
    fn equal(&self) -> [bool; 3] {
        let minted = content(&self.cluster.nodes[MINTER]);
        REMOTE.map(|at| content(&self.cluster.nodes[at]) == minted)
    }

    fn hint_free_epoch(&self) -> Epoch {
        self.cluster.status(MINTER, &[]).hint_free_epoch
    }

    /// Rebuilds the minter's replicas from its region.
    fn rebuild(&mut self) {
        let cluster = &mut self.cluster;
        for partition in cluster.partitions() {
            let (compared, _) = cluster.stream(MINTER, partition);
            cluster.must(Command::Rebuilt {
                partition,
                incarnation: cluster.source(partition, MINTER).incarnation,
                compared,
                fence: cluster.word(partition),
            });
        }
        cluster.tell_all();
    }
}

fn value(value: impl AsRef<[u8]>) -> Payload {
    put_payload(bytes(value), None)
}

#[test]
fn puts_deletes_and_groups_reach_every_remote_replica_after_a_crash() {
    let mut link = Link::new();
    let cluster = &mut link.cluster;
    cluster.mint(MINTER, b"kept", value("1"));
    cluster.mint(MINTER, b"deleted", value("2"));
    cluster.mint(MINTER, b"deleted", Payload::Delete);
    let partition = cluster.partition_of(b"twice");
    let group = GroupRequest {
        epoch: cluster.topology.partition(partition).unwrap().epoch,
        namespace: FIRST,
        partition,
        writes: Arc::new([(bytes("twice"), value("3")), (bytes("twice"), value("4"))]),
        request: WriteGroup::Mint {
            above: Hlc::ZERO,
            limit: Hlc::at(START * 2),
        },
        term: 0,
    };
    let minted = cluster.answer(MINTER, PeerRequest::Group(group));
    assert!(matches!(minted, PeerReply::Minted(_)), "{minted:?}");
    cluster.nodes[MINTER].crash(CrashMode::LoseAll);
    cluster.tell_all();
    cluster.nodes[MINTER].pass(5);
    let before = link.report();
    assert!(before.lag_ms >= Some(5000), "{before:?}");
    assert_eq!((before.queued_entries, link.equal()), (4, [false; 3]));

    link.ship();
    let after = link.report();
    assert_eq!((after.lag_ms, after.queued_bytes), (Some(0), 0));
    assert_eq!(link.equal(), [true; 3]);
}

#[test]
fn minter_with_a_damaged_queue_starts_and_reports_an_unknown_lag_until_a_repair() {
    let mut link = Link::new();
    link.cluster.mint(MINTER, b"key", value("1"));
    let minter = &mut link.cluster.nodes[MINTER];
    let (table, _) = flush_table(minter, "shipping");
    restart_with_damage(minter, &table, FIRST_BLOCK);
    minter.crash(CrashMode::LoseAll);
    link.cluster.tell_all();
    link.ship();
    assert_eq!(link.report().lag_ms, None);

    for at in REMOTE {
        link.cluster.repair(at, link.cluster.partition_of(b"key"));
    }
    link.ship();
    assert_eq!((link.report().lag_ms, link.equal()), (Some(0), [true; 3]));
}

#[test]
fn incompressible_values_cross_once_with_little_overhead() {
    let (mut link, random) = (Link::new(), SeededRandom::new(1));
    let (mut shipper, mut written) = (link.shipper(), 0);
    // Small shipments have the greatest overhead.
    for number in 0..100 {
        let words = (0..128).flat_map(|_| random.next_u64().to_le_bytes());
        let key = format!("key-{number:08}");
        (link.cluster).mint(MINTER, key.as_bytes(), value(words.collect::<Vec<_>>()));
        written += key.len() + 1024;
        if number % 4 == 3 {
            assert_eq!(link.round(&mut shipper), 1);
        }
    }
    assert_eq!(link.equal(), [true; 3]);
    assert!(
        link.crossed * 10 < written * 11,
        "{} of {written}",
        link.crossed
    );
}

#[test]
fn shipping_1_hints_stay_until_a_remote_majority_has_the_write() {
    let mut link = Link::new();
    link.cluster.mint(MINTER, b"key", value("1"));
    link.down = vec![3, 4];
    link.ship();
    assert_eq!(link.report().queued_entries, 1);
    assert_eq!(link.equal(), [false, false, true]);

    link.down = vec![3];
    link.ship();
    assert_eq!(link.report().lag_ms, Some(0));
    assert_eq!(link.equal(), [false, true, true]);
    let hints_for_the_rest = |at: usize| {
        let backlogs = link.cluster.nodes[at].node().hints().backlog_by_target();
        backlogs.get(&link.cluster.id(3)).map_or(0, |one| one.count)
    };
    assert_eq!(hints_for_the_rest(4) + hints_for_the_rest(5), 1);
}

#[test]
fn shipment_goes_to_another_relay_once_its_relay_is_suspected() {
    let mut link = Link::new();
    link.cluster.mint(MINTER, b"key", value("1"));
    let mut shipper = link.shipper();
    let silent = shipper.poll(link.now)[0].to;
    assert_eq!(link.round(&mut shipper), 0, "the queue is in a shipment");
    let placement = link.cluster.nodes[MINTER].node().placement();
    placement.set_health([(silent, Health::Suspicious)].into());
    link.down = vec![link.cluster.at(silent)];
    assert_eq!(link.round(&mut shipper), 1);
    assert_eq!(link.report().lag_ms, Some(0));
}

#[test]
fn shipping_2_lag_is_unknown_after_a_lost_disk_until_repair_has_caught_up() {
    let mut link = Link::new();
    link.cluster.nodes[MINTER].node().engine().sync().unwrap();
    let image = link.cluster.nodes[MINTER].disk.image(1);
    let version = link.cluster.mint(MINTER, b"key", value("1"));
    link.cluster.serve(1, b"key", store(&value("1"), version));
    link.cluster.restore(MINTER, image);
    link.ship();
    assert_eq!(link.report().lag_ms, None, "the replica is rebuilding");

    link.rebuild();
    for at in [3, 4] {
        link.ship();
        assert_eq!(link.report().lag_ms, None, "a majority lacks the write");
        for partition in link.cluster.partitions() {
            link.cluster.repair(at, partition);
        }
    }
    link.ship();
    assert_eq!(link.equal(), [true, true, false]);
    assert_eq!(link.report().lag_ms, Some(0));
}

#[test]
fn shipping_3_lag_of_the_cluster_is_unknown_while_a_minter_is_silent() {
    let link = Link::new();
    let cluster = &link.cluster;
    cluster.mint(MINTER, b"key", value("1"));
    cluster.nodes[MINTER].pass(7);
    let view = View::new(&cluster.topology);
    let lags_without = |silent: usize| {
        let report = |at: usize| (cluster.id(at), cluster.nodes[at].node().shipping().report());
        let reports: BTreeMap<_, _> = (0..6).filter(|&at| at != silent).map(report).collect();
        let all = ShippingReport::of_cluster(&view, &reports);
        let us = all.to(link.us()).unwrap();
        let eu = all.to(view.region_of(cluster.id(MINTER))).unwrap();
        (us.lag_ms, us.known_lag_ms, eu.lag_ms)
    };
    assert_eq!(lags_without(6), (Some(7001), 7001, Some(0)));
    assert_eq!(lags_without(MINTER), (None, 0, Some(0)));
    assert_eq!(lags_without(1), (None, 7001, Some(0)));
    assert_eq!(lags_without(3), (Some(7001), 7001, None));
}

#[test]
fn shipping_3_lag_is_unknown_only_if_a_drained_node_fails_with_its_queue() {
    const SPARE: usize = 6;
    let mut cluster = Cluster::in_regions_with_spares(&REGIONS, &["eu"]);
    let version = cluster.mint(MINTER, b"key", value("1"));
    cluster.serve(1, b"key", store(&value("1"), version));
    let node = cluster.id(MINTER);
    cluster.must(Command::Leave { node, fewer: false });
    for partition in cluster.partitions() {
        cluster.begin_join(partition, &[1, 2, SPARE, 3, 4, 5]);
        cluster.end_join(partition, cluster.word(partition));
    }
    let us = cluster.topology.members().region_of(cluster.id(REMOTE[0]));
    let survivor = cluster.nodes[1].node().clone();
    let lag_ms = || survivor.shipping().report().to(us).unwrap().lag_ms;
    assert_eq!(lag_ms(), Some(0), "the minter still reports its own queue");

    let before = cluster.topology.clone();
    let clear = before.epoch();
    cluster.must(Command::Left { node, clear });
    let view = Arc::new(View::new(&std::mem::replace(&mut cluster.topology, before)));
    assert_eq!(view.node(node), None);
    let informed = cluster.nodes[2].node();
    informed.placement().set_view(Arc::clone(&view)).unwrap();
    let report = |at: usize| (cluster.id(at), cluster.nodes[at].node().shipping().report());
    let all = ShippingReport::of_cluster(&view, &(1..=SPARE).map(report).collect());
    assert_eq!(
        all.to(us).unwrap().lag_ms,
        Some(0),
        "a node that leaves in order has shipped its queue"
    );

    cluster.must(Command::MarkPermanentlyFailed {
        node,
        by_operator: true,
    });
    let view = View::new(&cluster.topology);
    assert_eq!(view.node(node), None);
    let report = |at: usize| (cluster.id(at), cluster.nodes[at].node().shipping().report());
    let all = ShippingReport::of_cluster(&view, &(1..=SPARE).map(report).collect());
    assert_eq!(
        all.to(us).unwrap().lag_ms,
        None,
        "no replica knows of the removal yet"
    );
    survivor.placement().set_view(Arc::new(view)).unwrap();
    assert_eq!(lag_ms(), None);
}

#[test]
fn shipping_4_only_hints_of_a_retired_incarnation_block_incarnation_gc() {
    let mut link = Link::new();
    link.cluster.mint(MINTER, b"key", value("1"));
    assert_eq!(link.hint_free_epoch(), link.cluster.topology.epoch());
    let image = link.cluster.nodes[MINTER].disk.image(1);
    link.cluster.restore(MINTER, image);
    assert_eq!(link.hint_free_epoch(), Epoch::default());
    link.ship();
    assert_eq!(link.equal(), [true; 3]);
    assert_eq!(link.hint_free_epoch(), link.cluster.topology.epoch());
}

#[test]
fn minter_beyond_the_lag_limit_refuses_writes_until_it_has_shipped() {
    let mut link = Link::new();
    link.cluster.must(Command::SetMaxLag { seconds: 2 });
    link.cluster.tell_all();
    link.cluster.mint(MINTER, b"early", value("1"));
    link.cluster.nodes[MINTER].pass(3);
    let refused = link.cluster.serve(MINTER, b"late", mint(value("2")));
    assert_eq!(refused, PeerReply::Failed(Failure::RegionLagging));
    link.cluster.nodes[MINTER].crash(CrashMode::LoseAll);
    link.cluster.tell_all();
    let refused = link.cluster.serve(MINTER, b"late", mint(value("2")));
    assert_eq!(refused, PeerReply::Failed(Failure::RegionLagging));
    assert_eq!(content(&link.cluster.nodes[MINTER]).len(), 1);
    link.ship();
    link.cluster.mint(MINTER, b"late", value("2"));
}

#[test]
fn cluster_with_one_region_has_no_queue() {
    let cluster = Cluster::replicas(3, 0);
    cluster.mint(0, b"key", value("1"));
    let node = cluster.nodes[0].node();
    assert!(!node.shipping().has_work() && node.engine().keyspace("shipping").is_err());
    assert_eq!(node.shipping().report().regions, []);
}

#[test]
fn node_of_a_removed_region_delivers_no_hints() {
    let mut link = Link::new();
    link.cluster.mint(MINTER, b"key", value("1"));
    link.down = vec![3];
    link.ship();
    let cluster = &mut link.cluster;
    let queue = HintQueue {
        target: cluster.id(3),
        partition: cluster.partition_of(b"key"),
    };
    cluster.must(Command::RemoveRegion { name: "us".into() });
    cluster.tell_all();
    let mut targets = Vec::new();
    for node in [4, 5].map(|at| cluster.nodes[at].node()) {
        let page = node.hints().next_page(node.now(), queue);
        assert_eq!(page.err(), Some(HandoffResult::NotNow));
        targets.extend(node.hints().backlog_by_target().into_keys());
    }
    assert_eq!(targets, [queue.target], "no hint is queued for `eu`");
}

#[test]
fn hot_counters_of_different_partitions_share_the_syncs_of_a_shipment() {
    const INCREMENTS: u64 = 20;
    let mut link = Link::new();
    create_counters(&link.cluster);
    let other = link.cluster.nodes[MINTER].key_of_another_partition("hits");
    for _ in 0..INCREMENTS {
        for key in ["hits", &other] {
            let request = increment(&link.cluster, MINTER, key, None);
            run(&link.cluster, (MINTER, Level::Quorum), request, |_, _| {}).unwrap();
        }
    }
    let replica = link.cluster.nodes[REMOTE[0]].node().clone();
    let before = replica.engine().statistics().log_syncs;
    link.ship();
    assert_eq!(link.equal(), [true; 3]);
    let syncs = replica.engine().statistics().log_syncs - before;
    assert!(syncs <= INCREMENTS + 2, "{syncs} syncs");
}
