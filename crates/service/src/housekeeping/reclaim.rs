//! Runs the reclamation of the chunks of large values. `ringwood_node::large` has the logic.

use std::sync::Arc;
use std::time::Duration;

use ringwood_node::large::{
    LargeIo, ReclaimIo, ReclaimOptions, Reclaimer, UploadProbe, UploadReport,
};
use ringwood_node::{Execution, Namespace, Node, NodeError, Reply};
use ringwood_protocol::Time;
use ringwood_strong::client;
use ringwood_types::NodeId;
use tokio::time::Instant;

use crate::admission::Deadline;
use crate::backend::Backend;
use crate::backup::LedgerRegister;
use crate::error::{Result, ServiceError};

/// The time limit of each request and of each read from the disk.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Reclaims chunks until the future is dropped.
pub(crate) async fn run(backend: &Backend, backups: &LedgerRegister) {
    let io = Io { backend, backups };
    let options = ReclaimOptions::of(&backend.node);
    Reclaimer::new(options, io.now()).run(&io).await;
}

struct Io<'a> {
    backend: &'a Backend,
    backups: &'a LedgerRegister,
}

impl LargeIo for Io<'_> {
    type Error = ServiceError;

    fn node(&self) -> &Node {
        &self.backend.node
    }

    async fn complete(&self, step: Execution) -> Result<Reply> {
        let deadline = Deadline::after(REQUEST_TIMEOUT);
        self.backend.complete_in_background(step, &deadline).await
    }

    /// The next pass repeats failed work.
    fn is_transient(_: &ServiceError) -> bool {
        false
    }

    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }
}

impl ReclaimIo for Io<'_> {
    fn now(&self) -> Time {
        self.backend.replication.time(Instant::now())
    }

    async fn strong(
        &self,
        namespace: &Arc<Namespace>,
        request: client::Request,
    ) -> Result<client::Response> {
        let deadline = Deadline::after(REQUEST_TIMEOUT);
        Ok((self
            .backend
            .strong_in_background(namespace, request, None, &deadline))
        .await?)
    }

    async fn probe(&self, to: NodeId, probe: UploadProbe) -> Option<UploadReport> {
        let member = self.backend.member()?;
        member.ask(to, &probe, REQUEST_TIMEOUT).await
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Node) -> Result<T, NodeError> + Send + 'static,
    ) -> Result<T> {
        let (node, deadline) = (self.backend.node.clone(), Deadline::after(REQUEST_TIMEOUT));
        (self.backend.run_blocking(&deadline, move || work(&node))).await
    }

    async fn is_backup_running(&self) -> bool {
        self.backups.may_be_backing_up().await
    }
}
