//! [`Witness`]: the proof in a cursor that the data has not gone back to an earlier state.
//!
//! A position consists of revisions or version ids, which a cluster assigns again after it starts from older
//! copies of its directories. The cursor therefore also names a moment of the disk of the node that has issued it.
//! Only that node can judge the moment, so another node asks it. The next cursor has a moment of the new node.

use std::time::Duration;

use ringwood_api::error::Code;
use ringwood_node::{BootPoint, DataOrigin, Namespace};
use ringwood_wire::encoded_fields;

use super::start_again;
use crate::backend::Backend;
use crate::context::RequestContext;
use crate::error::{Result, ServiceError};

/// The longest wait for the node that has issued a cursor.
const ISSUER_WAIT: Duration = Duration::from_secs(1);

/// The state of the cluster and of one disk when a cursor was issued.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Witness {
    origin: DataOrigin,
    point: Option<BootPoint>,
}

encoded_fields!(Witness { origin, point });

impl Witness {
    /// Returns the witness for a page that has just been read.
    pub(super) async fn of_page(
        backend: &Backend,
        context: &RequestContext<'_>,
        has_events: bool,
    ) -> Result<Self> {
        let node = &backend.node;
        if has_events && node.misses_some_writes() {
            let node = node.clone();
            let advance = move || node.advance_boot_point();
            // A node whose disk has failed can still serve the feed from the other nodes.
            if let Err(error) = backend.run_blocking(&context.deadline, advance).await {
                tracing::debug!(%error, "cannot record a page of the change feed");
            }
        }
        Ok(Self {
            origin: node.data_origin()?,
            point: node.boot_point(),
        })
    }

    /// Fails with `CHANGES_RESET` if the data has lost the moment of this witness.
    pub(super) async fn check(
        &self,
        backend: &Backend,
        context: &RequestContext<'_>,
        namespace: &Namespace,
    ) -> Result<()> {
        let cause = if backend.node.data_origin()?.is_recovery_of(&self.origin) {
            "was recovered from the surviving nodes after the cursor was issued"
        } else if self.is_undone(backend, context).await {
            "has gone back to a checkpoint or a copy from before the cursor"
        } else {
            return Ok(());
        };
        Err(start_again(Code::ChangesReset, namespace, cause))
    }

    /// Names the true cause if a shard lacks its history because it has continued after a loss.
    pub(super) fn explain(
        &self,
        backend: &Backend,
        namespace: &Namespace,
        error: ServiceError,
    ) -> ServiceError {
        let origin = backend.node.data_origin();
        if error.code() != Code::ChangesExpired
            || origin.is_ok_and(|now| now.continues(&self.origin))
        {
            return error;
        }
        let cause = "no longer has the changes after the cursor, and may have lost data since";
        start_again(Code::ChangesReset, namespace, cause)
    }

    async fn is_undone(&self, backend: &Backend, context: &RequestContext<'_>) -> bool {
        let Some(point) = &self.point else {
            return false;
        };
        match backend.member() {
            // The feed must outlive the issuer, so silence is no reason to refuse the cursor.
            Some(member) if point.node != backend.node.identity().node => {
                let within = ISSUER_WAIT.min(context.deadline.timeout() / 4);
                member.ask(point.node, point, within).await == Some(true)
            }
            _ => backend.node.has_undone(point),
        }
    }
}
