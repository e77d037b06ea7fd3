//! Sends a window of put items in parallel batches.
//!
//! The items are distributed over lanes by key hash, and each lane sends its batches one after
//! another. A part of a collection, or a large value, is a request of its own in that sequence. It
//! overtakes only the items of other keys, so the writes to one key stay in order.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;
use std::thread;

use ringwood_cli_core::client::{
    Client, ClientError, ItemResult, Reply, batch_capacity, len_in_batch,
};
use ringwood_cli_core::retry::Retry;
use ringwood_cli_core::ui::output::printable;
use serde_json::{Value, json};

use super::collections::Part;
use super::large::Upload;
use super::summary::Summary;

/// Maximum size of one request. The server's limits apply if they are lower.
const BATCH_BYTES: usize = 2 << 20;
const BATCH_ITEMS: usize = 500;

/// Consecutive items of an import, distributed over the sending threads.
pub(super) struct Window {
    lanes: Vec<Lane>,
}

/// The items that one thread sends, in order.
#[derive(Default)]
struct Lane {
    items: Vec<Value>,
    /// The value size of each item.
    lens: Vec<usize>,
    /// The writes outside batches, each with the number of items that are sent before it.
    singles: Vec<(usize, Single)>,
    /// The key hashes of the items that are sent after all `singles`.
    trailing: BTreeSet<u64>,
}

/// A write that needs a request of its own.
enum Single {
    Part(Part),
    /// A large value, and a put item with its other fields.
    Large(Upload, Value),
}

/// The result of one item: its value size, or its key and the error.
type Sent = Result<usize, (String, String)>;

impl Window {
    /// Returns an empty window that is sent with up to `concurrency` parallel requests.
    pub(super) fn new(concurrency: usize) -> Self {
        let lanes = (0..concurrency.max(1)).map(|_| Lane::default()).collect();
        Self { lanes }
    }

    /// Adds a put item to the lane of its key.
    pub(super) fn push(&mut self, key: &[u8], item: Value, value_len: usize) {
        let (lane, hash) = self.lane(key);
        lane.trailing.insert(hash);
        lane.items.push(item);
        lane.lens.push(value_len);
    }

    /// Adds a part of a collection to the lane of its key.
    pub(super) fn push_part(&mut self, part: Part) {
        let (lane, hash) = self.lane(part.key());
        lane.push_single(hash, Single::Part(part));
    }

    /// Adds a large value to the lane of its key.
    pub(super) fn push_large(&mut self, upload: Upload, fields: Value) {
        let (lane, hash) = self.lane(&upload.key);
        lane.push_single(hash, Single::Large(upload, fields));
    }

    /// Returns the lane and the hash of `key`.
    fn lane(&mut self, key: &[u8]) -> (&mut Lane, u64) {
        let mut hasher = DefaultHasher::new();
        key.hash(&mut hasher);
        let lane = hasher.finish() % self.lanes.len() as u64;
        let lane = usize::try_from(lane).expect("the remainder is a lane index");
        (&mut self.lanes[lane], hasher.finish())
    }

    /// Sends all items, and counts each of them in `summary` as stored or skipped.
    ///
    /// # Errors
    /// If the server stays unavailable or rejects a whole batch.
    pub(super) fn send(
        self,
        client: &Client,
        retry: &Retry,
        summary: &mut Summary,
    ) -> Result<(), ClientError> {
        let results = thread::scope(|scope| {
            let send = |lane: Lane| {
                scope.spawn(move || {
                    let mut sent = Vec::with_capacity(lane.items.len());
                    let ended = lane.send(client, retry, &mut sent);
                    if ended.is_err() {
                        retry.stop();
                    }
                    (sent, ended)
                })
            };
            let lanes: Vec<_> = self.lanes.into_iter().map(send).collect();
            let join = |lane: thread::ScopedJoinHandle<'_, _>| {
                lane.join()
                    .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            };
            lanes.into_iter().map(join).collect::<Vec<_>>()
        });
        // Count the results of every lane: a failure in one does not undo the writes of the others.
        let mut first_error = Ok(());
        for (sent, ended) in results {
            for one in sent {
                match one {
                    Ok(len) => summary.add(len as u64),
                    Err((name, why)) => summary.skip(name, why),
                }
            }
            first_error = first_error.and(ended);
        }
        first_error
    }
}

impl Lane {
    fn push_single(&mut self, hash: u64, single: Single) {
        let mut before = self.singles.last().map_or(0, |&(before, _)| before);
        if self.trailing.contains(&hash) {
            self.trailing.clear();
            before = self.items.len();
        }
        self.singles.push((before, single));
    }

    fn send(self, client: &Client, retry: &Retry, sent: &mut Vec<Sent>) -> Result<(), ClientError> {
        let mut start = 0;
        for (end, single) in &self.singles {
            self.send_items(start..*end, client, retry, sent)?;
            let (key, len, stored) = match single {
                Single::Part(part) => (part.key(), part.size(), part.store(client, retry)?),
                Single::Large(upload, fields) => {
                    let len = usize::try_from(upload.size).unwrap_or(usize::MAX);
                    (&upload.key[..], len, upload.store(fields, client, retry)?)
                }
            };
            sent.push(stored.map(|()| len).map_err(|why| (printable(key), why)));
            start = *end;
        }
        self.send_items(start..self.items.len(), client, retry, sent)
    }

