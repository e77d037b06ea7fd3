//! Handlers for past versions: `/versions`, `/revert`, and the gets and scans that name a moment.

use std::sync::Arc;

use bytes::Bytes;
use ringwood_api::json::{
    Encoding, KeyText, PageReply, RevertAction, RevertBody, RevertChange, RevertReply, VersionList,
    VersionRow,
};
use ringwood_node::{Namespace, Scan};
use ringwood_service::data::{Fetched, PastMoment, PastTime, REVERT_KEYS_MAX, Reversal, Revert};
use ringwood_service::operations::GuardedStrong;
use ringwood_strong::model::{Item, KeyVersion};

use crate::http::handlers::call::Call;
use crate::http::request::json::decode_optional_key;
use crate::http::reservations::reserve_response;
use crate::http::response::json::{self, LazyText};
use crate::http::response::problem::Result;
use crate::http::response::{FullResponse, records};

actions! {
    /// List the versions of a key
    GET "/v1/namespaces/{ns}/versions/{key}" => strong(versions),
        "versions" Read Versions, reply: json::<VersionList>(), query: "key64 limit cursor";
    /// Return one page of keys to an earlier moment
    POST "/v1/namespaces/{ns}/revert" => strong(revert),
        "revert" Write Revert, body: json::<RevertBody>(), reply: json::<RevertReply>();
}

/// Reads a key as it was at `moment`.
pub(in crate::http::handlers) async fn get(
    call: &mut Call<'_>,
    namespace: &Arc<Namespace>,
    key: &[u8],
    moment: PastMoment,
) -> Result<Fetched> {
    let strong = call.app.service.strong(namespace)?;
    let state = strong.get_at(&call.context, Bytes::copy_from_slice(key), moment);
    Ok(Fetched::Strong(state.await?))
}

/// Reads one page of a range as it was at `time`.
pub(in crate::http::handlers) async fn page(
    call: &mut Call<'_>,
    namespace: &Arc<Namespace>,
    scan: Scan,
    time: PastTime,
    encoding: Encoding,
) -> Result<PageReply<LazyText>> {
    let keys_only = scan.keys_only;
    let strong = call.app.service.strong(namespace)?;
    let page = strong.scan_at(&call.context, scan, time).await?;
    let describe = |Item { key, record }| {
        if keys_only {
            records::metadata(&key, &record)
        } else {
            records::versioned(records::past_entry(&key, record, encoding))
        }
    };
    Ok(PageReply {
        items: page.items.into_iter().map(describe).collect(),
        cursor: page.cursor,
        range_token: None,
        watch_cursor: None,
        at: Some(page.at),
    })
}

async fn versions(call: &mut Call<'_>, strong: GuardedStrong<'_>) -> Result<FullResponse> {
    let key = Bytes::copy_from_slice(&call.key()?);
    let limit = call.page_limit()?;
    let cursor = call.query.take("cursor")?;
    call.query.finish()?;
    let page = strong.versions(&call.context, key, limit, cursor.as_deref());
    let page = page.await?;
    let describe = |one: &KeyVersion| VersionRow {
        revision: one.revision.to_string(),
        time: one.time,
        deleted: one.deleted.is_some(),
        cause: one.deleted.map(records::cause),
        size: one.deleted.is_none().then_some(one.size),
        version_count: one.deleted.is_none().then_some(one.version),
        not_kept: (!one.is_kept).then_some(true),
    };
    Ok(json::ok(&VersionList {
        versions: page.versions.iter().map(describe).collect(),
        cursor: page.cursor,
    }))
}

async fn revert(call: &mut Call<'_>, strong: GuardedStrong<'_>) -> Result<FullResponse> {
    let body: RevertBody = call.arguments().await?;
    let prefix = decode_optional_key("prefix", body.prefix.as_deref(), body.prefix64.as_deref())?;
    let request = Revert {
        prefix: prefix.unwrap_or_default(),
        all: body.all,
        to: body.to.parse()?,
        dry_run: body.dry_run,
        cursor: body.cursor.or(body.plan),
        limit: body.limit,
    };
    let counts = (REVERT_KEYS_MAX, REVERT_KEYS_MAX);
    let reservation = reserve_response(call.app, call.context.caller, counts, 0).await?;
    let step = strong.revert(&call.context, request).await?;
    let mut response = json::ok(&RevertReply {
        to: step.to,
        plan: step.plan,
        changes: step.changes.iter().map(describe_change).collect(),
        cursor: step.cursor,
    });
    if let Some(reservation) = reservation {
        response.body_mut().hold(reservation);
    }
    Ok(response)
}

fn describe_change((key, reversal): &(Bytes, Reversal)) -> RevertChange {
    let KeyText { key, key64 } = KeyText::from(&key[..]);
    let (action, reason) = match *reversal {
        Reversal::Restore => (RevertAction::Restore, None),
        Reversal::Recreate => (RevertAction::Recreate, None),
        Reversal::Delete => (RevertAction::Delete, None),
        Reversal::Skip(reason) => (RevertAction::Skip, Some(reason)),
    };
    RevertChange {
        key,
        key64,
        action,
        reason,
    }
}
