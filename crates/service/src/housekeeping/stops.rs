//! Makes a stopped namespace a primary again after its switch was abandoned.

use ringwood_node::{StopTimers, StoredRole};
use ringwood_protocol::Time;
use tokio::time::{Instant, sleep};

use super::INTERVAL;
use crate::admin::Namespaces;
use crate::backend::Backend;
use crate::backup::job_context;

/// Runs until the future is dropped.
pub(super) async fn run(backend: &Backend) {
    let (started, mut timers) = (Instant::now(), StopTimers::default());
    loop {
        sleep(INTERVAL).await;
        let now = Time::ZERO.after(started.elapsed());
        for stopped in timers.overdue(now, &backend.node) {
            let (namespaces, context) = (Namespaces::new(backend), job_context());
            let resumed = namespaces.change_role(&context, &stopped, &StoredRole::Primary);
            // After a failure, another node has been first, or the next round tries again.
            if resumed.await.is_ok() {
                tracing::warn!(
                    namespace = stopped.name(),
                    "a switch did not finish, so the namespace accepts writes again"
                );
            }
        }
    }
}
