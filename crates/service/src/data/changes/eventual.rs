//! Reads one page of the change feed of an eventual namespace from its replicas.
//!
//! The node reads in *rounds*, each of which visits every partition once and can take several pages. A
//! complete round has every write that was acknowledged before it began.

use std::sync::Arc;

use ringwood_api::error::Code;
use ringwood_node::changes::{ChangeQuery, ChangeRead, Position, UnknownReason};
use ringwood_node::{ConflictPolicy, Namespace, PageEntry, Reply};
use ringwood_protocol::quorum::Level;
use ringwood_protocol::scheduling::Work;
use ringwood_strong::model::Revision;

use super::{ChangedState, ChangesRequest, KeyChange, ModePage, not_kept, start_again};
use crate::admission::work::reply_len;
use crate::backend::Backend;
use crate::context::RequestContext;
use crate::error::{Result, ServiceError};

pub(super) async fn read(
    backend: &Backend,
    context: &RequestContext<'_>,
    namespace: &Arc<Namespace>,
    request: &ChangesRequest,
    position: Option<&[u8]>,
) -> Result<ModePage> {
    let node = &backend.node;
    if namespace.policy().keep_changes().is_none() {
        return Err(not_kept(namespace));
    }
    // The stored position is one byte that tells whether a round is unfinished, and the node's position.
    let (is_mid_round, position) = match position.and_then(<[u8]>::split_first) {
        Some((&flag, bytes)) => {
            let position =
                Position::from_bytes(bytes).ok_or_else(ServiceError::unexpected_reply)?;
            // A page of the first pass is a scan. Later pages are exempt from the rate limit, like a watch.
            if position.is_copying() {
                node.admit_requests(namespace, 1)?;
            }
            (flag != 0, position)
        }
        None => (false, first_position(backend, request)),
    };
    let query = ChangeQuery {
        level: Level::Quorum,
        prefix: request.page.prefix.clone().unwrap_or_default(),
        limit: request.page.limit,
        len_max: (request.page.len_max.unwrap_or(usize::MAX)).min(node.page_len_max()),
    };
    let work = Work::request(namespace.id(), query.limit, 0);
    let permit = backend.scheduler().admit(work, &context.deadline).await?;
    let step = node.read_changes(namespace, position, query)?;
    let reply = backend.complete(step, &context.deadline).await?;
    permit.charge(|| reply_len(&reply));
    let Reply::Changes(read) = reply else {
        return Err(ServiceError::unexpected_reply());
    };
    let page = match *read {
        ChangeRead::Page(page) => page,
        ChangeRead::Unknown(unknown) => {
            let code = match unknown.reason {
                UnknownReason::DeletesPurged => Code::ChangesExpired,
                _ => Code::ChangesReset,
            };
            let cause = format!("cannot continue the cursor, because {}", unknown.reason);
            return Err(start_again(code, namespace, &cause));
        }
    };
    let conflicts = namespace.policy().conflicts;
    let describe = |changed| describe(changed, conflicts, request.page.keys_only);
    Ok(ModePage {
        events: page.changes.into_iter().filter_map(describe).collect(),
        position: [vec![u8::from(page.has_more)], page.position.to_bytes()]
            .concat()
            .into(),
        is_first_pass: page.position.is_copying(),
        is_caught_up: !page.has_more && !is_mid_round,
        complete_at: (!page.has_more).then(|| page.position.time()),
    })
}

/// Returns the start of a new consumer. The parts divide the partitions among them.
fn first_position(backend: &Backend, request: &ChangesRequest) -> Position {
    let all = backend.node.identity().ring.partitions().iter();
    let own = all.skip(request.part.number() as usize - 1);
    let own = own.step_by(request.part.count() as usize);
    match request.from_all {
        true => Position::beginning(own),
        false => Position::now(own),
    }
}

/// Describes a stored key as clients know it. Returns `None` for a key that they do not see.
fn describe(changed: PageEntry, conflicts: ConflictPolicy, keys_only: bool) -> Option<KeyChange> {
    let PageEntry {
        mut key,
        entry,
        siblings,
    } = changed;
    let mut element = None;
    let mut counter = None;
    match conflicts {
        ConflictPolicy::GSet | ConflictPolicy::OrSet => {
            // The tombstone under the bare key of a set says nothing about its elements.
            let end = key.iter().position(|&byte| byte == 0)?;
            // Only a plain put can store an element that is not UTF-8. It keeps its whole key.
            if let Ok(text) = std::str::from_utf8(&key[end + 1..]) {
                element = Some(text.to_owned());
                key.truncate(end);
            }
        }
        ConflictPolicy::GCounter | ConflictPolicy::PnCounter if !keys_only => {
            counter = (entry.as_ref()).map(|sum| String::from_utf8_lossy(sum.value()).into_owned());
        }
        _ => {}
    }
    let state = match entry {
        None => ChangedState::Deleted(Revision::NONE),
        Some(_) if keys_only => ChangedState::Eventual(Vec::new()),
        Some(newest) => ChangedState::Eventual([newest].into_iter().chain(siblings).collect()),
    };
    Some(KeyChange {
        rows: None,
        key,
        element,
        counter,
        state,
    })
}
