//! `SCAN`, which pages through the keys of a namespace in order.
//!
//! The position of a scan contains a key, but Redis clients expect a cursor that is a 64-bit number. Each
//! node therefore keeps a table of the cursors that it has issued, and asks the issuer about any other.
//! A cursor that is in no table gets an error, so a scan never skips keys silently.

use std::sync::Arc;

use bytes::Bytes;
use ringwood_api::error::Code;
use ringwood_node::Scan;
use ringwood_redis::collection::Shape;
use ringwood_redis::command::{Id, ScanOptions};
use ringwood_redis::resp::{ErrorReply, Reply};
use ringwood_strong::model::Kind;

use super::database::Database;
use crate::context::RequestContext;
use crate::data::consistency::RequestedConsistency;
use crate::data::kv::Kv;
use crate::data::strong::ReadOptions;
use crate::error::{Result, ServiceError};
use crate::runtime::{RedisListener, RedisRequest};

const UNKNOWN_CURSOR: ErrorReply = ErrorReply::constant(
    "ERR invalid cursor: it has expired, or belongs to another database; start again with 0",
);

/// Runs `SCAN` with the arguments `args`.
pub(super) async fn scan(
    database: &Database<'_>,
    context: &RequestContext<'_>,
    args: &[Bytes],
) -> Result<Reply> {
    let parsed = ScanOptions::cursor(&args[0])
        .and_then(|cursor| Ok((cursor, ScanOptions::parse(&args[1..], Id::Scan)?)));
    let (position, options) = match parsed {
        Ok((0, options)) => (None, options),
        Ok((cursor, options)) => match find_position(database, cursor).await? {
            None => return Ok(UNKNOWN_CURSOR.into()),
            position => (position, options),
        },
        Err(error) => return Ok(error.into()),
    };
    let (keys, next) = page(database, context, position, &options).await?;
    let (backend, namespace) = (database.redis.backend, database.namespace.id());
    let me = backend.node.identity().node;
    let cursor = next.map_or(0, |next| {
        backend.replication.redis.issue(me, namespace, next)
    });
    let is_wanted = |(key, kind): &(Bytes, Kind)| {
        options.accepts(key, Shape::of(*kind).map_or("string", Shape::name))
    };
    let keys = keys.into_iter().filter(is_wanted).map(|(key, _)| key);
    Ok(Reply::Array(vec![
        Reply::bulk(cursor.to_string()),
        keys.collect(),
    ]))
}

/// Looks up a cursor on this node, and then on the nodes that may have issued it.
async fn find_position(database: &Database<'_>, cursor: u64) -> Result<Option<String>> {
    let (backend, namespace) = (database.redis.backend, database.namespace.id());
    let request = RedisRequest::Cursor { namespace, cursor };
    let own = backend.replication.redis.answer(request);
    let Some(member) = backend.member().filter(|_| own.is_none()) else {
        return Ok(own);
    };
    let is_issuer = |node| RedisListener::may_have_issued(node, cursor);
    let answers = member.ask_redis_listeners(request, is_issuer).await;
    let is_complete = answers.iter().all(|(_, answer)| answer.is_ok());
    let position = answers.into_iter().find_map(|(_, answer)| answer.ok()?);
    if position.is_none() && !is_complete {
        let detail =
            "the node that issued the cursor does not respond; retry, or start again with 0";
        return Err(ServiceError::new(Code::Unavailable, detail));
    }
    Ok(position)
}

/// Reads the keys after `position` that are in the caller's scope, and that have the fixed prefix of
/// the pattern if that is narrower. Returns them with their types, and the next position.
async fn page(
    database: &Database<'_>,
    context: &RequestContext<'_>,
    position: Option<String>,
    options: &ScanOptions,
) -> Result<(Vec<(Bytes, Kind)>, Option<String>)> {
    let own = context.principal().scope().map_or("", |scope| scope.prefix);
    let prefix = Some(options.pattern.prefix()).filter(|it| it.starts_with(own.as_bytes()));
    let (kv, prefix) = (
        Kv::new(database.redis.backend),
        prefix.unwrap_or(own.as_bytes()),
    );
    let count = usize::try_from(options.count).unwrap_or(usize::MAX);
    let scan = Scan {
        prefix: (!prefix.is_empty()).then(|| Bytes::copy_from_slice(prefix)),
        limit: count.min(kv.page_entries_max()),
        keys_only: true,
        cursor: position,
        ..Scan::default()
    };
    if let Some(strong) = database.as_strong() {
        let page = (strong.scan(context, scan, ReadOptions::default(), false)).await?;
        let keys = page
            .items
            .into_iter()
            .map(|item| (item.key, item.record.kind()));
        return Ok((keys.collect(), page.cursor.map(|cursor| cursor.to_string())));
    }
    let (namespace, levels) = (
        Arc::clone(&database.namespace),
        RequestedConsistency::default(),
    );
    let page = kv.scan(context, namespace, scan, levels).await?.page;
    let keys = page
        .entries
        .into_iter()
        .map(|entry| (entry.key, Kind::PLAIN));
    Ok((keys.collect(), page.cursor))
}
