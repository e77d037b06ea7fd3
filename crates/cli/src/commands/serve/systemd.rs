//! Reports the node's state to systemd, for a unit with `Type=notify`.
//!
//! The node is ready once it serves data. No fixed timeout suits that: recovery takes longer with a
//! larger log, and a member waits for its peers for as long as they are down. While the node starts
//! or stops, a task therefore keeps extending systemd's timeout. A frozen process stops extending
//! it, so systemd still ends that process. Without `NOTIFY_SOCKET`, this module does nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use sd_notify::NotifyState;
use tokio::runtime::Runtime;

/// The interval between two extensions of the timeout.
const EXTENSION_INTERVAL: Duration = Duration::from_secs(2);
/// The time that each extension grants. The last one also covers closing the store.
const EXTENSION_US: u32 = 90_000_000;
const STARTING: &str = "Opening the store, or waiting for other nodes; the log has details";

/// The connection to the service manager.
pub(super) struct Systemd {
    is_serving: Arc<AtomicBool>,
}

impl Systemd {
    /// Reports that the node is starting.
    pub(super) fn starting(runtime: &Runtime) -> Self {
        let is_serving = Arc::new(AtomicBool::new(false));
        if std::env::var_os("NOTIFY_SOCKET").is_some() {
            report(&[NotifyState::Status(STARTING)]);
            runtime.spawn(extend_timeout(Arc::clone(&is_serving)));
        }
        Self { is_serving }
    }

    /// Reports that the node serves data.
    pub(super) fn ready(&self) {
        self.is_serving.store(true, Relaxed);
        report(&[NotifyState::Ready, NotifyState::Status("Serving")]);
    }

    /// Reports that the node has begun to shut down.
    pub(super) fn stopping(&self) {
        self.is_serving.store(false, Relaxed);
        report(&[
            NotifyState::Stopping,
            NotifyState::Status("Finishing requests and closing the store"),
            NotifyState::ExtendTimeoutUsec(EXTENSION_US),
        ]);
    }
}

async fn extend_timeout(is_serving: Arc<AtomicBool>) {
    loop {
        if !is_serving.load(Relaxed) {
            // `report` has logged an unusable socket already.
            let _ = sd_notify::notify(&[NotifyState::ExtendTimeoutUsec(EXTENSION_US)]);
        }
        tokio::time::sleep(EXTENSION_INTERVAL).await;
    }
}

fn report(state: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(state) {
        tracing::warn!(
            "cannot send the node's state to NOTIFY_SOCKET: {error}; the service manager may stop \
             the node after its start timeout"
        );
    }
}
