//! Runs the node's [`Healer`] on a blocking thread, and records its notices as events.

use std::time::Duration;

use ringwood_api::json::EventRow;
use ringwood_env::{Clock, SystemClock};
use ringwood_node::{Healer, Notice};

use crate::backend::Backend;
use crate::task::spawn_blocking;

/// A damaged leader keeps its shards for up to this long after a failed read.
const INTERVAL: Duration = Duration::from_millis(200);

/// Runs until the future is dropped.
pub(super) async fn run(backend: &Backend) {
    let mut idle: Option<Healer> = None;
    loop {
        if idle.as_ref().is_none_or(Healer::has_work) {
            let (node, healer) = (backend.node.clone(), idle.take());
            let step = move || {
                let mut healer = healer.unwrap_or_else(|| Healer::new(&node));
                (healer.step(), healer)
            };
            // The only possible error is a panic, which the panic hook has already reported.
            if let Ok((notices, healer)) = spawn_blocking(step).await {
                idle = Some(healer);
                backend.replication.strong.refresh();
                record(backend, notices);
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

fn record(backend: &Backend, notices: Vec<Notice>) {
    let (view, me) = (backend.node.view(), backend.node.identity().node);
    let name = view.as_ref().and_then(|view| Some(&view.node(me)?.name));
    let events = notices.into_iter().map(|notice| EventRow {
        kind: "storage".to_owned(),
        node: name.cloned(),
        message: format!(
            "{} {}",
            name.map_or("This node", String::as_str),
            notice.message
        ),
        warning: notice.is_warning,
        ..EventRow::default()
    });
    backend
        .diagnostics()
        .events
        .record(SystemClock.wall(), events.collect());
}
