//! The client that mirrors the namespace: it scans all keys, and then follows their events.
//!
//! Every record counts its versions, so a missing or repeated event shows at the key's next event.
//! At the end of the run, the mirror must equal the namespace. Each request may go to another
//! replica, and the client sometimes pauses until its cursor has been compacted.
//!
//! The client can also ask for the present position. No write that was acknowledged before may follow it.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ringwood_strong::client::{Request, Response, WatchCursor, WatchPage, WatchRequest};
use ringwood_strong::model::{
    Change, Error, Event, KeyRange, ReadMode, Record, Revision, ShardId, Sharding,
};

use super::Broken;
use super::invariant::WATCHES;
use super::keys::Key;
use super::requests::{self, mismatched};
use super::session::{Phase, Session};
use crate::queue::{MILLI, SECOND};

/// The state of the namespace at a cursor.
struct Mirror {
    records: BTreeMap<Bytes, Record>,
    cursor: WatchCursor,
}

/// A present position, and the versions that were acknowledged before it was requested.
struct Present {
    cursor: WatchCursor,
    acknowledged: BTreeMap<Key, u64>,
}

pub(super) async fn run(session: Session) -> Result<(), Broken> {
    let random = session.random();
    let mut mirror = Mirror::read(&session).await?;
    loop {
        let is_final = session.phase() == Phase::Verifying;
        let present = Present::request(&session).await;
        // A page that only passes from a parent to its children may be empty.
        let shards = mirror.cursor.revisions().iter().map(|&(shard, _)| shard);
        let has_arrived = shards.eq(session.layout().sharding.shards());
        let request = WatchRequest {
            range: KeyRange::ALL,
            cursor: Some(mirror.cursor.clone()),
            len_max: if is_final {
                1 << 20
            } else {
                *random.pick(&[1, 500, 1 << 20])
            },
            wait: Duration::from_millis(*random.pick(&[0, 100, 400])),
        };
        match session.send(Request::Watch(request)).await {
            Ok(Response::Events(page)) if is_final && has_arrived && page.events.is_empty() => {
                break;
            }
            Ok(Response::Events(page)) => {
                if let Some(present) = present {
                    present.check(&session, &page.events)?;
                }
                mirror.follow(&session, page)?;
            }
            Ok(response) => return Err(mismatched(&response)),
            Err(Error::HistoryCompacted { .. }) => {
                session.history().counts.compacted += 1;
                mirror = Mirror::read(&session).await?;
            }
            Err(_) => {}
        }
        let pause_max = match session.is_working() {
            true if random.chance(0.03) => 4 * SECOND,
            true => 3 * session.mix().pause_max,
            false => 100 * MILLI,
        };
        session.pause(pause_max).await;
    }
    let (mirrored, stored) = (mirror.records, Mirror::read(&session).await?.records);
    let mut keys = mirrored.keys().chain(stored.keys());
    match keys.find(|&key| mirrored.get(key) != stored.get(key)) {
        None => Ok(()),
        Some(key) => {
            let (mirrored, stored) = (mirrored.get(key), stored.get(key));
            Err((
                WATCHES,
                format!("the events of {key:?} end at {mirrored:?}, not {stored:?}"),
            ))
        }
    }
}

impl Present {
    /// Returns `None` if the run does not check the present, or after an error.
    async fn request(session: &Session) -> Option<Self> {
        if !session.mix().checks_present {
            return None;
        }
        let acknowledged = session.history().acknowledged_versions();
        let request = WatchRequest {
            range: KeyRange::ALL,
            cursor: None,
            len_max: 1,
            wait: Duration::ZERO,
        };
        let Ok(Response::Events(WatchPage { cursor, .. })) =
            session.send(Request::Watch(request)).await
        else {
            return None;
        };
        Some(Self {
            cursor,
            acknowledged,
        })
    }

