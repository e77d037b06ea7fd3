//! Runs the node's [`KeyIndexer`] on blocking threads. Its builds give way to the requests of clients.

use ringwood_node::KeyIndexer;
use ringwood_protocol::scheduling::Work;
use tokio::time::{Instant, sleep_until};

use super::INTERVAL;
use crate::backend::Backend;
use crate::task::spawn_blocking;

/// Runs until the future is dropped.
pub(super) async fn run(backend: &Backend) {
    let mut indexer = KeyIndexer::new(&backend.node);
    loop {
        let next_review = Instant::now() + INTERVAL;
        if indexer.has_work() {
            let returned = work(backend, indexer, next_review).await;
            indexer = returned.unwrap_or_else(|| KeyIndexer::new(&backend.node));
        }
        sleep_until(next_review).await;
    }
}

/// Returns `None` after a panic, which the panic hook has already reported.
async fn work(backend: &Backend, mut indexer: KeyIndexer, until: Instant) -> Option<KeyIndexer> {
    let review = move || (indexer.review(), indexer);
    let (mut must_build, mut indexer) = spawn_blocking(review).await.ok()?;
    while must_build {
        let step = move || (indexer.build() && Instant::now() < until, indexer);
        (must_build, indexer) = backend
            .scheduler()
            .run_slice(Work::BACKGROUND, step)
            .await?;
    }
    Some(indexer)
}
