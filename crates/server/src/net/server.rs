//! The accept loop, with its connection limit and graceful shutdown.
//!
//! Each connection runs in its own task and holds a semaphore permit. All client ports
//! share the limit. A connection beyond it gets an error in its protocol and is closed. On
//! shutdown the server stops accepting, lets requests in flight finish within the grace period, and
//! then closes the remaining connections.

use std::future::Future;
use std::io::Write;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use ringwood_api::error::Code;
use ringwood_api::json::ConfigReply;
use ringwood_node::Node;
use ringwood_service::Stage;
use ringwood_service::admission::GaugeGuard;
use ringwood_service::encryption::KeyFiles;
use ringwood_service::network::AllowList;
use ringwood_service::runtime::{Member, ReplicationDriver};
use ringwood_service::threads::{AcceptQueue, Arrivals, movable, when_woken};
use ringwood_service::tls::{ClientProtocol as Protocol, Stream};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::timeout;

use super::acceptor::{Acceptor, Opened, close_with};
use super::config::ServerConfig;
use super::dispatcher::Dispatcher;
use super::listener::{BindError, BoundListener, Listeners, validate};
use crate::http::app::App;
use crate::http::handlers::ACTIONS;
use crate::http::limits::Limits;
use crate::http::remote::Remote;
use crate::http::response::problem::Problem;
use crate::http::transport::authority::AuthorityFilter;
use crate::http::transport::connection;
use crate::http::transport::response_budget::ResponseBudget;
use crate::{etcd, resp};

/// The pause after a failed accept, which usually means that descriptors or memory ran out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// How long to wait for connection tasks to end after they were told to close immediately.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of TLS handshakes that run only to report the connection limit.
const TLS_REFUSALS_MAX: usize = 32;

/// A listening server. Connections wait in the kernel's queue until [`Server::serve`] runs.
pub struct Server {
    listeners: Listeners,
    app: Arc<App>,
    stage: watch::Sender<Stage>,
    address: SocketAddr,
    resp_address: Option<SocketAddr>,
    etcd_address: Option<SocketAddr>,
    allow_from: AllowList,
    acceptor: Acceptor,
    tls_refusals: Arc<Semaphore>,
    grace: Duration,
}

impl BoundListener {
    /// Starts listening and returns the server for `node`.
    ///
    /// # Errors
    /// [`BindError::Io`] if another socket started listening on the address first.
    ///
    /// # Panics
    /// Panics outside a Tokio runtime.
    pub fn into_server(self, node: Node) -> Result<Server, BindError> {
        let (address, resp_address) = (self.address(), self.resp_address());
        let etcd_address = self.etcd_address();
        let (listeners, hosts, config) = self.listen()?;
        let responses = Arc::new(
            ResponseBudget::new(config.limits.answer_bytes)
                .with_http2_buffers(config.limits.http2_bytes),
        );
        let (stage, watched) = watch::channel(Stage::Serving);
        let acceptor = Acceptor::new(&config);
        let mut app = App::new(
            &ACTIONS,
            node,
            config.limits,
            hosts,
            config.tokens,
            responses,
            watched,
        );
        (app.allow_from, app.trusted_proxies) = (config.allow_from.clone(), config.trusted_proxies);
        app.api_style = config.api_style;
        app.service.tracer().configure(config.tracing);
        if let Some(address) = resp_address {
            app.service
                .redis()
                .set_listener(address, app.limits.connections, config.resp);
        }
        if let Some(address) = etcd_address {
            let scheme = if config.tls.is_some() {
                "https"
            } else {
                "http"
            };
            let address = config.etcd_advertise.unwrap_or_else(|| address.to_string());
            app.service
                .etcd_cluster()
                .set_url(format!("{scheme}://{address}"));
            app.metrics.etcd = etcd::metrics();
        }
        if let Some(log) = config.audit {
            app.service.set_audit_log(log);
        }
        if let Some(tls) = config.tls {
            app.service.set_client_tls(tls);
        }
        Ok(Server {
            listeners,
            app: Arc::new(app),
            stage,
            address,
            resp_address,
            etcd_address,
            allow_from: config.allow_from,
            acceptor,
            tls_refusals: Arc::new(Semaphore::new(TLS_REFUSALS_MAX)),
            grace: config.grace,
        })
    }
}

impl Server {
    /// Validates a configuration without binding its address.
    ///
    /// # Errors
    /// [`BindError::OpenPort`], [`BindError::InvalidHost`] or [`BindError::NothingAllowed`].
    pub fn check(config: &ServerConfig) -> Result<(), BindError> {
        validate(config).map(drop)
    }

