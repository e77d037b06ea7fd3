//! [`Client`], the entry point, with the operations on namespaces and on the cluster.

mod builder;
mod regions;
mod splits;
mod storage;
mod tokens;
mod trash;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ringwood_api::json::{DropReply, HomeBody, HomeReply, NodeReply};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;

pub use self::builder::ClientBuilder;
use crate::admin::{ClusterStatus, Limits, NamespaceInfo, NodeInfo, PolicySpec};
use crate::config::{Config, Routing};
use crate::error::Result;
use crate::executor::{Executor, namespace_path};
use crate::namespace::Namespace;
use crate::request::{Method, RawRequest};
use crate::scope::{DEFAULT_NAMESPACE, Scope};
use crate::transport::Address;

/// A client of one cluster or standalone node.
///
/// Create one client and clone it. Clones share the connections, the ring and the cache. Its futures
/// need a Tokio runtime with I/O and timers, or [`Wait`](crate::blocking::Wait).
#[derive(Clone, Debug)]
pub struct Client {
    scope: Scope,
    limits: Arc<OnceLock<Limits>>,
}

impl Client {
    /// Connects with the default settings, and discovers the cluster from one address.
    ///
    /// # Errors
    /// As for [`ClientBuilder::connect`].
    pub async fn connect(address: impl AsRef<str>) -> Result<Self> {
        Self::builder([address]).connect().await
    }

    /// Starts to configure a client. Each address is `host:port` or an `http://` or `https://` URL
    /// of a node or a load balancer. Without a scheme, the default port is 7400.
    ///
    /// With an `https://` address or a [CA certificate](ClientBuilder::ca_cert), the client uses TLS
    /// for all addresses and for the nodes that it discovers. An `http://` URL is then an error.
    pub fn builder(addresses: impl IntoIterator<Item: AsRef<str>>) -> ClientBuilder {
        let addresses = addresses.into_iter().map(|one| one.as_ref().to_owned());
        ClientBuilder::new(addresses.collect())
    }

    /// Returns a handle for a namespace. It sends no request, so the namespace need not exist yet.
    #[must_use]
    pub fn namespace(&self, name: &str) -> Namespace {
        let mut scope = self.scope.clone();
        scope.namespace = name.into();
        Namespace { scope }
    }

    /// Returns a handle for the namespace `default`, which always exists. It is eventual, unless the
    /// store was created with `--default-mode strong`.
    #[must_use]
    pub fn default_namespace(&self) -> Namespace {
        self.namespace(DEFAULT_NAMESPACE)
    }

