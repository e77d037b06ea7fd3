//! Compares two payloads of `DUMP` by their contents, because servers encode equal values differently.

use bytes::Bytes;
use ringwood_env::UnixMillis;

use crate::collection::Shape;
use crate::collection::stream::Record;
use crate::rdb::{self, Item};

/// The bytes of a HyperLogLog in which a server caches its estimate.
const CACHED_ESTIMATE: std::ops::Range<usize> = 8..16;

/// Returns the items of a payload of any size.
///
/// # Errors
/// If the payload is invalid.
pub fn items_of(payload: &[u8]) -> Result<Vec<Item>, rdb::Error> {
    let mut items = Vec::new();
    rdb::read_payload_within::<rdb::Error>(payload, u64::MAX, |item| {
        items.push(item);
        Ok(())
    })?;
    Ok(items)
}

/// Returns whether two payloads are valid and hold the same value at the time `now`. A missing payload
/// is a missing key. The times at which the consumers of a stream were active may differ.
#[must_use]
pub fn have_equal_contents(payloads: [Option<&Bytes>; 2], now: UnixMillis) -> bool {
    let [one, other] = payloads.map(|payload| {
        payload.map_or(Some(Vec::new()), |payload| {
            Some(canonical(items_of(payload).ok()?, now))
        })
    });
    one.is_some() && one == other
}

fn canonical(mut items: Vec<Item>, now: UnixMillis) -> Vec<Item> {
    items.retain(
        |item| !matches!(item, Item::Element(Shape::Hash, field) if field.has_expired(now)),
    );
    for item in &mut items {
        match item {
            Item::String(text)
                if text.starts_with(b"HYLL") && text.len() >= CACHED_ESTIMATE.end =>
            {
                let mut sketch = text.to_vec();
                sketch[CACHED_ESTIMATE].fill(0);
                *text = sketch.into();
            }
            Item::Record(Record::Consumer(one)) => (one.seen_at, one.active_at) = (0, None),
            Item::Record(Record::Pending(one)) => one.delivered_at = 0,
            _ => {}
        }
    }
    // The sort is stable, so a list keeps its order.
    items.sort_by_cached_key(|item| match item {
        Item::Element(shape, one) if *shape != Shape::List => one.member.clone(),
        Item::Record(record) => record.to_element().member,
        _ => Bytes::new(),
    });
    items
}