    /// Binds the address and starts listening, for a node that is already open.
    ///
    /// # Errors
    /// Fails if the configuration is invalid or the address is unavailable.
    ///
    /// # Panics
    /// Panics outside a Tokio runtime.
    pub fn bind(config: ServerConfig, node: Node) -> Result<Self, BindError> {
        BoundListener::open(config)?.into_server(node)
    }

    /// Returns the address of the Redis listener, if it is on.
    #[must_use]
    pub fn resp_address(&self) -> Option<SocketAddr> {
        self.resp_address
    }

    /// Returns the address of the etcd listener, if it is on.
    #[must_use]
    pub fn etcd_address(&self) -> Option<SocketAddr> {
        self.etcd_address
    }

    /// Returns the address of the HTTP listener.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the driver that runs quorum requests and serves this node as a replica.
    #[must_use]
    pub fn replication(&self) -> &Arc<ReplicationDriver> {
        self.app.service.replication()
    }

    /// Attaches the node's cluster membership. Only the first call has an effect.
    pub fn set_member(&self, member: Member) {
        self.app.service.set_member(member);
    }

    /// Names the files from which the node reads its keys. Call it once, before [`Server::serve`].
    pub fn set_key_files(&self, files: KeyFiles) {
        self.app.service.set_key_files(files);
    }

    /// Supplies the configuration that the node reports. It must contain no secrets.
    pub fn set_config(&self, config: ConfigReply) {
        self.app.service.set_config(config);
    }

    /// Serves until `shutdown` completes, then drains the connections and hands over the leadership
    /// of shards. Returns the number of connections that were still open after the grace period and
    /// had to be closed.
    pub async fn serve(self, shutdown: impl Future<Output = ()>) -> usize {
        let limit = self.app.limits.connections.min(Semaphore::MAX_PERMITS);
        let permits = Arc::new(Semaphore::new(limit));
        tokio::select! {
            () = when_woken(shutdown) => {}
            () = self.run(&permits) => {}
        }
        drop(self.listeners);
        let open = limit - permits.available_permits();
        tracing::info!(open, grace = ?self.grace, "stopping");
        self.stage.send_replace(Stage::Draining);
        let all = u32::try_from(limit).unwrap_or(u32::MAX);
        let mut cut = 0;
        if timeout(self.grace, permits.acquire_many(all))
            .await
            .is_err()
        {
            cut = limit - permits.available_permits();
            tracing::warn!(
                cut,
                "closing connections that did not finish within the grace period"
            );
            self.stage.send_replace(Stage::Closed);
            let _ = timeout(CLOSE_TIMEOUT, permits.acquire_many(all)).await;
        }
        self.app.service.hand_over().await;
        cut
    }

    /// Accepts connections and runs the node's periodic work until the future is dropped. The box
    /// keeps this code out of the caller's crate, which may be unoptimised.
    fn run<'a>(&'a self, permits: &'a Arc<Semaphore>) -> BoxFuture<'a, ()> {
        let accept_resp = async {
            let mut loops = Vec::new();
            for listener in &self.listeners.resp {
                loops.push(self.accept(listener, Protocol::Resp, permits));
            }
            join_all(loops).await.pop()
        };
        let accept_etcd = async {
            match &self.listeners.etcd {
                Some(listener) => self.accept(listener, Protocol::Http, permits).await,
                None => None::<!>,
            }
        };
        Box::pin(async {
            tokio::select! {
                never = self.accept(&self.listeners.http, Protocol::Http, permits) => never,
                Some(never) = accept_resp => never,
                Some(never) = accept_etcd => never,
                () = when_woken(self.app.service.run_housekeeping()) => {}
                () = when_woken(self.app.service.record_history(|| self.app.metrics.request_counts())) => {}
                () = when_woken(self.app.admin.run_jobs()) => {}
            }
        })
    }

    async fn accept(
        &self,
        listener: &TcpListener,
        protocol: Protocol,
        permits: &Arc<Semaphore>,
    ) -> ! {
        let is_etcd = self
            .listeners
            .etcd
            .as_ref()
            .is_some_and(|etcd| std::ptr::eq(etcd, listener));
        let mut queue = AcceptQueue::new(listener);
        loop {
            let (stream, client, queued) = match queue.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            if !self.allow_from.admits(client.ip()) {
                continue;
            }
            match Arc::clone(permits).try_acquire_owned() {
                Ok(permit) => self.spawn((stream, queued), client, protocol, is_etcd, permit),
                Err(_) => self.refuse(stream, client, protocol),
            }
        }
    }

