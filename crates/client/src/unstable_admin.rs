//! Typed administrative and data calls with the server's own request and response bodies.
//!
//! This module needs the feature `unstable-admin`. The bodies in [`mod@json`] gain fields with the
//! server, so any release may break code that uses them. The methods of [`Client`] are stable.

use std::marker::PhantomData;
use std::ops::Deref;
use std::path::Path;

use futures_util::future::BoxFuture;
pub use ringwood_api::json;
use ringwood_api::json::*;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};

use crate::admin::SplitOutcome;
use crate::client::Client;
use crate::error::Result;
use crate::executor::{namespace_path, region_path, token_path, trash_path};
use crate::request::{Method, RawRequest};

/// The administrative calls of a client. Use a [pinned](Client::pinned) client for the calls that
/// concern one node. A server that predates a call returns `ROUTE_NOT_FOUND`.
#[derive(Clone, Copy, Debug)]
pub struct Admin<'a>(pub &'a Client);

/// Defines one method per row: its signature, its route, and the options of its [`RawRequest`].
macro_rules! calls {
    ($owner:ident: $($(#[$doc:meta])+ $name:ident($($argument:ident: $type:ty),*) -> $reply:ty
        = $method:ident($path:expr) $(.$option:ident($($value:expr),*))*;)*) => {
        impl $owner<'_> {$(
            $(#[$doc])+
            pub fn $name(self, $($argument: $type),*) -> Call<$reply> {
                let mut request = self.0.request(Method::$method, $path);
                if matches!(Method::$method, Method::Post) {
                    request = request.json(&json!({}));
                }
                Call(request$(.$option($($value),*))*, PhantomData)
            }
        )*}
    };
}

mod data;
pub use data::{BatchReport, Data, ItemResult, Range};

