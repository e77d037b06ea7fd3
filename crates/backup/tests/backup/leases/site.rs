//! Requests on leases, and a restore into a hidden namespace as the server runs it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ringwood_backup::{BackupId, catalog, restore_partition};
use ringwood_node::{Mode, Namespace, Policy, StagedNamespace, StagingRequest};
use ringwood_strong::client::{Request, Response};
use ringwood_strong::model::{LeaseId, NewLease, Operation, Put, Record};
use ringwood_types::PartitionId;

use crate::support::{Memory, Single, run};

/// The name of the namespace.
const NAME: &str = "s";

/// The value and the lease of each key, and the TTL and the number of keys of each lease.
pub(super) type State = (
    BTreeMap<Bytes, (Bytes, Option<LeaseId>)>,
    BTreeMap<LeaseId, (u32, u64)>,
);

pub(super) fn policy(shards: u32) -> Policy {
    Policy {
        mode: Mode::Strong,
        shards: Some(shards),
        ..Policy::default()
    }
}

pub(super) fn with_namespace(node: Single, policy: Policy) -> Single {
    node.node.namespace_admin().create(NAME, policy).unwrap();
    node
}

pub(super) fn grant(id: LeaseId, ttl_seconds: u32) -> Operation {
    let lease = NewLease::Chosen { id };
    Operation::Grant { lease, ttl_seconds }
}

pub(super) fn put(key: &str, lease: Option<LeaseId>) -> Operation {
    let put = Put {
        key: key.to_owned().into(),
        value: key.to_uppercase().into(),
        lease,
        ..Put::default()
    };
    Operation::Put { put }
}

pub(super) fn namespace(node: &Single) -> Arc<Namespace> {
    node.node.namespace(NAME).unwrap()
}

pub(super) fn wait(node: &Single, seconds: u64) {
    let duration = Duration::from_secs(seconds);
    node.shards.lock().unwrap().wait(duration);
}

/// Returns the seconds that a lease has left, or `None` if it does not exist.
pub(super) fn remaining(node: &Single, lease: LeaseId, keep_alive: bool) -> Option<u64> {
    match call(node, Request::Lease { lease, keep_alive })? {
        Response::Lease { remaining_ms, .. } => Some(remaining_ms.div_ceil(1000)),
        other => panic!("{other:?}"),
    }
}

pub(super) fn state(node: &Single) -> State {
    let (mut leases, mut next) = (BTreeMap::new(), Some(LeaseId::new(0)));
    while let Some(from) = next {
        let Some(Response::Leases(page)) = call(node, Request::Leases { from, limit: 1000 }) else {
            panic!("the leases cannot be listed");
        };
        for (lease, _) in page.leases {
            leases.insert(lease.id, (lease.ttl_seconds, lease.keys));
        }
        next = page.next;
    }
    let stored = |(key, one): (Bytes, Record)| (key, (one.value, one.lease));
    let keys = crate::strong::records(node).into_iter().map(stored);
    (keys.collect(), leases)
}

/// Restores a backup twice, as after a failure of the first attempt. The hidden namespace then exists for
/// `hidden_seconds`, before it replaces any namespace with its name.
pub(super) fn restore(node: &Single, store: &Memory, id: &BackupId, hidden_seconds: u64) {
    let (_, manifest) = run(catalog::find(store, Some(id))).unwrap();
    let entry = manifest.namespaces.iter().find(|one| one.name == NAME);
    let entry = entry.unwrap();
    let staged = vec![StagedNamespace {
        name: NAME.to_owned(),
        policy: serde_json::from_value(entry.policy.clone()).unwrap(),
        generation: entry.generation_after(0).unwrap(),
        home: None,
        keeps_tokens: true,
    }];
    let stage = |request| {
        let staged = node.node.stage_locally(&request, "job", b"");
        staged.unwrap();
    };
    stage(StagingRequest::Create(staged.clone()));
    let hidden = node.node.namespace_admin().staged(NAME).unwrap();
    let into = BTreeMap::from([(entry.id, hidden)]);
    for _ in 0..2 {
        for at in (0..=u16::MAX).take(manifest.parts.len()) {
            let partition = PartitionId::new(at);
            run(restore_partition(
                store, node, &manifest, partition, &into, 1,
            ))
            .unwrap();
        }
    }
    wait(node, hidden_seconds);
    stage(StagingRequest::Switch(staged));
    stage(StagingRequest::Discard);
}

fn call(node: &Single, request: Request) -> Option<Response> {
    let namespace = namespace(node);
    node.shards.lock().unwrap().call(&namespace, request).ok()
}
