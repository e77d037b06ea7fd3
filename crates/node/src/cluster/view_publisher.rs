//! Passes the committed topology to the data path.
//!
//! A node may not serve until it has passed its start-up checks, so the latest view waits here. The
//! list of namespaces accompanies a view only if it has changed since the last one.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringwood_protocol::topology::View;
use ringwood_types::NamespaceId;

use super::context::Context;
use super::interface::Effect;

/// Holds the latest view until it may be published.
#[derive(Debug, Default)]
pub(super) struct ViewPublisher {
    staged: Option<Arc<View>>,
    /// The revision of each namespace, as last published.
    revisions: BTreeMap<NamespaceId, u64>,
}

impl ViewPublisher {
    /// Stores a view, replacing one that has not been published.
    pub(super) fn stage(&mut self, view: Arc<View>) {
        self.staged = Some(view);
    }

    /// Publishes the staged view, if there is one.
    pub(super) fn publish(&mut self, cx: &mut Context) {
        let (Some(topology), Some(view)) = (cx.metadata.topology(), self.staged.take()) else {
            return;
        };
        let revisions = || topology.namespaces().map(|one| (one.id, one.revision));
        let is_same = revisions().eq(self.revisions.iter().map(|(&id, &at)| (id, at)));
        let namespaces = (!is_same).then(|| {
            self.revisions = revisions().collect();
            topology.namespaces().cloned().collect()
        });
        cx.outbox.push(Effect::View { view, namespaces });
    }
}