    fn check(&self, session: &Session, events: &[Event]) -> Result<(), Broken> {
        let sharding = session.layout().sharding;
        let is_missed = |event: &&Event| {
            let acknowledged = self.acknowledged.get(&Key::named(&event.key));
            let mut positions = self.cursor.revisions().iter();
            matches!(&event.change, Change::Put { record } if Some(&record.version) <= acknowledged)
                && positions
                    .any(|&(shard, at)| at < event.revision && sharding.owns(shard, &event.key))
        };
        match events.iter().find(is_missed) {
            None => Ok(()),
            Some(event) => {
                let present = self.cursor.revisions();
                let what =
                    format!("{event:?} was acknowledged, but follows the present {present:?}");
                Err((WATCHES, what))
            }
        }
    }
}

impl Mirror {
    /// Scans all keys, and retries until that succeeds.
    async fn read(session: &Session) -> Result<Self, Broken> {
        loop {
            let page = requests::scan(session, KeyRange::ALL, ReadMode::Leader, false).await?;
            if let Some(page) = page {
                let records = page.items.into_iter().map(|item| (item.key, item.record));
                return Ok(Self {
                    records: records.collect(),
                    cursor: page.watch,
                });
            }
            session.sleep(100 * MILLI).await;
        }
    }

    /// Applies a page. Its events must lie between the old and the new cursor, in order.
    fn follow(&mut self, session: &Session, page: WatchPage) -> Result<(), Broken> {
        let sharding = session.layout().sharding;
        let [old, new] = [&self.cursor, &page.cursor].map(|one| one.revisions().to_vec());
        if !old
            .iter()
            .all(|&position| has_reached(&new, position, &sharding))
        {
            return Err((
                WATCHES,
                format!("the cursor goes back from {old:?} to {new:?}"),
            ));
        }
        let mut reached = BTreeMap::new();
        for event in page.events {
            let [(_, from), (shard, to)] = [&old, &new].map(|positions| {
                let owner = positions
                    .iter()
                    .find(|(shard, _)| sharding.owns(*shard, &event.key));
                *owner.expect("a cursor covers all keys")
            });
            let previous = reached.insert(shard, event.revision);
            let is_between = from < event.revision && event.revision <= to;
            if !is_between || Some(event.revision) < previous {
                let what = format!("{event:?} follows {previous:?}, between {old:?} and {new:?}");
                return Err((WATCHES, what));
            }
            self.apply(session, &event)?;
        }
        self.cursor = page.cursor;
        Ok(())
    }

    fn apply(&mut self, session: &Session, event: &Event) -> Result<(), Broken> {
        session.history().counts.events += 1;
        let before = self.records.remove(&event.key);
        let follows = match &event.change {
            Change::Delete { .. } => before.is_some(),
            Change::Put { record } => {
                if let key @ (Key::List(_) | Key::Counter(_)) = Key::named(&event.key) {
                    session.history().observe(key, Some(record))?;
                }
                self.records.insert(event.key.clone(), record.clone());
                // A program may rename or recreate a collection, so its versions have no such order.
                let next = before.as_ref().map_or(0, |before| before.version) + 1;
                record.revision == event.revision
                    && (record.version == next || record.collection.is_some())
            }
        };
        match follows {
            true => Ok(()),
            false => Err((WATCHES, format!("{event:?} cannot follow {before:?}"))),
        }
    }
}

/// Returns whether `positions` have reached `revision` for the keys of `shard`. They may name its
/// descendants, whose revisions are higher.
fn has_reached(
    positions: &[(ShardId, Revision)],
    (shard, revision): (ShardId, Revision),
    sharding: &Sharding,
) -> bool {
    let span = |shard| sharding.span(shard).expect("the clients know every shard");
    let overlapping = positions
        .iter()
        .filter(|(one, _)| span(*one).overlaps(&span(shard)));
    let is_covered = |heir| {
        positions
            .iter()
            .any(|(one, _)| span(*one).overlaps(&span(heir)))
    };
    overlapping.map(|&(_, at)| at).min() >= Some(revision) && sharding.heirs(shard).all(is_covered)
}
