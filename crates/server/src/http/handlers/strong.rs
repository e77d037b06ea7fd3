//! Handlers for strong namespaces.
//!
//! The routes for keys, scans, batches and counters exist in both modes. Their bodies are the same,
//! but their options and results differ, so strong namespaces have their own handlers: `keys` for
//! one key and `ranges` for many. `txn`, `watch`, `leases` and `collections` serve the routes that
//! only strong namespaces have. `options` decodes the parameters that these modules share, and `records` encodes
//! their results.

mod collections;
mod keys;
mod leases;
mod options;
mod ranges;
mod records;
pub(crate) mod txn;
mod watch;

use std::sync::Arc;

use ringwood_node::Namespace;

use super::call::Call;
use crate::http::request::preconditions;
use crate::http::response::FullResponse;
use crate::http::response::problem::Result;
use crate::http::routes::Action;

/// Runs the handler for the route of `call`. Fails with `OTHER_KIND` if `namespace` is eventual.
pub(super) async fn dispatch(call: Call<'_>, namespace: Arc<Namespace>) -> Result<FullResponse> {
    let app = call.app;
    let strong = app.service.strong(&namespace)?;
    if !call.is_read() && !call.route.action.writes_one_key() {
        preconditions::reject_on_write(&call.headers)?;
    }
    match call.route.action {
        Action::RawGet => keys::raw_get(call, strong).await,
        Action::RawPut => keys::raw_put(call, strong).await,
        Action::RawDelete => keys::raw_delete(call, strong).await,
        Action::JsonGet => keys::json_get(call, strong).await,
        Action::JsonPut => keys::json_put(call, strong).await,
        Action::JsonDelete | Action::CounterDelete => keys::json_delete(call, strong).await,
        Action::CounterGet => keys::counter_get(call, strong).await,
        Action::CounterIncrement => keys::increment(call, strong).await,
        // These futures are large. Without the boxes, every get and put would carry their size.
        Action::Scan => Box::pin(ranges::scan(call, strong)).await,
        Action::Batch => Box::pin(ranges::batch(call, strong)).await,
        Action::Txn => Box::pin(txn::run(call, strong)).await,
        Action::CollectionGet => Box::pin(collections::get(call, strong)).await,
        Action::CollectionPut => Box::pin(collections::put(call, strong)).await,
        Action::Watch => Box::pin(watch::open(call, strong)).await,
        Action::LeaseGrant => Box::pin(leases::grant(call, strong)).await,
        Action::LeaseGet | Action::LeaseKeepAlive => Box::pin(leases::get(call, strong)).await,
        Action::LeaseRevoke => Box::pin(leases::revoke(call, strong)).await,
        Action::LockAcquire => Box::pin(leases::lock(call, strong)).await,
        Action::LockRelease => Box::pin(leases::unlock(call, strong)).await,
        action => unreachable!("{} is not an action of strong namespaces", action.name()),
    }
}
