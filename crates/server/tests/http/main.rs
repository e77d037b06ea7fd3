//! Tests of the server over loopback, with correct, malformed, slow and concurrent clients.
#![allow(clippy::unwrap_used)] // a panic is the right way to fail a test

mod access;
mod addresses;
mod admin;
mod answers;
mod backup;
mod bad_input;
mod batches;
mod client;
mod cluster;
mod conditional;
mod connections;
mod console;
mod data;
mod default_levels;
mod digests;
mod disk;
mod etcd;
mod grpc;
mod json_bodies;
mod large;
mod members;
mod memory;
mod metrics_reference;
mod pages;
mod quotas;
mod ranges;
mod replicas;
mod resp;
mod sdk;
mod service;
mod sets;
mod siblings;
mod slow_log;
mod strong;
mod tls;
mod tokens;
mod traffic;
mod transcripts;
mod undo;

use std::net::SocketAddr;
use std::sync::Arc;

use ringwood_node::{Node, NodeConfig};
use ringwood_server::{Limits, ReplicationDriver, Server, ServerConfig, Tokens};
use tempfile::TempDir;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// Returns the configuration of a test node.
pub(crate) fn settings(directory: &TempDir) -> NodeConfig {
    let mut settings = NodeConfig::new(directory.path());
    settings.engine.memory_budget = 16 << 20;
    settings.engine.log_segment_len = 4 << 20;
    settings
}

/// Returns the default server configuration with other limits.
pub(crate) fn config_with(limits: Limits) -> ServerConfig {
    ServerConfig {
        limits,
        ..ServerConfig::default()
    }
}

pub(crate) fn config_with_tokens(tokens: Tokens) -> ServerConfig {
    ServerConfig {
        tokens: Some(tokens),
        ..ServerConfig::default()
    }
}

/// Starts a server and connects to it.
pub(crate) async fn started() -> (Running, client::Client) {
    let server = Running::start().await;
    let client = client::Client::connect(server.address).await;
    (server, client)
}

/// A running server with its own temporary directory.
pub(crate) struct Running {
    pub(crate) address: SocketAddr,
    pub(crate) resp_address: Option<SocketAddr>,
    pub(crate) etcd_address: Option<SocketAddr>,
    pub(crate) node: Node,
    pub(crate) ring: Arc<ReplicationDriver>,
    stop: oneshot::Sender<()>,
    served: JoinHandle<usize>,
    pub(crate) directory: TempDir,
}

impl Running {
    pub(crate) async fn start() -> Self {
        Self::with(ServerConfig::default()).await
    }

    pub(crate) async fn with(config: ServerConfig) -> Self {
        Self::in_directory(tempfile::tempdir().unwrap(), config).await
    }

    pub(crate) async fn in_directory(directory: TempDir, config: ServerConfig) -> Self {
        let node = Node::open(settings(&directory)).unwrap();
        Self::over(node, directory, config)
    }

    pub(crate) fn over(node: Node, directory: TempDir, mut config: ServerConfig) -> Self {
        config.listen.set_port(0);
        let server = Server::bind(config, node.clone()).unwrap();
        let (address, ring) = (server.address(), Arc::clone(server.replication()));
        let resp_address = server.resp_address();
        let etcd_address = server.etcd_address();
        let (stop, stopped) = oneshot::channel();
        let served = tokio::spawn(server.serve(async {
            let _ = stopped.await;
        }));
        Self {
            address,
            resp_address,
            etcd_address,
            node,
            ring,
            stop,
            served,
            directory,
        }
    }

    /// Stops the server and returns the number of connections that had to be closed.
    pub(crate) async fn stop(self) -> (usize, TempDir) {
        self.stop.send(()).unwrap();
        let cut = self.served.await.unwrap();
        self.node.close().unwrap();
        (cut, self.directory)
    }

    /// Starts the shutdown and returns the task to wait for.
    pub(crate) fn begin_stop(self) -> JoinHandle<usize> {
        self.stop.send(()).unwrap();
        self.served
    }
}
