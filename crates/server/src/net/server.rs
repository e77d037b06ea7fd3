//! The accept loop, with its connection limit and graceful shutdown.
//!
//! Each connection runs in its own task and holds a semaphore permit. A connection beyond the limit
//! gets a 503 response and is closed. On shutdown the server stops accepting, lets requests in
//! flight finish within the grace period, and then closes the remaining connections.

use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ringwood_api::error::Code;
use ringwood_node::Node;
use ringwood_service::Stage;
use ringwood_service::admission::GaugeGuard;
use ringwood_service::runtime::{Member, ReplicationDriver};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::timeout;

use super::config::ServerConfig;
use super::listener::{BindError, BoundListener, validate};
use crate::grpc::Dispatcher;
use crate::http::app::App;
use crate::http::response::problem::Problem;
use crate::http::transport::connection;
use crate::http::transport::response_budget::ResponseBudget;

/// The pause after a failed accept, which usually means that descriptors or memory ran out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// How long to wait for connection tasks to end after they were told to close immediately.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A listening server. Connections wait in the kernel's queue until [`Server::serve`] runs.
pub struct Server {
    listener: TcpListener,
    app: Arc<App>,
    stage: watch::Sender<Stage>,
    address: SocketAddr,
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
        let address = self.address;
        let (listener, hosts, config) = self.listen()?;
        let responses = Arc::new(ResponseBudget::new(config.limits.answer_bytes));
        let (stage, watched) = watch::channel(Stage::Serving);
        let app = App::new(
            node,
            config.limits,
            hosts,
            config.tokens,
            responses,
            watched,
        );
        Ok(Server {
            listener,
            app: Arc::new(app),
            stage,
            address,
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

    /// Returns the address on which the server listens.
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

    /// Serves until `shutdown` completes, then drains the connections and hands over the leadership
    /// of shards. Returns the number of connections that were still open after the grace period and
    /// had to be closed.
    pub async fn serve(self, shutdown: impl Future<Output = ()>) -> usize {
        let limit = self.app.limits.connections.min(Semaphore::MAX_PERMITS);
        let permits = Arc::new(Semaphore::new(limit));
        tokio::select! {
            () = shutdown => {}
            () = self.accept(&permits) => {}
            () = self.app.service.run_housekeeping() => {}
        }
        drop(self.listener);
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

    async fn accept(&self, permits: &Arc<Semaphore>) {
        loop {
            let stream = match self.listener.accept().await {
                Ok((stream, _)) => stream,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            match Arc::clone(permits).try_acquire_owned() {
                Ok(permit) => self.spawn(stream, permit),
                Err(_) => self.refuse(&stream),
            }
        }
    }

    fn spawn(&self, stream: TcpStream, permit: OwnedSemaphorePermit) {
        // With Nagle's algorithm, a pipelined response would wait for the client's delayed ACK.
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "cannot set up an accepted connection");
            return;
        }
        let (app, stage) = (Arc::clone(&self.app), self.stage.subscribe());
        tokio::spawn(async move {
            let _permit = permit;
            let _counted = GaugeGuard::below(&app.metrics.connections, usize::MAX);
            let router = Dispatcher::new(Arc::clone(&app));
            connection::serve(stream, router, &app.limits, &app.responses, stage).await;
        });
    }

    fn refuse(&self, stream: &TcpStream) {
        self.app.metrics.connections_refused.fetch_add(1, Relaxed);
        // The send buffer of a new connection has room. If the write fails, the client sees a close.
        let _ = stream.try_write(&overload_response(self.app.limits.connections));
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
