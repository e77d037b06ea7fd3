//! `/v1/sets/…`: sets that many change at once. An element that is removed was read before: one that somebody else adds
//! meanwhile stays.
//!
//! An element is a key of its own, behind that of its set and a zero byte: so a set may be long, and whoever changes it
//! writes what has changed.

use std::sync::Arc;

use bytes::Bytes;
use hyper::StatusCode;
use ringwood_node::{
    BatchItem, ConflictPolicy, Consistency, KEY_LEN_MAX, KeyReply, Namespace, Put, Reply, Request,
    Scan,
};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::http::app::FullResponse;
use crate::http::handlers::call::{Call, context, misfit, not_found};
use crate::http::handlers::namespaces;
use crate::http::request::params as request;
use crate::http::response::json;
use crate::http::response::problem::{Code, Outcome, Problem, Result};

/// What they are, and where they are that are asked for without a namespace.
const NAMESPACE: &str = "sets";

/// What becomes of a set.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct SetBody {
    /// Elements that it is to have.
    #[serde(default)]
    add: Vec<String>,
    /// Elements that it is not to have any more.
    #[serde(default)]
    remove: Vec<String>,
    /// As the set was read: what was added since stays. Without it, elements are removed as they are now.
    context: Option<String>,
}

/// A set.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct SetReply {
    /// In the order of their bytes.
    elements: Vec<String>,
    /// To be sent with what is removed of it; `null` for more elements than one names: ask for fewer, with `limit`.
    context: Option<String>,
    /// For the rest of a long set.
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<String>,
}

async fn namespace(call: &Call<'_>, writes: bool) -> Result<Option<Arc<Namespace>>> {
    namespaces::of_kind(call, NAMESPACE, ConflictPolicy::OrSet, writes).await
}

/// What the keys of a set's elements begin with.
fn prefix(key: &[u8]) -> Result<Bytes> {
    match key.contains(&0) || key.is_empty() {
        true => Err(Problem::new(
            Code::KeyInvalid,
            "the key of a set has at least one byte, and none that is zero",
        )),
        false => Ok([key, b"\0"].concat().into()),
    }
}

pub(crate) async fn get(mut call: Call<'_>) -> Result<FullResponse> {
    let prefix = prefix(&request::key(call.route.key, &mut call.query)?)?;
    let consistency = request::consistency(&call.head, &mut call.query)?;
    let limit = call.query.take_number("limit", 1, u64::from(u32::MAX))?;
    let all = all_of(&call, prefix);
    let scan = Scan {
        limit: limit.map_or(all.limit, |limit| {
            usize::try_from(limit).unwrap_or(usize::MAX)
        }),
        cursor: call.query.take("cursor")?.map(String::from),
        ..all
    };
    call.query.finish()?;
    let reply = match namespace(&call, false).await? {
        Some(namespace) => read(&call, namespace, scan, consistency).await?,
        None => None,
    };
    let reply = reply.ok_or_else(|| not_found(None, &Default::default()))?;
    Ok(json::respond(StatusCode::OK, &reply))
}

/// As much of a set as a page holds.
fn all_of(call: &Call<'_>, prefix: Bytes) -> Scan {
    Scan {
        prefix: Some(prefix),
        limit: call.app.node.page_entries_max(),
        ..Scan::default()
    }
}

/// `None`: there is no such set.
async fn read(
    call: &Call<'_>,
    namespace: Arc<Namespace>,
    scan: Scan,
    consistency: Consistency,
) -> Result<Option<SetReply>> {
    let behind = scan.prefix.as_ref().map_or(0, Bytes::len);
    let is_first = scan.cursor.is_none();
    let node = &call.app.node;
    let step = node.step(node.now(), consistency, Request::Scan { namespace, scan });
    let Reply::Page(page) = call.finish(step).await? else {
        return Err(misfit());
    };
    let element = |entry: &ringwood_node::PageEntry| {
        String::from_utf8_lossy(&entry.key[behind..]).into_owned()
    };
    let reply = SetReply {
        elements: page.entries.iter().map(element).collect(),
        context: page.context.map(|context| context.as_str().to_owned()),
        cursor: page.cursor,
    };
    let is_there = !is_first || reply.cursor.is_some() || !reply.elements.is_empty();
    Ok(is_there.then_some(reply))
}

pub(crate) async fn change(mut call: Call<'_>) -> Result<FullResponse> {
    let prefix = prefix(&request::key(call.route.key, &mut call.query)?)?;
    let terms = call.terms()?;
    call.query.finish()?;
    let received = call.read_json().await?;
    let body: SetBody = json::parse(&received.bytes)?;
    let context = match body.context {
        Some(context) => Some(context),
        None => context(&call.head)?,
    };
    let all = || body.add.iter().chain(&body.remove);
    if let Some(element) = all().find(|element| prefix.len() + element.len() > KEY_LEN_MAX) {
        let len = element.len();
        let detail =
            format!("an element of {len} bytes; with the set's key it may have {KEY_LEN_MAX}");
        return Err(Problem::new(Code::KeyTooLarge, detail));
    }
    let key = |element: &String| Bytes::from([&prefix[..], element.as_bytes()].concat());
    let add = body.add.iter().map(|element| {
        BatchItem::Put(Put {
            key: key(element),
            ..Put::default()
        })
    });
    let remove = body.remove.iter().map(|element| BatchItem::Delete {
        key: key(element),
        context: context.clone(),
    });
    let items: Vec<BatchItem> = remove.chain(add).collect();
    let namespace = namespace(&call, true).await?.ok_or_else(misfit)?;
    call.app.node.check_changes(&namespace, &items)?;
    let request = Request::Batch {
        namespace: Arc::clone(&namespace),
        items,
        durability: terms.durability,
    };
    let held_back = call.app.slow_down().await;
    call.count_from_here(held_back);
    let node = &call.app.node;
    let step = node.step(node.now(), terms.consistency, request);
    let Reply::Batch(replies) = call.finish(step).await? else {
        return Err(misfit());
    };
    done(replies)?;
    let reply = read(&call, namespace, all_of(&call, prefix), terms.consistency).await;
    // Only what the set has now is not known.
    let reply = reply.map_err(|problem| problem.with_outcome(Some(Outcome::Applied)))?;
    let empty = || SetReply {
        elements: Vec::new(),
        context: None,
        cursor: None,
    };
    Ok(json::respond(StatusCode::OK, &reply.unwrap_or_else(empty)))
}

/// Whether all of it was done. Where something was not, the rest may be: the same may be sent again.
fn done(replies: Vec<std::result::Result<KeyReply, ringwood_node::NodeError>>) -> Result<()> {
    let was_any_done = replies.iter().any(std::result::Result::is_ok);
    let failed = replies.into_iter().find_map(std::result::Result::err);
    failed.map_or(Ok(()), |error| {
        let problem = Box::<Problem>::from(error);
        Err(match was_any_done {
            true => problem.with_outcome(Some(Outcome::Unknown)),
            false => problem,
        })
    })
}