    fn spawn(
        &self,
        (stream, queued): (TcpStream, Arrivals),
        client: SocketAddr,
        protocol: Protocol,
        is_etcd: bool,
        permit: OwnedSemaphorePermit,
    ) {
        // With Nagle's algorithm, a pipelined response would wait for the client's delayed ACK.
        let local = match stream.set_nodelay(true).and_then(|()| stream.local_addr()) {
            Ok(local) => local,
            Err(error) => return tracing::debug!(%error, "cannot set up an accepted connection"),
        };
        let app = Arc::clone(&self.app);
        let opening = self.open(stream, queued, client, protocol);
        if let Protocol::Resp = protocol {
            tokio::spawn(movable(async move {
                let _permit = permit;
                let Some(Opened {
                    stream,
                    arrivals,
                    certificate,
                    stage,
                }) = opening.await
                else {
                    return;
                };
                resp::connection::serve(stream, arrivals, client, local, certificate, &app, stage)
                    .await;
            }));
            return;
        }
        tokio::spawn(movable(async move {
            let _permit = permit;
            let _counted = GaugeGuard::below(&app.metrics.connections, usize::MAX);
            let Some(Opened {
                stream,
                arrivals,
                certificate,
                stage,
            }) = opening.await
            else {
                return;
            };
            let router = Dispatcher::new(
                Remote::new(Arc::clone(&app), Some(client.ip())).with_certificate(certificate),
                arrivals.clone(),
                is_etcd.then_some(local),
            );
            let stream = AuthorityFilter::new(stream, is_etcd);
            let etcd_limits = is_etcd.then(|| {
                Box::new(Limits {
                    http2_streams: etcd::STREAMS_MAX,
                    ..app.limits.clone()
                })
            });
            let limits = etcd_limits.as_deref().unwrap_or(&app.limits);
            connection::serve_observed(stream, arrivals, router, limits, &app.responses, stage)
                .await;
        }));
    }

    /// Returns the future that starts a connection. A shutdown does not wait for a handshake.
    fn open(
        &self,
        stream: TcpStream,
        queued: Arrivals,
        client: SocketAddr,
        protocol: Protocol,
    ) -> impl Future<Output = Option<Opened>> + use<> {
        let (acceptor, mut stage) = (self.acceptor.clone(), self.stage.subscribe());
        async move {
            let accepted = Arrivals::from_now();
            let (stream, certificate) = tokio::select! {
                biased;
                opened = acceptor.open(stream, client, protocol) => opened?,
                _ = stage.changed() => return None,
            };
            // With TLS, a client sends no request before this node has accepted its connection.
            let arrivals = match stream {
                Stream::Plain(_) => queued,
                Stream::Tls(_) => accepted,
            };
            Some(Opened::new(stream, arrivals, certificate, stage))
        }
    }

    fn refuse(&self, stream: TcpStream, client: SocketAddr, protocol: Protocol) {
        let error = match protocol {
            Protocol::Http => {
                self.app.metrics.connections_refused.fetch_add(1, Relaxed);
                overload_response(self.app.limits.connections)
            }
            Protocol::Resp => {
                self.app.service.redis().count_refused_connection();
                resp::connection::OVERLOAD_REPLY.to_vec()
            }
        };
        if !self.acceptor.has_tls() {
            // The send buffer of a new connection has room. If the write fails, the client sees a
            // close. Tokio would not write before it has polled the new socket.
            let _ = (stream.into_std()).and_then(|mut stream| stream.write(&error));
        } else if let Ok(permit) = Arc::clone(&self.tls_refusals).try_acquire_owned() {
            let opening = self.open(stream, Arrivals::from_now(), client, protocol);
            tokio::spawn(async move {
                let _permit = permit;
                let Some(Opened { stream, .. }) = opening.await else {
                    return;
                };
                close_with(stream, &error).await;
            });
        }
    }
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Server")
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}

/// Builds the response that a connection beyond the limit gets before it sends a request.
fn overload_response(limit: usize) -> Vec<u8> {
    let detail = format!("the server has reached its limit of {limit} connections");
    let body = Problem::new(Code::Overloaded, detail).to_json("", false);
    let mut bytes = format!(
        "HTTP/1.1 503 Service Unavailable\r\nContent-Type: application/problem+json\r\n\
         Retry-After: 1\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
        body.len()
    )
    .into_bytes();
    bytes.extend_from_slice(&body);
    bytes
}
