//! Handlers for many keys of a strong namespace: scans and batches.

use ringwood_api::json::{ItemReply, KeyText, PageReply};
use ringwood_service::operations::GuardedStrong;
use ringwood_strong::model::{Item, OpResult};

use super::{options, records};
use crate::http::handlers::batch::DecodedBatch;
use crate::http::handlers::call::Call;
use crate::http::handlers::kv;
use crate::http::request::params;
use crate::http::response::FullResponse;
use crate::http::response::problem::Result;

pub(super) async fn scan(mut call: Call<'_>, strong: GuardedStrong<'_>) -> Result<FullResponse> {
    let mut scan = kv::decode_scan(&mut call)?;
    let (limit, keys_only) = (scan.limit, scan.keys_only);
    let encoding = params::encoding(&mut call.query)?;
    let snapshot = call.query.take_flag("snapshot")?;
    let options = options::read(&mut call)?;
    call.query.finish()?;
    let reservation = kv::reserve_page(call.app, &mut scan);
    let page = strong.scan(&call.context, scan, options, snapshot).await?;
    let now = call.app.service.now();
    let entry = |Item { key, record }| match keys_only {
        true => records::metadata(&key, &record),
        false => records::versioned(records::entry(&key, record, encoding, now)),
    };
    let reply = PageReply {
        items: page.items.into_iter().map(entry).collect(),
        cursor: page.cursor.map(|cursor| cursor.to_string()),
        range_token: Some(page.token.to_string()),
        watch_cursor: Some(page.watch.to_string()),
    };
    let dialect = call.route.dialect;
    Ok(kv::page_response(reply, dialect, limit, reservation))
}

pub(super) async fn batch(mut call: Call<'_>, strong: GuardedStrong<'_>) -> Result<FullResponse> {
    let write = options::write(&mut call)?;
    let encoding = params::encoding(&mut call.query)?;
    call.query.finish()?;
    let batch = DecodedBatch::read(&mut call, encoding).await?;
    let items = batch.valid_items();
    let done = strong.batch(&call.context, items, write).await?;
    let now = call.app.service.now();
    let mut response = batch.respond(done.result, |key, encoding, result| match result {
        OpResult::Got { record: None } => ItemReply::Missing(KeyText::from(key)),
        OpResult::Got {
            record: Some(record),
        } => {
            let entry = records::entry(key, record, encoding, now);
            ItemReply::Found(records::versioned(entry))
        }
        result => ItemReply::Written(records::written(key, &result, done.revision)),
    });
    records::mark_replay(response.headers_mut(), done.replayed);
    Ok(response)
}
