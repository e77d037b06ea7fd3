//! The request handlers. Each decodes a request, calls one service operation and encodes its result.

mod backups;
pub(crate) mod batch;
pub(crate) mod call;
mod cluster;
mod counters;
mod encryption;
mod ignored;
mod kv;
mod large;
mod load;
mod meta;
mod namespaces;
mod node;
pub(crate) mod raw;
mod replies;
mod sets;
pub(crate) mod strong;
mod tokens;

use self::call::Call;
use self::ignored::Ignored;
use super::request::preconditions;
use super::response::FullResponse;
use super::response::problem::Result;
use super::routes::Action;

/// Runs the handler for the route of `call`.
pub(crate) async fn dispatch(mut call: Call<'_>) -> Result<FullResponse> {
    let action = call.route.action;
    if !call.is_read() && !action.writes_one_key() && action != Action::Batch {
        preconditions::reject_on_write(call.headers)?;
    }
    let ignored = Ignored::of(&call);
    let mut result = match action {
        // The encoders of these results report the ignored headers.
        Action::RawGet => return raw::get(&mut call).await,
        Action::RawPut => return raw::put(&mut call).await,
        Action::RawDelete => return raw::delete(&mut call).await,
        Action::JsonGet => return kv::get(&mut call).await,
        Action::JsonPut => return kv::put(&mut call).await,
        Action::JsonDelete => return kv::delete(&mut call).await,
        Action::Scan => return kv::scan(&mut call).await,
        Action::Batch => return batch::run(&mut call).await,
        Action::CounterGet => return counters::get(&mut call).await,
        Action::CounterIncrement => return counters::increment(&mut call).await,
        Action::CounterDelete => return counters::delete(&mut call).await,
        Action::SetGet => sets::get(call).await,
        Action::SetChange => sets::change(call).await,
        Action::Txn
        | Action::CollectionGet
        | Action::CollectionPut
        | Action::Watch
        | Action::LeaseGrant
        | Action::LeaseGet
        | Action::LeaseKeepAlive
        | Action::LeaseRevoke
        | Action::LockAcquire
        | Action::LockRelease => return Box::pin(strong::dispatch(call)).await,
        Action::NamespaceList => namespaces::list(call).await,
        Action::NamespaceCreate => namespaces::create(call).await,
        Action::NamespaceGet => namespaces::get(call).await,
        Action::NamespaceSet => namespaces::update(call).await,
        Action::NamespaceDrop => namespaces::remove(call).await,
        Action::NamespaceHome => namespaces::set_home(call).await,
        Action::TokenList => tokens::list(call),
        Action::TokenCreate => Box::pin(tokens::create(call)).await,
        Action::TokenRevoke => Box::pin(tokens::revoke(call)).await,
        Action::WhoAmI => tokens::whoami(call),
        Action::ClusterGet => cluster::summary(call).await,
        Action::ClusterNodes => cluster::nodes(call).await,
        Action::ClusterRegions => Box::pin(cluster::regions(call)).await,
        Action::ClusterPartitions => cluster::partitions(call).await,
        Action::ClusterRing => cluster::ring(call),
        Action::ClusterShards => Box::pin(cluster::shards(call)).await,
        Action::ClusterMoves => cluster::moves(call).await,
        Action::ClusterHotKeys => Box::pin(cluster::hot_keys(call)).await,
        Action::ClusterHistory => Box::pin(load::history(call)).await,
        Action::ClusterQuotas => Box::pin(load::quotas(call)).await,
        Action::ClusterWhere => cluster::locate(call).await,
        Action::ClusterPlan => cluster::plan(call).await,
        Action::ClusterApply => cluster::apply(call).await,
        Action::ClusterLeave => cluster::leave(call).await,
        Action::ClusterRemove => cluster::remove(call).await,
        Action::ClusterReplace => cluster::replace(call).await,
        Action::ClusterRemoveRegion => Box::pin(cluster::remove_region(call)).await,
        Action::ClusterAcceptLoss => cluster::accept_loss(call).await,
        Action::ClusterRebalance => cluster::rebalance(call).await,
        Action::ClusterCancel => cluster::cancel(call).await,
        Action::ClusterRepair => cluster::repair(call).await,
        Action::ClusterStay => cluster::stay(call).await,
        Action::ClusterSettings => cluster::settings(call).await,
        Action::ClusterSet => cluster::update_settings(call).await,
        Action::NodeGet => node::get(call),
        Action::NodeLeadership => Box::pin(cluster::leadership(call)).await,
        Action::NodeRotateMasterKey => encryption::rotate_master_key(call).await,
        Action::NodeRotateDataKey => encryption::rotate_data_key(call).await,
        Action::NodeCheckpoint => node::checkpoint(call).await,
        Action::NodeVerify => node::verify(call).await,
        // These futures are large. Without the boxes, every request would carry their size.
        Action::BackupList => Box::pin(backups::list(call)).await,
        Action::BackupCreate => Box::pin(backups::create(call)).await,
        Action::BackupStatus => Box::pin(backups::status(call)).await,
        Action::BackupVerify => Box::pin(backups::verify(call)).await,
        Action::BackupPrune => Box::pin(backups::prune(call)).await,
        Action::BackupRestore => Box::pin(backups::restore(call)).await,
        Action::BackupCancel => Box::pin(backups::cancel(call)).await,
        Action::BackupSchedule => Box::pin(backups::set_schedule(call)).await,
        Action::BackupUnschedule => Box::pin(backups::remove_schedule(call)).await,
        Action::Live => meta::live(call),
        Action::Ready => meta::ready(call).await,
        Action::Metrics => meta::metrics(call).await,
        Action::OpenApi => meta::openapi(call),
        Action::Welcome => meta::welcome(call),
    };
    if let Ok(response) = &mut result {
        ignored.report(response);
    }
    result
}