// The response of a write must have required fields. They are the evidence that Ringwood, and not
// a proxy, has answered.
calls! {
    Admin:
    /// Summarizes the cluster.
    cluster() -> ClusterReply = Get("/v1/cluster");
    /// Lists the conditions that need an operator.
    findings() -> FindingsReply = Get("/v1/cluster/findings");
    /// Lists the members.
    nodes() -> NodesReply = Get("/v1/cluster/nodes");
    /// Returns the routing table.
    ring() -> RingReply = Get("/v1/cluster/ring");
    /// Lists the shards of all strong namespaces.
    shards() -> ShardsReply = Get("/v1/cluster/shards");
    /// Lists the partition moves.
    moves() -> MovesReply = Get("/v1/cluster/moves");
    /// Lists the regions.
    regions() -> RegionsReply = Get("/v1/cluster/regions");
    /// Lists the most requested keys.
    hot_keys(limit: usize) -> HotKeysReply
        = Get("/v1/cluster/hot-keys").query("limit", limit.to_string());
    /// Lists the most recent slow requests.
    slow_requests(limit: usize) -> SlowRequestsReply
        = Get("/v1/cluster/slow-requests").query("limit", limit.to_string());
    /// Lists the most recent slow requests of one namespace.
    slow_requests_of(namespace: &str, limit: usize) -> SlowRequestsReply
        = Get("/v1/cluster/slow-requests").query("limit", limit.to_string())
            .query("namespace", namespace);
    /// Lists the replicas of a key with their stored versions.
    locate(namespace: &str, key: impl AsRef<[u8]>) -> WhereReply = Get("/v1/cluster/where")
        .query("key", key).query("namespace", namespace).query("versions", "true");
    /// Returns the cluster's settings.
    settings() -> SettingsReply = Get("/v1/cluster/settings");
    /// Changes the settings that `body` sets.
    change_settings(body: &SettingsBody) -> SettingsReply = Put("/v1/cluster/settings").json(body);
    /// Lets nodes run without protections that the cluster demands, or cancels such waivers.
    waive(body: &WaiveBody) -> ProtectionsReply = Post("/v1/cluster/waive").json(body);
    /// Starts an anti-entropy repair.
    repair() -> RepairReply = Post("/v1/cluster/repair");
    /// Keeps the peer protocol and the stored formats, so that an upgrade can be rolled back.
    hold_upgrade() -> UpgradeReply = Post("/v1/cluster/upgrade/hold");
    /// Lifts the hold. **Earlier releases refuse the data directories afterwards.**
    finish_upgrade() -> UpgradeReply = Post("/v1/cluster/upgrade/finish");

    /// Plans a rebalance without starting it.
    plan() -> PlanReply = Post("/v1/cluster/plan");
    /// Starts the moves of the latest plan.
    apply() -> ChangeReply = Post("/v1/cluster/apply");
    /// Plans and starts a rebalance.
    rebalance() -> ChangeReply = Post("/v1/cluster/rebalance");
    /// Cancels the moves of a rebalance.
    cancel_moves() -> ChangeReply = Post("/v1/cluster/cancel");
    /// Decommissions a node.
    leave(body: &NodeBody) -> ChangeReply = Post("/v1/cluster/leave").json(body);
    /// Cancels a decommission.
    stay(node: &str) -> ChangeReply = Post("/v1/cluster/stay").json(&json!({ "node": node }));
    /// Checks whether the nodes in the comma-separated list can stop together.
    can_stop(nodes: &str) -> CanStopReply = Get("/v1/cluster/can-stop").query("nodes", nodes);
    /// Starts, extends or ends the maintenance of a node.
    set_maintenance(body: &MaintenanceBody) -> MaintenanceReply
        = Post("/v1/cluster/maintenance").json(body);
    /// Removes a lost node.
    remove(body: &NodeBody) -> ChangeReply = Post("/v1/cluster/remove").json(body);
    /// Gives the partitions of one node to another.
    replace(body: &ReplaceBody) -> ChangeReply = Post("/v1/cluster/replace").json(body);
    /// Resumes stuck partitions and shards. **Writes that only lost disks held are discarded.**
    accept_loss() -> ChangeReply = Post("/v1/cluster/accept-loss");
    /// Removes a region. **Its unshipped writes are lost.**
    remove_region(name: &str) -> ChangeReply = Post(&format!("{}/remove", region_path(name)));

    /// Describes the node that gets the request.
    node() -> NodeReply = Get("/v1/cluster/nodes/self");
    /// Verifies every checksum of the node's store.
    verify() -> VerifyReply = Post("/v1/cluster/nodes/self/verify");
    /// Compacts the node's whole store.
    compact() -> CompactReply = Post("/v1/cluster/nodes/self/compact");
    /// Copies the node's store to a directory on its machine.
    checkpoint(to: &Path) -> CheckpointReply
        = Post("/v1/cluster/nodes/self/checkpoint").json(&CheckpointBody { to: to.into() });
    /// Rotates the node's master key.
    rotate_master_key() -> EncryptionState
        = Post("/v1/cluster/nodes/self/encryption/rotate-master-key");
    /// Rotates the node's data key.
    rotate_data_key() -> EncryptionState
        = Post("/v1/cluster/nodes/self/encryption/rotate-data-key");

    /// Lists the backups in the target `url`.
    backups(url: &str) -> BackupList = Get("/v1/backups").query("url", url);
    /// Returns the recent jobs and the schedule.
    backup_status() -> BackupStatus = Get("/v1/backups/status");
    /// Starts a backup.
    back_up(body: &BackupBody) -> JobReply = Post("/v1/backups").json(body);
    /// Starts to verify a backup.
    verify_backup(body: &VerifyBackupBody) -> JobReply = Post("/v1/backups/verify").json(body);
    /// Starts to delete backups.
    prune(body: &PruneBody) -> JobReply = Post("/v1/backups/prune").json(body);
    /// Starts, resumes or abandons a restore.
    restore(body: &RestoreBody) -> JobReply = Post("/v1/backups/restore").json(body);
    /// Cancels the running job.
    cancel_job() -> JobReply = Post("/v1/backups/cancel");
    /// Sets the backup schedule.
    schedule(body: &ScheduleBody) -> BackupStatus = Put("/v1/backups/schedule").json(body);
    /// Removes the backup schedule.
    unschedule() -> BackupStatus = Delete("/v1/backups/schedule");

    /// Returns the first page of namespaces.
    namespaces(limit: usize) -> NamespaceList
        = Get("/v1/namespaces").query("limit", limit.to_string());
    /// Returns the page of namespaces at `cursor`.
    namespaces_at(cursor: &str, limit: usize) -> NamespaceList
        = Get("/v1/namespaces").query("limit", limit.to_string()).query("cursor", cursor);
    /// Describes a namespace.
    namespace(name: &str) -> NamespaceReply = Get(&namespace_path(name));
    /// Creates a namespace from a [`CreateBody`], or from a subset of its fields.
    create_namespace(body: &impl Serialize) -> NamespaceReply = Post("/v1/namespaces").json(body);
    /// Changes the policy of a namespace.
    alter_namespace(name: &str, body: &impl Serialize) -> NamespaceReply
        = Put(&namespace_path(name)).json(body);
    /// Moves the home of a strong namespace.
    set_home(name: &str, body: &HomeBody) -> HomeReply
        = Post(&format!("{}/home", namespace_path(name))).json(body);
    /// Returns the role and the term of a namespace.
    role(name: &str) -> RoleReply = Get(&format!("{}/role", namespace_path(name)));
    /// Changes the role of a namespace if its term is the expected one, and starts a new term.
    set_role(name: &str, body: &RoleBody) -> RoleReply
        = Put(&format!("{}/role", namespace_path(name))).json(body);
    /// Waits until no write of an earlier term can still be applied.
    fence(name: &str, body: &FenceBody) -> FenceReply
        = Post(&format!("{}/fence", namespace_path(name))).idempotent().json(body);
    /// Returns the progress that a feeder has stored in a namespace under the name `position`.
    position(name: &str, position: &str) -> PositionReply = Get(&position_path(name, position));
    /// Stores the progress of a feeder with the data of a namespace.
    store_position(name: &str, position: &str, body: &PositionBody) -> PositionReply
        = Put(&position_path(name, position)).json(body);
    /// Creates or finds the copy that a change of mode fills.
    prepare_mode(name: &str, body: &ModeBody) -> ModeReply
        = Post(&format!("{}/mode", namespace_path(name))).idempotent().json(body);
    /// Ends a change of mode: the copy takes the name of its stopped source.
    swap(name: &str, body: &SwapBody) -> NamespaceReply
        = Post(&format!("{}/swap", namespace_path(name))).json(body);
    /// Drops a namespace and all its keys.
    drop_namespace(name: &str) -> DropReply = Delete(&namespace_path(name));
    /// Drops a namespace, and deletes its keys at once.
    drop_and_purge_namespace(name: &str) -> DropReply
        = Delete(&namespace_path(name)).query("purge", "true");
    /// Lists the dropped namespaces.
    trash() -> TrashReply = Get("/v1/trash");
    /// Brings a dropped namespace back.
    undrop_namespace(name: &str, body: &UndropBody) -> NamespaceReply
        = Post(&format!("{}/undrop", trash_path(name))).json(body);
    /// Deletes all dropped namespaces that had this name.
    purge_namespace(name: &str) -> PurgeReply = Delete(&trash_path(name));
    /// Deletes one dropped namespace.
    purge_entry(name: &str, id: u32) -> PurgeReply = Delete(&trash_path(name)).query("id", id.to_string());
    /// Creates a namespace whose revisions continue those of an etcd.
    begin_etcd_import(name: &str, body: &EtcdImportBody) -> NamespaceReply
        = Put(&format!("{}/etcd-import", namespace_path(name))).json(body);
    /// Stores keys in such a namespace, with the revisions that they have in etcd.
    load_etcd_keys(name: &str, body: &EtcdLoadBody) -> EtcdLoadReply
        = Post(&format!("{}/etcd-import", namespace_path(name))).idempotent().json(body);

    /// Lists the issued tokens.
    tokens() -> TokenList = Get("/v1/tokens");
    /// Issues a token.
    create_token(body: &TokenBody) -> NewTokenReply = Post("/v1/tokens").json(body);
    /// Revokes a token.
    revoke_token(name: &str) -> RevokeTokenReply = Delete(&token_path(name));
    /// Returns the identity and the rights of this client.
    whoami() -> WhoAmIReply = Get("/v1/whoami");
}

