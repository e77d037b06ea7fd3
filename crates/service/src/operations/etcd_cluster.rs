//! [`EtcdCluster`]: the members and the status that the clients of etcd's protocol see.
//!
//! The members are the nodes that have an etcd listener. Clients replace their endpoints with this
//! list, so it must include the nodes that are down. Each node therefore publishes its URL in a register
//! of the metadata group. A node that responds has the last word, because it may not have been able to publish.
//!
//! *Format*: the register `etcd-urls` is a JSON object that maps node ids to URLs.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use ringwood_control::topology::Command;
use ringwood_node::{Cluster, Namespace};
use ringwood_protocol::view::ViewNode;
use ringwood_strong::client::Request;
use ringwood_strong::model::ReadMode;
use ringwood_types::NodeId;
use tokio::time::{Instant, sleep};

use crate::admin::{ClusterSnapshot, ETCD_NAMESPACE, ShardReports};
use crate::admission::{Deadline, RequestKind, RequestPermit};
use crate::auth::{Operation, Target};
use crate::backend::Backend;
use crate::context::RequestContext;
use crate::error::Result;
use crate::gate::Gate;
use crate::runtime::DiagnosticsRequest;

/// How long to wait for the URL of another node.
const ASK_TIMEOUT: Duration = Duration::from_millis(400);
/// How often a node asks the peers that have never responded.
const ASK_INTERVAL: Duration = Duration::from_secs(1);
const REGISTER: &str = "etcd-urls";
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(4);
/// The pause after an attempt to publish has failed, usually because another node has changed the register.
const PUBLISH_PAUSE: Duration = Duration::from_millis(200);

/// The operations that describe the cluster to a client of etcd's protocol. Any valid token may use them.
#[derive(Clone, Copy)]
pub struct EtcdCluster<'a> {
    pub(crate) gate: &'a Gate,
    pub(crate) backend: &'a Backend,
}

/// A node that has an etcd listener.
pub struct EtcdMember {
    /// The id of the node.
    pub id: u64,
    /// The name of the node.
    pub name: String,
    /// The URL of the listener.
    pub url: String,
}

/// The state of a namespace's only shard.
pub struct EtcdStatus {
    /// The id of the node that leads the shard, if it has reported.
    pub leader: Option<u64>,
    /// The size of the keys and values, in bytes.
    pub bytes: u64,
    /// Whether that size has reached the namespace's quota, or this node's disk is full.
    pub is_full: bool,
}

impl<'a> EtcdCluster<'a> {
    /// Records the URL of this node's listener. Its host may be an unspecified address.
    pub fn set_url(self, url: String) {
        self.backend
            .diagnostics()
            .etcd_urls()
            .insert(self.me(), Some(url));
    }

    /// Returns the upper half of the cluster's id, or the id of a standalone node.
    #[must_use]
    pub fn id(self) -> u64 {
        let cluster = self
            .backend
            .member()
            .and_then(|member| member.peers().cluster());
        cluster.map_or(self.member_id(), |id| (id.get() >> 64) as u64)
    }

    /// Returns the id of this node.
    #[must_use]
    pub fn member_id(self) -> u64 {
        self.me().get()
    }

    /// Records in the audit log that the caller has presented its credentials.
    ///
    /// # Errors
    /// Those of the gate.
    pub fn confirm_identity(self, context: &RequestContext<'_>) -> Result<()> {
        self.gate
            .enter(context, Operation::WhoAmI, &Target::NONE)?
            .finish(Ok(()))
    }

    /// Lists the members. It needs no quorum. A standalone node that listens on all addresses reports
    /// `authority`, the `HOST:PORT` that the client has used.
    ///
    /// # Errors
    /// Those of the gate, or `OVERLOADED`.
    pub async fn members(
        self,
        context: &RequestContext<'_>,
        authority: Option<&str>,
    ) -> Result<Vec<EtcdMember>> {
        let _permit = self.admit(context)?;
        let pass = self
            .gate
            .enter(context, Operation::ClusterRing, &Target::NONE)?;
        let nodes = self.nodes();
        let (_, mut published) = self.published().await.unwrap_or_default();
        published.remove(&self.member_id());
        let published = published
            .into_iter()
            .map(|(id, url)| (NodeId::new(id), Some(url)));
        self.backend.diagnostics().etcd_urls().extend(published);
        self.ask(&nodes).await;
        let urls = self.backend.diagnostics().etcd_urls().clone();
        let mut members = Vec::new();
        for (id, url) in urls {
            let node = nodes.iter().find(|node| node.id == id);
            if let Some(url) = url.filter(|_| node.is_some() || id == self.me()) {
                members.push(EtcdMember {
                    id: id.get(),
                    name: node.map_or_else(|| format!("node-{id}"), |node| node.name.clone()),
                    url: with_known_host(&url, node, authority).unwrap_or(url),
                });
            }
        }
        pass.finish(Ok(members))
    }

    /// Asks the nodes for the state of `namespace`, which must be the caller's.
    ///
    /// # Errors
    /// Those of the gate, `OVERLOADED`, or `UNAVAILABLE` if this node has no topology.
    pub async fn status(
        self,
        context: &RequestContext<'_>,
        namespace: &Namespace,
    ) -> Result<EtcdStatus> {
        let _permit = self.admit(context)?;
        let snapshot = ClusterSnapshot::take(self.backend).await?;
        let pass = self.gate.enter(
            context,
            Operation::NamespaceGet,
            &Target::namespace(namespace.name()),
        )?;
        let reports = ShardReports::collect(self.backend, &snapshot).await;
        let surveys = reports.surveys();
        let leader = surveys
            .iter()
            .filter(|survey| survey.group.id.namespace == namespace.id())
            .find_map(|survey| survey.leader());
        let bytes = leader.map_or(0, |(_, copy)| copy.bytes);
        let is_at_quota = namespace
            .policy()
            .bytes_max
            .is_some_and(|quota| bytes >= quota);
        pass.finish(Ok(EtcdStatus {
            leader: leader.map(|(node, _)| node.get()),
            // The size would tell a caller with a key prefix about the keys of others.
            bytes: context.principal().prefix_scope().map_or(bytes, |_| 0),
            is_full: is_at_quota || self.backend.node.engine().is_disk_full(),
        }))
    }

