//! A small feeder, which applies the change feed of a source to its standby.
//!
//! Without a position, it notes the end of the feed and then copies every key. A write whose outcome is unknown ends
//! the feeder, so that the fence of the next term settles it.

use std::sync::Arc;
use std::time::Duration;

use ringwood_node::changes::{self, ChangeQuery, ChangeRead};
use ringwood_node::large::{LargeIo, ReclaimIo};
use ringwood_node::{Namespace, Reply};
use ringwood_strong::client::{Request, Response, WatchCursor, WatchPage, WatchRequest};
use ringwood_strong::model::{Change, KeyRange};

use super::store::{self, Value, decode};
use super::writers::KEYS;
use crate::world::key_of;
use crate::world::large::Port;

/// The pages after which a feeder gives up on a replica that stays behind.
const PAGES_MAX: usize = 100;

/// A position in the change feed of a namespace.
#[derive(Clone)]
pub(super) enum Position {
    Eventual(Vec<u8>),
    Strong(WatchCursor),
}

/// Changes in the order in which they must be applied.
type Changes = Vec<(usize, Value)>;

/// Gives `standby` every write that `source` has acknowledged before this call. Returns the next position.
pub(super) async fn catch_up(
    port: &Port,
    source: &Arc<Namespace>,
    standby: &Arc<Namespace>,
    position: Option<Position>,
) -> Option<Position> {
    let (position, changes) = match position {
        Some(Position::Strong(cursor)) => read_events(port, source, cursor).await?,
        Some(Position::Eventual(bytes)) => {
            read_round(port, source, changes::Position::from_bytes(&bytes)?).await?
        }
        None => {
            let position = end_of_feed(port, source).await?;
            let mut changes = Changes::new();
            for key in 0..KEYS {
                changes.push((key, store::read(port, source, key).await.ok()?));
            }
            (position, changes)
        }
    };
    for (index, &(key, value)) in changes.iter().enumerate() {
        if changes[index + 1..].iter().all(|later| later.0 != key) {
            store::write(port, standby, key, value).await.ok()?;
        }
    }
    Some(position)
}

/// Returns the position after every write that `namespace` has acknowledged.
pub(super) async fn end_of_feed(port: &Port, namespace: &Arc<Namespace>) -> Option<Position> {
    if namespace.policy().is_strong() {
        return Some(Position::Strong(watch(port, namespace, None).await?.cursor));
    }
    let partitions = port.node().identity().ring.partitions();
    let now = changes::Position::now(partitions.iter());
    Some(read_round(port, namespace, now).await?.0)
}

async fn read_round(
    port: &Port,
    source: &Arc<Namespace>,
    mut position: changes::Position,
) -> Option<(Position, Changes)> {
    let mut changes = Changes::new();
    loop {
        let step = port
            .node()
            .read_changes(source, position, ChangeQuery::default());
        let Reply::Changes(read) = port.complete(step.ok()?).await.ok()? else {
            return None;
        };
        let ChangeRead::Page(page) = *read else {
            return None;
        };
        for change in page.changes {
            let value = change.entry.as_ref().map(|entry| decode(entry.value()));
            changes.push((index_of(&change.key), value));
        }
        position = page.position;
        if !page.has_more {
            return Some((Position::Eventual(position.to_bytes()), changes));
        }
    }
}

async fn read_events(
    port: &Port,
    source: &Arc<Namespace>,
    mut cursor: WatchCursor,
) -> Option<(Position, Changes)> {
    let target = watch(port, source, None).await?.cursor;
    let mut changes = Changes::new();
    for _ in 0..PAGES_MAX {
        if cursor.has_reached(&target, &port.node().strong_layout(source)) {
            return Some((Position::Strong(cursor), changes));
        }
        let page = watch(port, source, Some(cursor)).await?;
        for event in page.events {
            let value = match event.change {
                Change::Put { record } => Some(decode(&record.value)),
                Change::Delete { .. } => None,
            };
            changes.push((index_of(&event.key), value));
        }
        cursor = page.cursor;
    }
    None
}

async fn watch(
    port: &Port,
    source: &Arc<Namespace>,
    cursor: Option<WatchCursor>,
) -> Option<WatchPage> {
    let request = WatchRequest {
        range: KeyRange::ALL,
        cursor,
        len_max: 1 << 20,
        wait: Duration::from_millis(20),
    };
    match port.strong(source, Request::Watch(request)).await {
        Ok(Response::Events(page)) => Some(page),
        _ => None,
    }
}

fn index_of(key: &[u8]) -> usize {
    usize::try_from(key_of(key)).expect("a small number")
}