    fn send_items(
        &self,
        range: Range<usize>,
        client: &Client,
        retry: &Retry,
        sent: &mut Vec<Sent>,
    ) -> Result<(), ClientError> {
        let (mut items, mut lens) = (&self.items[range.clone()], &self.lens[range]);
        if items.is_empty() {
            return Ok(());
        }
        let limits = retry.run(|| client.limits())?;
        let bytes_max = BATCH_BYTES.min(batch_capacity(&limits));
        while !items.is_empty() {
            let mut bytes = 0;
            let fits = |&(item, &len): &(&Value, &usize)| {
                bytes += len_in_batch(item);
                bytes <= bytes_max && len <= limits.value_len
            };
            let count = items
                .iter()
                .zip(lens)
                .take(BATCH_ITEMS.min(limits.batch_items))
                .take_while(fits)
                .count()
                .max(1);
            send_batch(client, retry, &items[..count], &lens[..count], sent)?;
            (items, lens) = (&items[count..], &lens[count..]);
        }
        Ok(())
    }
}

/// Sends a batch, and resends its items until each has succeeded or failed permanently.
fn send_batch(
    client: &Client,
    retry: &Retry,
    items: &[Value],
    lens: &[usize],
    sent: &mut Vec<Sent>,
) -> Result<(), ClientError> {
    let mut left: Vec<usize> = (0..items.len()).collect();
    retry.run(|| {
        let some: Vec<_> = left.iter().map(|&at| &items[at]).collect();
        // A batch would reject a large value. It is always alone.
        let is_large = lens[0] > client.limits()?.value_len;
        let raw = is_large.then(|| client.put_raw(some[0])).flatten();
        let report = raw.unwrap_or_else(|| client.batch(&some))?;
        let transient = settle(items, lens, &mut left, &report.results, sent);
        match transient {
            None => Ok(()),
            Some(result) => Err(ClientError::of_batch_item(&result)),
        }
    })
}

/// Records the final results in `sent`, and keeps in `left` the indexes of the items to send again.
/// Returns a transient failure if any item is left.
fn settle(
    items: &[Value],
    lens: &[usize],
    left: &mut Vec<usize>,
    results: &[Reply<ItemResult>],
    sent: &mut Vec<Sent>,
) -> Option<Value> {
    let key_of = |at: usize| (&items[at]["key"], &items[at]["key64"]);
    let mut again: Vec<usize> = Vec::new();
    let mut transient = None;
    for (&at, result) in left.iter().zip(results) {
        match (result.status.as_str(), result.retryable) {
            // An earlier write of this key will be sent again, so this write must follow it.
            ("stored", _) if again.iter().any(|&other| key_of(other) == key_of(at)) => {
                again.push(at);
            }
            ("stored", _) => sent.push(Ok(lens[at])),
            (_, Some(true)) => {
                again.push(at);
                transient = Some(result.json.clone());
            }
            _ => {
                let name = result.key.clone().or_else(|| result.key64.clone());
                let detail = result.detail.clone().unwrap_or_default();
                sent.push(Err((name.unwrap_or_default(), detail)));
            }
        }
    }
    if results.len() < left.len() {
        again.extend_from_slice(&left[results.len()..]);
        let detail = "the server returned fewer results than the batch had items";
        transient = Some(json!({ "detail": detail }));
    }
    *left = again;
    transient
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_of_one_key_stay_in_one_lane_in_order() {
        let mut window = Window::new(4);
        for at in 0..100_u8 {
            window.push(&[at % 7], json!({ "key": at % 7, "value": at }), 1);
        }
        for key in 0..7 {
            let of_key = |lane: &Lane| -> Vec<u64> {
                let puts = lane.items.iter().filter(|put| put["key"] == key);
                puts.map(|put| put["value"].as_u64().unwrap()).collect()
            };
            let lanes = window.lanes.iter().map(of_key);
            let found: Vec<_> = lanes.filter(|values| !values.is_empty()).collect();
            let expected: Vec<_> = (0..100).filter(|at| at % 7 == key).collect();
            assert_eq!(found, [expected]);
        }
    }

    #[test]
    fn part_overtakes_only_the_items_of_other_keys() {
        let mut window = Window::new(1);
        for (item, part) in [("a", "b"), ("c", "a"), ("d", "c")] {
            let body = serde_json::from_value(json!({"type": "set", "elements": []})).unwrap();
            window.push(item.as_bytes(), Value::Null, 1);
            window.push_part(Part::new(part.into(), body));
        }
        let before = window.lanes[0].singles.iter().map(|&(before, _)| before);
        assert_eq!(Vec::from_iter(before), [0, 2, 2]);
    }

    #[test]
    fn resent_item_is_followed_by_the_later_writes_of_its_key() {
        let items = ["a", "b", "a", "c"].map(|key| json!({ "key": key }));
        let stored = json!({ "status": "stored" });
        let busy = json!({ "status": "failed", "retryable": true });
        let (mut left, mut sent) = (vec![0, 1, 2, 3], Vec::new());
        let results = [busy, stored.clone(), stored];
        let results = results.map(|result| serde_json::from_value(result).unwrap());
        assert!(settle(&items, &[0, 1, 2, 3], &mut left, &results, &mut sent).is_some());
        assert_eq!((left, sent), (vec![0, 2, 3], vec![Ok(1)]));
    }
}
