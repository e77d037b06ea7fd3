//! Fixes the contents of a recovery point: the cuts of its strong namespaces, and the namespaces that it lists.

use std::sync::Arc;

use ringwood_node::Namespace;

use crate::cuts::Cuts;
use crate::error::Result;
use crate::replicas::Replicas;
use crate::strong::log::renew_shared_cut;
use crate::strong::read::namespaces_to_share;

/// Takes the shared cuts of a point. A namespace that has not changed keeps its cut from `previous`, the
/// cuts of the parent.
///
/// # Errors
/// Fails if a shard stays unavailable.
pub async fn renew_cuts(replicas: &impl Replicas, previous: &Cuts) -> Result<Cuts> {
    let mut cuts = Cuts::default();
    for namespace in namespaces_to_share(replicas.node()) {
        let pins = previous.0.get(&namespace).map_or(&[][..], Vec::as_slice);
        let pins = renew_shared_cut(replicas, namespace, pins).await?;
        cuts.0.insert(namespace, pins);
    }
    Ok(cuts)
}

/// Returns the namespaces that a point lists: those that have existed from its cut until `now`. The nodes may
/// have skipped a later one, which can already have keys if a restore or the trash has supplied it.
///
/// # Errors
/// Returns the name of a namespace that was replaced or undropped meanwhile. The point must then be abandoned.
pub fn lasting_namespaces(
    at_cut: &[Arc<Namespace>],
    mut now: Vec<Arc<Namespace>>,
) -> Result<Vec<Arc<Namespace>>, String> {
    let is_continuous = |one: &Namespace| {
        (at_cut.iter()).any(|old| old.id() == one.id() && !old.has_been_in_trash())
    };
    for later in now.extract_if(.., |one| !is_continuous(one)) {
        if at_cut.iter().any(|old| old.name() == later.name()) {
            return Err(later.name().to_owned());
        }
    }
    Ok(now)
}
