//! Handlers for the routes that only strong namespaces have: transactions, watches, leases, locks
//! and collections.

mod collections;
mod leases;
pub(crate) mod txn;
mod watch;

use super::call::Call;
use crate::http::response::FullResponse;
use crate::http::response::problem::Result;
use crate::http::routes::Action;

/// Runs the handler for the route of `call`. Fails with `OTHER_KIND` if its namespace is eventual.
pub(super) async fn dispatch(call: Call<'_>) -> Result<FullResponse> {
    let (app, namespace) = (call.app, call.namespace()?);
    let strong = app.service.strong(&namespace)?;
    match call.route.action {
        Action::Txn => txn::run(call, strong).await,
        Action::CollectionGet => collections::get(call, strong).await,
        Action::CollectionPut => collections::put(call, strong).await,
        Action::Watch => watch::open(call, strong).await,
        Action::LeaseGrant => leases::grant(call, strong).await,
        Action::LeaseGet | Action::LeaseKeepAlive => leases::get(call, strong).await,
        Action::LeaseRevoke => leases::revoke(call, strong).await,
        Action::LockAcquire => leases::lock(call, strong).await,
        Action::LockRelease => leases::unlock(call, strong).await,
        action => unreachable!("{} is not an action of strong namespaces", action.name()),
    }
}