    /// Sets the timeout of this handle's operations. [`Duration::MAX`] means no limit.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.scope.timeout = timeout;
        self
    }

    /// Returns a client with the same settings that sends every request to `address`, for routes
    /// that concern one node. It has no cache, and only the timeout limits its attempts.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidConfig`](crate::ErrorKind::InvalidConfig) if the address is invalid.
    pub fn pinned(&self, address: &str) -> Result<Self> {
        let address = Address::parse(address, self.scope.executor.config.uses_tls)?;
        let config = Config {
            uses_tls: address.tls_name.is_some(),
            routing: Routing::Failover,
            attempt_timeout: Duration::MAX,
            ..self.scope.executor.config.clone()
        };
        let scope = Scope {
            executor: Executor::new(vec![address], config),
            cache: None,
            ..self.scope.clone()
        };
        let limits = Arc::default();
        Ok(Self { scope, limits })
    }

    /// Returns the configured addresses, as URLs such as `http://host:port`.
    pub fn addresses(&self) -> impl ExactSizeIterator<Item = &str> {
        let seeds = self.scope.executor.router.seeds.iter();
        seeds.map(|seed| seed.address.url.as_str())
    }

    /// Returns the configured address that [`Routing::Failover`] currently uses.
    #[must_use]
    pub fn current_address(&self) -> &str {
        &self.scope.executor.router.current_seed().address.url
    }

    /// Returns the addresses of the discovered nodes that the client has verified and considers up.
    /// If there are none, all requests go to the configured addresses.
    #[must_use]
    pub fn direct_addresses(&self) -> Vec<String> {
        self.scope.executor.router.direct_addresses()
    }

    /// Creates a namespace, and returns a handle for it.
    ///
    /// # Errors
    /// `NAMESPACE_EXISTS`, `NAMESPACE_INVALID`, or the errors of any write.
    pub async fn create_namespace(&self, name: &str, policy: PolicySpec) -> Result<Namespace> {
        let PolicySpec(mut policy) = policy;
        let home = policy.remove("home");
        let mut body = json!({ "name": name, "policy": policy });
        if let Some(home) = home {
            body["home"] = home;
        }
        let request = self.request(Method::Post, "/v1/namespaces").json(&body);
        request.await?.json::<NamespaceInfo>()?;
        Ok(self.namespace(name))
    }

    /// Returns the policy of a namespace.
    ///
    /// # Errors
    /// `NAMESPACE_NOT_FOUND`, or the errors of any read.
    pub async fn describe_namespace(&self, name: &str) -> Result<NamespaceInfo> {
        self.get(&namespace_path(name)).await
    }

    /// Changes the fields of a namespace's policy that `change` sets.
    ///
    /// # Errors
    /// `NAMESPACE_NOT_FOUND`, `JSON_INVALID` for a field that is fixed at creation, or the errors
    /// of any write.
    pub async fn alter_namespace(&self, name: &str, change: PolicySpec) -> Result<NamespaceInfo> {
        let request = self.request(Method::Put, &namespace_path(name));
        request.json(&change.0).await?.json()
    }

    /// Moves the home of a strong namespace to `region`, or to `all`, without losing a write. The
    /// shards move their votes in the background and keep serving.
    ///
    /// # Errors
    /// `REGION_NOT_FOUND`, `NAMESPACE_INVALID` if the region cannot be a home, `NO_LEADER` if the
    /// present home is out of reach, or the errors of any write.
    pub async fn move_home(&self, name: &str, region: &str) -> Result<()> {
        self.set_home(name, region, false).await.map(drop)
    }

    /// Like [`move_home`](Self::move_home), but a shard that cannot reach its voters continues from its
    /// most advanced surviving copy. Returns those shards, which **may have lost acknowledged writes**.
    /// Stop the nodes of the old home first.
    ///
    /// # Errors
    /// `UNAVAILABLE` if a node of `region` does not respond, or the errors of `move_home`.
    pub async fn fail_over(&self, name: &str, region: &str) -> Result<Vec<u16>> {
        Ok(self.set_home(name, region, true).await?.forced_shards)
    }

    async fn set_home(&self, name: &str, region: &str, accept_loss: bool) -> Result<HomeReply> {
        let body = HomeBody {
            region: region.to_owned(),
            accept_loss,
        };
        let path = format!("{}/home", namespace_path(name));
        self.request(Method::Post, &path).json(&body).await?.json()
    }

    /// Drops a namespace and all its keys. If the trash is on, [`undrop_namespace`](Self::undrop_namespace)
    /// brings them back.
    ///
    /// # Errors
    /// `NAMESPACE_NOT_FOUND`, `NAMESPACE_PROTECTED`, or the errors of any write.
    pub async fn drop_namespace(&self, name: &str) -> Result<()> {
        let response = self.request(Method::Delete, &namespace_path(name)).await?;
        response.json::<DropReply>().map(drop)
    }

    /// Lists all namespaces in name order.
    ///
    /// # Errors
    /// The errors of any read.
    pub async fn namespaces(&self) -> Result<Vec<NamespaceInfo>> {
        #[derive(Deserialize)]
        struct Page {
            namespaces: Vec<NamespaceInfo>,
            cursor: Option<String>,
        }
        let mut all: Page = self.get("/v1/namespaces").await?;
        while let Some(cursor) = all.cursor {
            let request = self.request(Method::Get, "/v1/namespaces");
            let page: Page = request.query("cursor", cursor).await?.json()?;
            all.namespaces.extend(page.namespaces);
            all.cursor = page.cursor;
        }
        Ok(all.namespaces)
    }

    /// Summarizes the cluster.
    ///
    /// # Errors
    /// The errors of any read.
    pub async fn cluster_status(&self) -> Result<ClusterStatus> {
        self.get("/v1/cluster").await
    }

    /// Lists the members of the cluster in name order.
    ///
    /// # Errors
    /// The errors of any read.
    pub async fn nodes(&self) -> Result<Vec<NodeInfo>> {
        #[derive(Deserialize)]
        struct List {
            nodes: Vec<NodeInfo>,
        }
        Ok(self.get::<List>("/v1/cluster/nodes").await?.nodes)
    }

    /// Returns the release of one node, such as `0.20.0`.
    ///
    /// # Errors
    /// The errors of any read.
    pub async fn server_version(&self) -> Result<String> {
        Ok(self
            .get::<NodeReply>("/v1/cluster/nodes/self")
            .await?
            .version)
    }

    /// Returns the request limits of one node. Only the first call sends a request.
    ///
    /// # Errors
    /// The errors of any read.
    pub async fn limits(&self) -> Result<Limits> {
        if let Some(limits) = self.limits.get() {
            return Ok(*limits);
        }
        let NodeReply { limits, .. } = self.get("/v1/cluster/nodes/self").await?;
        Ok(*self.limits.get_or_init(|| Limits {
            page_items: limits.page_items,
            batch_items: limits.batch_items,
            batch_len: limits.batch_len,
            value_len: limits.value_len,
            object_len: limits.object_len,
        }))
    }

    /// Starts a request to any route of the HTTP API. `path` is percent-encoded, and may have a
    /// query.
    pub fn request(&self, method: Method, path: &str) -> RawRequest {
        RawRequest::of_path(self.scope.clone(), method, path.to_owned())
    }

    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        self.request(Method::Get, path).await?.json()
    }
}
