//! Raises the generation of a strong namespace in the trash, so that an undrop keeps the revisions of its
//! name rising.
//!
//! The renewal precedes the undrop, which the topology refuses until every shard has finished. It loses no
//! key, so an undrop that fails afterwards leaves nothing to undo.

use std::time::Duration;

use ringwood_api::error::{Code, Outcome};
use ringwood_control::topology::Command;
use ringwood_types::NamespaceId;
use tokio::time::{Instant, sleep};

use crate::admin::{ClusterSnapshot, RevisionRegister, change_metadata};
use crate::backend::Backend;
use crate::context::RequestContext;
use crate::error::{Result, ServiceError};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns once the namespace `id` can take `name`.
pub(super) async fn renew(
    backend: &Backend,
    context: &RequestContext<'_>,
    id: NamespaceId,
    name: &str,
    replaces: bool,
) -> Result<()> {
    let mut requested = None;
    loop {
        let topology = ClusterSnapshot::take(backend).await?.topology;
        let Some(generation) = topology.renewal_for(id, name)? else {
            return Ok(());
        };
        if requested == Some(generation) {
            if Instant::now() + POLL_INTERVAL >= context.deadline.expires_at() {
                let detail = format!(
                    "namespace {name:?} stays in the trash, because some of its shards have not yet raised \
                     their revisions above those of the name; retry when a majority of their voters is up"
                );
                return Err(ServiceError::new(Code::Unavailable, detail));
            }
            sleep(POLL_INTERVAL).await;
            continue;
        }
        // A renewal ends the history of watches, so an undrop that will be refused must not start one.
        backend.node.undrop_step(&topology, id, name, replaces)?;
        // The first record of etcd's revisions assumes that clients have seen every raised generation.
        RevisionRegister(backend)
            .update(None, &|_, _| Ok(()))
            .await?;
        let command = Command::BeginRenewal {
            namespace: id,
            generation,
        };
        let committed = change_metadata(backend, context, |_| Ok(command)).await;
        committed.map_err(|error| error.with_outcome(Outcome::NotApplied))?;
        requested = Some(generation);
    }
}
