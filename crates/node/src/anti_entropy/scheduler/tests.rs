//! Tests of the scheduler as a whole, on a topology with many partitions.

use ringwood_protocol::topology::{NewNode, Origin};
use ringwood_types::{ClusterId, Incarnation, NamespaceId, PartitionCount, Ring};

use super::*;

fn three_nodes(partitions: u32) -> Topology {
    let node = |id| NewNode {
        id: NodeId::new(id),
        name: format!("n{id}"),
        peer_address: format!("n{id}:7410"),
        client_address: format!("n{id}:7400"),
        zone: String::new(),
        region: String::new(),
        weight: 100,
        start: id,
    };
    let origin = Origin {
        cluster: ClusterId::new(1),
        node: node(1),
        incarnation: Incarnation::new(7),
        ring: Ring::new(PartitionCount::new(partitions).unwrap(), 3),
        cursor_secret: [1; 32],
        namespaces: Vec::new(),
        next_namespace: NamespaceId::new(2),
    };
    Topology::found(origin, &[node(2), node(3)]).unwrap()
}

#[test]
fn batch_of_repairs_sends_one_status_request_to_each_peer() {
    for (partitions, batch_len) in [(64, 4), (1024, 16)] {
        let topology = three_nodes(partitions);
        let mut scheduler = Scheduler::new(Time::ZERO, NodeId::new(1), 1 << 20, 1);
        // The first repairs wait three seconds for hinted handoff.
        for seconds in 0..=3 {
            let now = Time::ZERO.after(Duration::from_secs(seconds));
            scheduler.handle(now, Some(&topology), Input::Tick);
        }
        let effects = std::iter::from_fn(|| scheduler.poll_effect());
        let requests = effects.map(|effect| match effect {
            Effect::RequestStatus { to, partitions, .. } => (to.get(), partitions.len()),
            other => panic!("{other:?}"),
        });
        let mut requests: Vec<_> = requests.collect();
        requests.sort_unstable();
        assert_eq!(requests, [(2, batch_len), (3, batch_len)]);
    }
}
