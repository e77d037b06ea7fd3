//! Lets a cluster member wait for disk space at its start.
//!
//! A member must store a new boot id before it contacts its peers, and may serve only after they
//! have registered that id (decision 62). The disk reserve usually provides the space. If another
//! program has taken that too, the member answers health probes and keeps trying.

use std::time::Duration;

use anyhow::Result;
use ringwood_node::OpenError;

/// The explanation for the log and for clients.
pub(super) const REASON: &str = "the disk is full, so this node cannot record its start and serves \
    no data; free some space, and it continues automatically";
const PAUSE_MIN: Duration = Duration::from_millis(250);
/// Each attempt replays the log, so attempts become rarer.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Returns whether a start has failed for lack of disk space.
pub(super) fn is_cause(error: &anyhow::Error) -> bool {
    matches!(super::rebuild::open_error(error), Some(OpenError::Engine(cause)) if cause.is_disk_full())
}

/// Repeats `open` while the disk is full. Returns `None` if `stop` completes between two attempts.
///
/// Each attempt opens the store again, because the engine sizes its files by the space that it finds.
pub(super) async fn retry<T>(
    open: impl AsyncFn() -> Result<Option<T>>,
    mut stop: impl Future<Output = ()> + Unpin,
) -> Result<Option<T>> {
    tracing::error!("{REASON}");
    let mut pause = PAUSE_MIN;
    while tokio::time::timeout(pause, &mut stop).await.is_err() {
        match open().await {
            Err(error) if is_cause(&error) => pause = (2 * pause).min(PAUSE_MAX),
            result => return result,
        }
    }
    Ok(None)
}
