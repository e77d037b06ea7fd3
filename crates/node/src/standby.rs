//! The steps that accompany a change of the role of a namespace, without I/O.
//!
//! A *fence* ends the writes of the earlier terms that are still on their way. `fence` has it for eventual
//! namespaces, and [`Node::fence_requests`] for strong ones. [`StopTimers`] finds the namespaces whose switch was
//! abandoned. `namespace::role` has the roles themselves.

mod fence;

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use ringwood_protocol::Time;
use ringwood_strong::client::Request;
use ringwood_strong::model::{Operation, Transaction};
use ringwood_types::NamespaceId;
use sha2::{Digest, Sha256};

use crate::namespace::{Namespace, StoredRole};
use crate::node::Node;

pub use fence::{ReplicaFence, TermReport, TermRequest};

/// How long a namespace stays stopped in one term. A switch needs about a second, and the clients of the
/// SDKs retry for 15 seconds.
const STOP_MAX: Duration = Duration::from_secs(10);

impl Node {
    /// Returns the number by which clients tell a namespace from all others, in any cluster.
    #[must_use]
    pub fn namespace_uid(&self, id: NamespaceId) -> u64 {
        // Ids start from the same number in every data directory, so this also hashes the cluster's secret.
        let hash = Sha256::new()
            .chain_update(b"namespace uid")
            .chain_update(self.identity().cursor_secret())
            .chain_update(id.get().to_le_bytes())
            .finalize();
        u64::from_be_bytes(*hash.first_chunk().expect("SHA-256 has 32 bytes"))
    }

    /// Returns the requests that fence a strong namespace in the term of this handle, one for each shard.
    ///
    /// The namespace is fenced once all requests of one call have succeeded. They may be repeated. After a
    /// split or a merge some of them fail, and the caller must get new ones.
    #[must_use]
    pub fn fence_requests(&self, namespace: &Namespace) -> Vec<Request> {
        let term = namespace.policy().term;
        let raise =
            |shard| Request::Transact(Transaction::of(Operation::RaiseTerm { shard, term }));
        let layout = self.strong_layout(namespace);
        layout.sharding.shards().map(raise).collect()
    }
}

/// Measures how long this node has seen each namespace stopped.
///
/// Every node has its own timers, so a stop ends while any node runs. The end is a change of the role like any
/// other. A timer that is wrong can therefore abandon a switch, but never let both sides accept writes.
#[derive(Debug, Default)]
pub struct StopTimers {
    /// The start of each stop, by its namespace and its term.
    since: BTreeMap<(NamespaceId, u64), Time>,
}

impl StopTimers {
    /// Returns the namespaces that must become primaries again. Call this about once a second.
    pub fn overdue(&mut self, now: Time, node: &Node) -> Vec<Arc<Namespace>> {
        let earlier = mem::take(&mut self.since);
        let mut namespaces = node.namespace_admin().all();
        namespaces.retain(|one| matches!(one.policy().role, StoredRole::Stopped { .. }));
        namespaces.retain(|one| {
            let stop = (one.id(), one.policy().term);
            let since = earlier.get(&stop).copied().unwrap_or(now);
            self.since.insert(stop, since);
            now.since(since) >= STOP_MAX
        });
        namespaces
    }
}