/// Returns the path of a stored position. A valid name needs no escapes.
fn position_path(namespace: &str, position: &str) -> String {
    format!("{}/positions/{position}", namespace_path(namespace))
}

/// A route that reports a node's state as plain text.
#[derive(Clone, Copy, Debug)]
pub enum Probe {
    /// The liveness probe.
    Live,
    /// The readiness probe.
    Ready,
    /// The metrics, in the Prometheus text format.
    Metrics,
}

impl Admin<'_> {
    /// Like [`Client::split_namespace`], and passes each unfinished step to `on_step`.
    ///
    /// # Errors
    /// As [`Client::split_namespace`].
    pub async fn split_namespace(
        self,
        name: &str,
        on_step: impl FnMut(&SplitReply),
    ) -> Result<SplitOutcome> {
        self.0.split_with_progress(name, on_step).await
    }

    /// Returns the text of a probe.
    ///
    /// # Errors
    /// If the request fails, or the node does not pass the probe.
    pub async fn probe(self, probe: Probe) -> Result<String> {
        let path = match probe {
            Probe::Live => "/livez",
            Probe::Ready => "/readyz",
            Probe::Metrics => "/metrics",
        };
        let response = self.0.request(Method::Get, path).text().await?;
        Ok(String::from_utf8_lossy(response.body()).into_owned())
    }
}

/// A request whose response is decoded as `T`.
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Call<T>(RawRequest, PhantomData<fn() -> T>);

impl<T> Call<T> {
    /// Also keeps the JSON of the response.
    pub fn with_json(self) -> Call<Reply<T>> {
        self.decode_as()
    }

    /// Sends an idempotency key, as [`RawRequest::idempotency_key`] does.
    pub fn idempotency_key(self, key: impl Into<String>) -> Self {
        Self(self.0.idempotency_key(key), PhantomData)
    }

    /// Leaves the decoding of the response to the caller.
    pub fn undecoded(self) -> RawRequest {
        self.0
    }

    /// Decodes the response as another type.
    pub fn decode_as<U>(self) -> Call<U> {
        Call(self.0, PhantomData)
    }
}

impl<T: DeserializeOwned + 'static> IntoFuture for Call<T> {
    type Output = Result<T>;
    type IntoFuture = BoxFuture<'static, Result<T>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.0.await?.json() })
    }
}

/// A response that dereferences to its typed body and serializes as the JSON that was received.
///
/// JSON output therefore includes the fields of a newer server that `T` does not have.
#[derive(Debug)]
pub struct Reply<T> {
    body: T,
    /// The response as it was received.
    pub json: Value,
}

impl<T> Deref for Reply<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.body
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Reply<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = Value::deserialize(deserializer)?;
        let body = T::deserialize(&json).map_err(D::Error::custom)?;
        Ok(Self { body, json })
    }
}

impl<T> Serialize for Reply<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.json.serialize(serializer)
    }
}
