//! Handlers for `VersionService`.

use ringwood_api::json::SkipReason;
use ringwood_node::Scan;
use ringwood_proto::v1 as pb;
use ringwood_service::Result;
use ringwood_service::data::{Fetched, PastMoment, REVERT_KEYS_MAX, Reversal, Revert};
use ringwood_strong::model::{KeyVersion, Revision};

use super::options::{invalid, non_empty, page_size};
use super::scan::PAGE_LEN;
use super::values;
use crate::grpc::call::Call;
use crate::http::reservations::reserve_page;

pub(in crate::grpc) async fn get(
    call: &Call,
    request: pb::GetAtRequest,
) -> Result<pb::GetResponse> {
    use pb::get_at_request::Moment;
    let namespace = call.namespace_of(&request.namespace, &request.key)?;
    let moment = match request.moment {
        Some(Moment::At(time)) => PastMoment::Time(time.parse()?),
        Some(Moment::Revision(revision)) => PastMoment::Revision(Revision::new(revision)),
        None => return Err(invalid("the request needs one of at and revision")),
    };
    let strong = call.app.service.strong(&namespace)?;
    let state = strong.get_at(&call.context(), request.key, moment).await?;
    Ok(values::get(Fetched::Strong(state)))
}

pub(in crate::grpc) async fn scan(
    call: &Call,
    request: pb::ScanAtRequest,
) -> Result<pb::ScanAtResponse> {
    let namespace = call.namespace(&request.namespace)?;
    let time = request.at.parse()?;
    let mut scan = Scan {
        start: Some(request.start).filter(|start| !start.is_empty()),
        end: request.end,
        prefix: Some(request.prefix).filter(|prefix| !prefix.is_empty()),
        limit: page_size(request.page_size, call.app.service.page_entries_max()),
        reverse: request.reverse,
        keys_only: request.keys_only,
        len_max: Some(PAGE_LEN),
        until: None,
        cursor: non_empty(request.cursor),
    };
    if let Some(reservation) = reserve_page(&call.app, &call.caller, &mut scan) {
        call.hold(reservation);
    }
    let strong = call.app.service.strong(&namespace)?;
    let page = strong.scan_at(&call.context(), scan, time).await?;
    Ok(pb::ScanAtResponse {
        entries: page.items.into_iter().map(values::strong_entry).collect(),
        cursor: page.cursor,
        at_ms: page.at,
    })
}

pub(in crate::grpc) async fn versions(
    call: &Call,
    request: pb::ListVersionsRequest,
) -> Result<pb::ListVersionsResponse> {
    let namespace = call.namespace_of(&request.namespace, &request.key)?;
    let strong = call.app.service.strong(&namespace)?;
    let limit = page_size(request.page_size, usize::MAX);
    let cursor = non_empty(request.cursor.as_str());
    let page = strong
        .versions(&call.context(), request.key, limit, cursor)
        .await?;
    let describe = |one: &KeyVersion| pb::KeyVersion {
        revision: one.revision.get(),
        time_ms: one.time,
        deleted: one.deleted.map(values::cause),
        size: one.size,
        version_count: one.version,
        not_kept: !one.is_kept,
    };
    Ok(pb::ListVersionsResponse {
        versions: page.versions.iter().map(describe).collect(),
        cursor: page.cursor,
    })
}

pub(in crate::grpc) async fn revert(
    call: &Call,
    request: pb::RevertRequest,
) -> Result<pb::RevertResponse> {
    let namespace = call.namespace(&request.namespace)?;
    let strong = call.app.service.strong(&namespace)?;
    let request = Revert {
        prefix: request.prefix,
        all: request.all,
        to: request.to.parse()?,
        dry_run: request.dry_run,
        cursor: non_empty(request.cursor).or(non_empty(request.plan)),
        limit: request.limit,
    };
    call.reserve_response(REVERT_KEYS_MAX, REVERT_KEYS_MAX)
        .await?;
    let step = strong.revert(&call.context(), request).await?;
    let describe = |(key, reversal)| pb::RevertChange {
        key,
        action: i32::from(match reversal {
            Reversal::Restore => pb::RevertAction::Restore,
            Reversal::Recreate => pb::RevertAction::Recreate,
            Reversal::Delete => pb::RevertAction::Delete,
            Reversal::Skip(SkipReason::Changed) => pb::RevertAction::SkipChanged,
            Reversal::Skip(SkipReason::NotKept) => pb::RevertAction::SkipNotKept,
            Reversal::Skip(SkipReason::Expired) => pb::RevertAction::SkipExpired,
            Reversal::Skip(SkipReason::Leased) => pb::RevertAction::SkipLeased,
        }),
    };
    Ok(pb::RevertResponse {
        to_ms: step.to,
        plan: step.plan,
        changes: step.changes.into_iter().map(describe).collect(),
        cursor: step.cursor,
    })
}