    /// Returns whether this node reaches the leader of the namespace `etcd`. Without that namespace, it
    /// returns whether the metadata group has a leader.
    pub async fn has_leader(self, deadline: &Deadline) -> bool {
        if let Ok(namespace) = self.backend.node.namespace(ETCD_NAMESPACE)
            && namespace.policy().is_strong()
        {
            let request = Request::Get {
                key: Bytes::from_static(b"health"),
                mode: ReadMode::Leader,
            };
            let exempt = namespace.without_rate_limit();
            return self
                .backend
                .strong(&exempt, request, None, deadline)
                .await
                .is_ok();
        }
        match self.backend.member() {
            Some(member) => member
                .inspect(|cluster| cluster.status().leader)
                .await
                .flatten()
                .is_some(),
            None => true,
        }
    }

    /// Publishes this node's URL. With a listener, it then learns the URLs of new nodes while they are up.
    pub(crate) async fn follow_peers(self) {
        let is_known = |id| self.backend.diagnostics().etcd_urls().contains_key(&id);
        let mut is_published = false;
        while self.backend.member().is_some() && (is_known(self.me()) || !is_published) {
            is_published = is_published || self.publish().await.is_some();
            let mut nodes = self.nodes();
            nodes.retain(|node| is_known(self.me()) && !is_known(node.id));
            self.ask(&nodes).await;
            sleep(if is_published {
                ASK_INTERVAL
            } else {
                PUBLISH_PAUSE
            })
            .await;
        }
    }

    /// Makes this node's entry in the register match its listener. Returns `None` if that must be repeated.
    async fn publish(self) -> Option<()> {
        let (revision, mut urls) = self.published().await?;
        let own = self
            .backend
            .diagnostics()
            .etcd_urls()
            .get(&self.me())
            .cloned()
            .flatten();
        if urls.remove(&self.member_id()) == own {
            return Some(());
        }
        let view = self.backend.node.view()?;
        urls.retain(|&id, _| view.nodes().iter().any(|node| node.id.get() == id));
        urls.extend(own.map(|url| (self.member_id(), url)));
        let command = Command::SetRegister {
            name: REGISTER.to_owned(),
            revision,
            value: serde_json::to_vec(&urls).ok()?.into(),
        };
        let outcome = self.backend.member()?.propose(command, PUBLISH_TIMEOUT);
        outcome.await?.ok().map(drop)
    }

    /// Returns the revision of the register and its URLs, or `None` if this node has no topology.
    async fn published(self) -> Option<(u64, BTreeMap<u64, String>)> {
        let look = |cluster: &Cluster| Some(cluster.topology()?.find_register(REGISTER).cloned());
        let register = self.backend.member()?.inspect(look).await.flatten()?;
        Some(register.map_or_else(Default::default, |register| {
            let urls = serde_json::from_slice(&register.value).unwrap_or_default();
            (register.revision, urls)
        }))
    }

    fn me(self) -> NodeId {
        self.backend.node.identity().node
    }

    fn admit(self, context: &RequestContext<'_>) -> Result<RequestPermit<'a>> {
        let tenant = || {
            self.backend
                .tenant(context.principal(), Some(ETCD_NAMESPACE))
        };
        self.backend
            .admission
            .admit(RequestKind::Administration, tenant)
    }

    /// Returns the active members of the cluster. A standalone node has none.
    fn nodes(self) -> Vec<ViewNode> {
        let view = self.backend.member().and_then(|_| self.backend.node.view());
        let mut nodes = view.map(|view| view.nodes().to_vec()).unwrap_or_default();
        nodes.retain(|node| node.state.is_active());
        nodes
    }

    /// Updates the URLs of those `nodes` that respond.
    async fn ask(self, nodes: &[ViewNode]) {
        let mut asks = Vec::new();
        for node in nodes {
            if node.id != self.me() {
                asks.push(self.ask_peer(node.id));
            }
        }
        join_all(asks).await;
    }

    async fn ask_peer(self, node: NodeId) -> Option<()> {
        let peers = self.backend.member()?.peers();
        let answer = peers
            .call(
                node,
                &DiagnosticsRequest::EtcdUrl,
                Instant::now() + ASK_TIMEOUT,
            )
            .await;
        let url = serde_json::from_slice(&answer.ok()?).ok()?;
        self.backend.diagnostics().etcd_urls().insert(node, url);
        Some(())
    }
}

/// Replaces an unspecified address in `url` with the host of `node`, or else with `authority`.
fn with_known_host(url: &str, node: Option<&ViewNode>, authority: Option<&str>) -> Option<String> {
    let (scheme, bound) = url.split_once("://")?;
    let bound = bound
        .parse::<SocketAddr>()
        .ok()
        .filter(|bound| bound.ip().is_unspecified())?;
    let Some(node) = node else {
        return Some(format!("{scheme}://{}", authority?));
    };
    let is_local = node
        .client_address
        .parse()
        .is_ok_and(|http: SocketAddr| http.ip().is_loopback());
    let public = if is_local {
        &node.peer_address
    } else {
        &node.client_address
    };
    Some(format!(
        "{scheme}://{}:{}",
        public.rsplit_once(':')?.0,
        bound.port()
    ))
}
