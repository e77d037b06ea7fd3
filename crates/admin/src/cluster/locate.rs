//! Finds the replicas of a key and, on request, the version that each of them stores.
//!
//! The replicas are read directly. There is no quorum and no read repair, so an operator can see
//! whether they differ.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ringwood_api::json::{KeyReplica, KeyText, StoredVersion, WhereReply};
use ringwood_control::topology::{Group, Partition};
use ringwood_node::{
    DEFAULT_NAMESPACE, KeyRequest, Namespace, PeerReply, PeerRequest, ReplicaRequest,
};
use ringwood_service::admin::ClusterSnapshot;
use ringwood_service::internals::{Backend, spawn};
use ringwood_service::{RequestContext, Result};
use ringwood_types::{Epoch, Kind, NodeId, Object};
use tokio::time::Instant;

use super::regions;

const REPLICA_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn locate(
    backend: &Backend,
    context: &RequestContext<'_>,
    namespace: Option<&str>,
    key: Bytes,
    with_versions: bool,
) -> Result<WhereReply> {
    let namespace = backend
        .node
        .namespace(namespace.unwrap_or(DEFAULT_NAMESPACE))?;
    let snapshot = ClusterSnapshot::take(backend).await?;
    let group = group_of(&snapshot, backend, &namespace, &key);
    let ring = snapshot.topology.ring();
    let id = group.map_or(ring.partition(&key, namespace.policy().routing), |one| {
        one.home
    });
    let partition = &snapshot.topology.partitions()[id.index()];
    let members = partition.members();
    let mut replicas: Vec<_> = members
        .map(|member| describe(&snapshot, partition, member.node))
        .collect();
    if with_versions && !namespace.policy().is_strong() {
        let until = context
            .deadline
            .expires_at()
            .min(Instant::now() + REPLICA_TIMEOUT);
        let versions = read_replicas(backend, &namespace, &key, partition, until).await;
        for (replica, version) in replicas.iter_mut().zip(versions) {
            replica.stored = Some(version);
        }
    }
    let KeyText { key, key64 } = KeyText::from(&key[..]);
    Ok(WhereReply {
        key,
        key64,
        namespace: namespace.name().to_owned(),
        partition: id.get(),
        shard: group.map(|group| group.id.shard),
        epoch: partition.epoch.get(),
        replicas,
    })
}

/// Returns the group that holds a key of a strong namespace.
fn group_of<'a>(
    snapshot: &'a ClusterSnapshot,
    backend: &Backend,
    namespace: &Namespace,
    key: &[u8],
) -> Option<&'a Group> {
    snapshot
        .topology
        .groups()
        .get(backend.node.strong_group(namespace, key))
}

fn describe(snapshot: &ClusterSnapshot, partition: &Partition, node: NodeId) -> KeyReplica {
    let member = snapshot.topology.node(node);
    let state = member.map_or("removed", |member| snapshot.state(member).name());
    KeyReplica {
        node: snapshot.name(node),
        region: regions::name(
            snapshot.topology.regions(),
            snapshot.topology.members().region_of(node),
        ),
        state: state.to_owned(),
        joining: partition.joiner().is_some_and(|joiner| joiner.node == node),
        rebuilding: partition
            .replica(node)
            .is_some_and(|replica| replica.rebuilding),
        stored: None,
    }
}

/// Reads a key from each member of its partition, and returns the results in member order.
async fn read_replicas(
    backend: &Backend,
    namespace: &Namespace,
    key: &Bytes,
    partition: &Partition,
    until: Instant,
) -> Vec<StoredVersion> {
    let request = |epoch| {
        PeerRequest::Key(KeyRequest {
            epoch,
            namespace: namespace.id(),
            key: key.clone(),
            request: ReplicaRequest::Read,
            term: 0,
        })
    };
    if backend.member().is_none() {
        let reply = backend
            .replication
            .serve(request(Epoch::default()), until)
            .await;
        return vec![stored_version(reply)];
    }
    let me = backend.node.identity().node;
    // Read in parallel, so that a replica that is down does not use up the time of the others.
    let reads = partition.members().map(|replica| {
        let replication = Arc::clone(&backend.replication);
        let (to, request) = (replica.node, request(partition.epoch));
        spawn(async move {
            match to == me {
                true => replication.serve(request, until).await,
                false => replication.ask(to, &request, until).await,
            }
        })
    });
    let reads: Vec<_> = reads.collect();
    let mut versions = Vec::with_capacity(reads.len());
    for read in reads {
        versions.push(match read.await {
            Ok(reply) => stored_version(reply),
            Err(_) => failure("the read failed with an internal error; see the server log"),
        });
    }
    versions
}

fn stored_version(reply: PeerReply) -> StoredVersion {
    let found = match reply {
        PeerReply::Found(None) => return StoredVersion::default(),
        PeerReply::Found(Some(found)) => found,
        PeerReply::Failed(cause) => return failure(cause),
        _ => return failure("the replica sent a reply of the wrong type"),
    };
    let object = match Object::decode(&found.record, found.deadline) {
        Ok(object) => object,
        Err(corruption) => return failure(corruption),
    };
    let siblings = object.siblings();
    StoredVersion {
        version: object.latest().map(|latest| latest.version.to_string()),
        siblings: siblings.len(),
        tombstone: siblings
            .iter()
            .all(|sibling| sibling.kind == Kind::Tombstone),
        expires_at: siblings.iter().filter_map(|sibling| sibling.deadline).max(),
        failure: None,
    }
}

fn failure(cause: impl ToString) -> StoredVersion {
    StoredVersion {
        failure: Some(cause.to_string()),
        ..StoredVersion::default()
    }
}
