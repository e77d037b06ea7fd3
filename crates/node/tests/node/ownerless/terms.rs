//! The fence of an eventual namespace, against intents, delayed requests and writes that one replica holds.

use std::collections::BTreeMap;

use ringwood_node::{Node, ReplicaFence, StoredRole, TermRequest};

use super::*;
use crate::builders::put_payload;

/// Starts a new term on one node. A primary stays one, so only the term can refuse a write.
fn next_term(node: &Node) {
    let namespace = node.namespace(DEFAULT_NAMESPACE).unwrap();
    let admin = node.namespace_admin();
    admin.change_role(&namespace, StoredRole::Primary).unwrap();
}

/// Runs two rounds of a new fence of term 1.
fn fence(outage: &Outage) -> ReplicaFence {
    let view = outage.node(0).view().unwrap();
    let namespace = outage.node(0).namespace(DEFAULT_NAMESPACE).unwrap().id();
    let request = TermRequest { namespace, term: 1 };
    let mut fence = ReplicaFence::default();
    for _ in 0..2 {
        let mut reports = BTreeMap::new();
        for at in (0..outage.cluster.nodes.len()).filter(|at| !outage.down.contains(at)) {
            let report = outage.node(at).confirm_term(&request).unwrap();
            reports.insert(outage.cluster.id(at), report);
        }
        fence.on_round(&view, &reports);
    }
    fence
}

/// Returns the nodes that a new fence leaves unconfirmed.
fn unconfirmed(outage: &Outage) -> Vec<usize> {
    let view = outage.node(0).view().unwrap();
    let fence = fence(outage);
    let nodes = fence.unconfirmed(&view).into_iter();
    let mut nodes = Vec::from_iter(nodes.map(|id| outage.cluster.at(id)));
    assert_eq!(nodes.is_empty(), fence.is_complete(&view));
    nodes.sort_unstable();
    nodes
}

#[test]
fn fence_2_names_each_node_that_may_hold_a_write_which_quorums_lack() {
    let mut outage = Outage::new();
    outage.down = REPLICAS;
    outage.put(3, "intent", "held").unwrap();
    outage.down = &[];
    let payload = put_payload(bytes("alone"), None);
    outage.cluster.mint(1, b"one", payload);

    (1..5).for_each(|at| next_term(outage.node(at)));
    assert_eq!(
        unconfirmed(&outage),
        [0, 3, 4],
        "a lagging node, and the holders"
    );
    next_term(outage.node(0));
    outage.settle();
    assert_eq!(outage.get("intent").as_deref(), Some("held"));
    assert_eq!(unconfirmed(&outage), [1], "the only replica with a write");
    let repairs = fence(&outage).repairs(&outage.node(0).view().unwrap());
    assert_eq!(repairs.len(), REPLICAS.len());
    for (node, gap) in repairs {
        let replica = outage.cluster.at(node);
        outage.cluster.repair(replica, gap.partition);
    }
    assert_eq!(unconfirmed(&outage), [0; 0]);
    outage.cluster.crash(1, CrashMode::LoseAll);
    assert_eq!(unconfirmed(&outage), [0; 0], "the dots that a start skips");
    outage.down = &[4];
    assert_eq!(unconfirmed(&outage), [4], "a silent node may hold intents");
}

#[test]
fn fence_1_delayed_requests_of_an_earlier_term_are_refused() {
    let mut outage = Outage::new();
    (0..5).for_each(|at| next_term(outage.node(at)));
    outage.put(3, "key", "minted").unwrap();
    outage.down = REPLICAS;
    outage.put(3, "key", "held").unwrap();
    outage.down = &[];
    let is_hold = |request: &PeerRequest| matches!(request, PeerRequest::Group(one) if matches!(one.request, WriteGroup::Hold { .. }));
    let mut delayed = outage.sent.take();
    delayed.retain(|(_, request)| request.is_mint() || is_hold(request));
    assert!(delayed.iter().any(|(_, request)| is_hold(request)));
    let admitted = outage.put_request(3, "key", "late");

    // The coordinator has not applied the term yet.
    [0, 1, 2, 4]
        .into_iter()
        .for_each(|at| next_term(outage.node(at)));
    let strict = outage::strict(Level::Quorum);
    let lagging = outage.run_as(3, strict, outage.put_request(3, "key", "late"));
    assert_eq!(lagging.unwrap_err().outcome(), Outcome::NotApplied);
    next_term(outage.node(3));
    let stale = outage.run(3, Level::Quorum, admitted);
    assert_fails(stale, Outcome::NotApplied, "changed its role");
    for (at, request) in delayed {
        let request = PeerRequest::decode(&request.to_vec()).unwrap();
        let reply = outage.cluster.answer(at, request);
        assert_eq!(reply, PeerReply::Failed(Failure::Refused));
    }
    outage.settle();
    assert_eq!(outage.get("key").as_deref(), Some("held"));
}
