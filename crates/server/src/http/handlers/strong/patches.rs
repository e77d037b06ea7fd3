//! Handlers that read and apply patches, with which a mirror copies a collection row for row.

use bytes::Bytes;
use ringwood_api::error::Code;
use ringwood_api::json::{Encoding, Patch, PatchBody, PatchPosition, PatchReply};
use ringwood_node::Scan;
use ringwood_redis::remote::{PatchWrite, Piece};
use ringwood_service::ServiceError;
use ringwood_service::data::{RowPosition, RowRange, stored_kind};
use ringwood_service::operations::GuardedStrong;
use ringwood_strong::model::{CollectionPatch, Revision};

use crate::http::handlers::call::Call;
use crate::http::request::json::{decode_optional_key, decode_value, parse};
use crate::http::reservations::reserve_page;
use crate::http::response::problem::{Problem, Result};
use crate::http::response::{FullResponse, json, patches, records};

actions! {
    /// Read the stored rows of a collection, for a copy in another namespace
    GET "/v1/namespaces/{ns}/patches/{key}" => strong(get),
        "patch_get" Read CollectionGet, reply: json::<PatchReply>(),
        query: "key64 as_of since after state_only";
    /// Apply a patch to a collection, or store a piece of one
    POST "/v1/namespaces/{ns}/patches/{key}" => strong(apply),
        "patch_apply" Write CollectionPut, body: json::<PatchBody>(),
        reply: json::<WriteReply>(), query: "key64 durability", headers: "Idempotency-Key",
        reply_headers: STRONG_WRITE_REPLY;
}

async fn get(call: &mut Call<'_>, strong: GuardedStrong<'_>) -> Result<FullResponse> {
    let key = Bytes::copy_from_slice(&call.key()?);
    let start = RowPosition {
        since: (call.query.take_number("since", 0, u64::MAX)?).map(Revision::new),
        after: call.query.take_number("after", 0, u64::MAX)?,
    };
    let is_state_only = call.query.take_flag("state_only")?;
    let snapshot = call.query.take("as_of")?.as_deref().map(str::parse);
    let snapshot = snapshot.transpose().map_err(ServiceError::from)?;
    call.query.finish()?;
    let mut size = Scan {
        limit: call.app.service.page_entries_max(),
        ..Scan::default()
    };
    let reservation = reserve_page(call.app, call.context.caller, &mut size);
    let range = RowRange {
        start,
        len_max: match size.len_max {
            _ if is_state_only => 0,
            len_max => len_max.unwrap_or(usize::MAX).max(1),
        },
        snapshot,
    };
    let page = strong.read_patch(&call.context, &key, &range).await?;
    let no_collection = || Problem::new(Code::KeyNotFound, "the key holds no collection");
    let page = page.ok_or_else(no_collection)?;
    let mut response = json::ok(&PatchReply {
        patch: patches::describe(&page.patch).ok_or_else(no_collection)?,
        revision: page.revision.to_string(),
        next: page.next.map(|next| PatchPosition {
            since: next.since.map(|since| since.to_string()),
            after: next.after,
        }),
    });
    if let Some(reservation) = reservation {
        response.body_mut().hold(reservation);
    }
    Ok(response)
}

async fn apply(call: &mut Call<'_>, strong: GuardedStrong<'_>) -> Result<FullResponse> {
    let key = Bytes::copy_from_slice(&call.key()?);
    let write = call.strong_write()?;
    call.query.finish()?;
    // `received` keeps its memory reservation until the write is done.
    let received = call.read_elements().await?;
    let body: PatchBody = parse(&received.bytes)?;
    let patch = PatchWrite {
        patch: decode(body.patch)?,
        moved_from: decode_optional_key("moved_from", None, body.moved_from64.as_deref())?,
        piece: body.piece.map(|piece| Piece {
            id: piece.id,
            number: piece.number,
            is_last: piece.last,
        }),
    };
    let done = (strong.write_patch(&call.context, &key, patch, write)).await?;
    let reply = records::written(&key, &done.result, done.revision);
    Ok(records::with_write_headers(json::ok(&reply), &done))
}

fn decode(patch: Patch) -> Result<CollectionPatch> {
    let bytes = |text| decode_value(text, Encoding::Base64);
    let rows = patch.rows.into_iter();
    let rows = rows.map(|row| Ok((row.number, row.value.map(bytes).transpose()?)));
    let checksum = u64::from_str_radix(&patch.checksum, 16).map_err(|_| {
        let detail = "`checksum` must have up to 16 hexadecimal digits";
        Problem::new(Code::ParameterInvalid, detail)
    })?;
    Ok(CollectionPatch {
        kind: stored_kind(patch.kind),
        header: bytes(patch.header)?,
        expires_at: patch.expires_at,
        rows_len: patch.rows_len,
        checksum,
        is_whole: patch.whole,
        rows: rows.collect::<Result<_>>()?,
    })
}
