//! Sends a window of put items in parallel batches.
//!
//! The items are distributed over lanes by key hash, and each lane sends its batches one after
//! another. A part of a collection, or a large value, is a request of its own in that sequence. It
//! overtakes only the items of other keys, so the writes to one key stay in order.
//!
//! The caller may fill the next window while one is [in flight](InFlight), but must not send it yet.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};

use ringwood_api::json::KeyText;
use ringwood_cli_core::client::{
    Client, ClientError, ItemResult, PutReport, Reply, batch_capacity,
};
use ringwood_cli_core::retry::Retry;
use ringwood_cli_core::ui::output::printable;
use serde_json::{Value, json};

use super::collections::Part;
use super::large::Upload;
use super::put_item::{self, PutItem};
use super::summary::Summary;

/// Maximum size of one request. The server's limits apply if they are lower.
const BATCH_BYTES: usize = 2 << 20;
/// The items of one partition share a replicated write, so a batch should have several for each.
const BATCH_ITEMS: usize = 2000;

/// Consecutive items of an import, distributed over the sending threads.
pub(super) struct Window {
    lanes: Vec<Lane>,
}

/// The items that one thread sends, in order.
#[derive(Default)]
struct Lane {
    items: Vec<Item>,
    /// The JSON of all items.
    encoded: Vec<u8>,
    /// The writes outside batches, each with the number of items that are sent before it.
    singles: Vec<(usize, Single)>,
    /// The key hashes of the items that are sent after all `singles`.
    trailing: HashSet<u64>,
}

/// A put in a lane.
struct Item {
    key_hash: u64,
    value_len: usize,
    /// Its place in [`Lane::encoded`].
    encoded: Range<usize>,
}

/// The threads that send a window.
#[derive(Default)]
#[must_use = "the items are not acknowledged yet"]
pub(super) struct InFlight(Vec<JoinHandle<LaneResult>>);

/// The results of a lane's items, and the error that has ended the lane early.
type LaneResult = (Vec<Sent>, Result<(), ClientError>);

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
    pub(super) fn push(&mut self, key: &[u8], item: &PutItem<'_>, value_len: usize) {
        self.push_encoded(key, value_len, |out| item.write(out));
    }

    /// Adds a delete to the lane of its key.
    pub(super) fn push_delete(&mut self, key: &[u8]) {
        let mut item = json!(KeyText::from(key));
        item["op"] = "delete".into();
        self.push_encoded(key, 0, |out| out.extend(format!("{item},").bytes()));
    }

    fn push_encoded(&mut self, key: &[u8], value_len: usize, encode: impl FnOnce(&mut Vec<u8>)) {
        let (lane, key_hash) = self.lane(key);
        let start = lane.encoded.len();
        encode(&mut lane.encoded);
        lane.trailing.insert(key_hash);
        lane.items.push(Item {
            key_hash,
            value_len,
            encoded: start..lane.encoded.len(),
        });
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

    /// Starts to send all items. A window with a large value is sent before this returns, so that its
    /// temporary files are gone before the caller fills the next one.
    pub(super) fn send(mut self, client: &Client, retry: &Arc<Retry>) -> InFlight {
        let (uploading, uploads_ended) = mpsc::channel::<()>();
        let start = move |lane: Lane| {
            let (client, retry) = (client.clone(), Arc::clone(retry));
            let has_upload = lane
                .singles
                .iter()
                .any(|(_, one)| matches!(one, Single::Large(..)));
            let uploading = has_upload.then(|| uploading.clone());
            thread::spawn(move || {
                let _uploading = uploading;
                let mut sent = Vec::with_capacity(lane.items.len());
                let ended = lane.send(&client, &retry, &mut sent);
                if ended.is_err() {
                    retry.stop();
                }
                (sent, ended)
            })
        };
        self.lanes
            .retain(|lane| !lane.items.is_empty() || !lane.singles.is_empty());
        let in_flight = InFlight(self.lanes.into_iter().map(start).collect());
        // Nothing is ever sent, so this returns when the last sender is dropped.
        let _ = uploads_ended.recv();
        in_flight
    }
}

impl InFlight {
    /// Waits for all items, and counts each of them in `summary` as stored or skipped.
    ///
    /// # Errors
    /// If the server stays unavailable or rejects a whole batch.
    pub(super) fn wait(&mut self, summary: &mut Summary) -> Result<(), ClientError> {
        // Count the results of every lane: a failure in one does not undo the writes of the others.
        let mut first_error = Ok(());
        for lane in self.0.drain(..) {
            let (sent, ended) = lane
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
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
        let mut items = &self.items[range];
        if items.is_empty() {
            return Ok(());
        }
        let limits = retry.run(|| client.limits())?;
        let bytes_max = BATCH_BYTES.min(batch_capacity(&limits));
        // Batches of equal size avoid a round trip for a few remaining items.
        let batches = items
            .len()
            .div_ceil(limits.batch_items.clamp(1, BATCH_ITEMS));
        let count_max = items.len().div_ceil(batches);
        while !items.is_empty() {
            let mut bytes = 0;
            let fits = |item: &&Item| {
                bytes += item.encoded.len();
                bytes <= bytes_max && item.value_len <= limits.value_len
            };
            let fitting = items.iter().take(count_max).take_while(fits);
            let (batch, rest) =
                items.split_at(client.advised_items(fitting.map(|item| item.encoded.len())));
            self.send_batch(batch, client, retry, sent)?;
            items = rest;
        }
        Ok(())
    }

    /// Sends a batch, and resends its items until each has succeeded or failed permanently.
    fn send_batch(
        &self,
        items: &[Item],
        client: &Client,
        retry: &Retry,
        sent: &mut Vec<Sent>,
    ) -> Result<(), ClientError> {
        let mut left = Vec::from_iter(items);
        retry.run(|| match self.request(&left, client)? {
            PutReport::AllStored => {
                sent.extend(left.iter().map(|item| Ok(item.value_len)));
                Ok(())
            }
            PutReport::Each(report) => match settle(&mut left, &report.results, sent) {
                None => Ok(()),
                Some(result) => Err(ClientError::of_batch_item(&result)),
            },
        })
    }

    fn request(&self, items: &[&Item], client: &Client) -> Result<PutReport, ClientError> {
        let encoded = |item: &&Item| &self.encoded[item.encoded.clone()];
        // An item that a batch would reject for its size is always alone.
        if let [item] = items
            && let limits = client.limits()?
            && (item.value_len > limits.value_len || item.encoded.len() > batch_capacity(&limits))
            && let Some(report) = client.put_raw(&put_item::decode(encoded(item)))
        {
            return report.map(PutReport::Each);
        }
        client.put_batch(&Vec::from_iter(items.iter().map(encoded)))
    }
}

/// Records the final results in `sent`, and keeps in `left` the items to send again. Returns a transient
/// failure if any item is left, and prefers one whose write may still be applied.
fn settle(
    left: &mut Vec<&Item>,
    results: &[Reply<ItemResult>],
    sent: &mut Vec<Sent>,
) -> Option<Value> {
    let mut again: Vec<&Item> = Vec::new();
    let mut transient = None;
    for (&item, result) in left.iter().zip(results) {
        match (result.status.as_str(), result.retryable) {
            // An earlier write of this key will be sent again, so this write must follow it.
            ("stored" | "deleted", _)
                if again.iter().any(|other| other.key_hash == item.key_hash) =>
            {
                again.push(item);
            }
            ("stored" | "deleted", _) => sent.push(Ok(item.value_len)),
            (_, Some(true)) => {
                again.push(item);
                if transient.is_none() || result.outcome.as_deref() != Some("not_applied") {
                    transient = Some(result.json.clone());
                }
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
    use ringwood_api::json::EntryReply;

    use super::*;

    /// Adds an item whose TTL is `number`.
    fn push(window: &mut Window, key: &str, number: u8) {
        let (entry, expiry) = (
            &EntryReply::of_key(key.as_bytes()),
            Some(("ttl", number.into())),
        );
        window.push(key.as_bytes(), &PutItem { entry, expiry }, 1);
    }

    #[test]
    fn items_of_one_key_stay_in_one_lane_in_order() {
        let mut window = Window::new(4);
        for at in 0..100_u8 {
            push(&mut window, &(at % 7).to_string(), at);
        }
        for key in 0..7_u64 {
            let of_key = |lane: &Lane| -> Vec<u64> {
                let decode = |item: &Item| put_item::decode(&lane.encoded[item.encoded.clone()]);
                let name = key.to_string();
                let puts = lane
                    .items
                    .iter()
                    .map(decode)
                    .filter(|put| put["key"] == name);
                puts.map(|put| put["ttl"].as_u64().unwrap()).collect()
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
            push(&mut window, item, 0);
            window.push_part(Part::new(part.into(), body));
        }
        let before = window.lanes[0].singles.iter().map(|&(before, _)| before);
        assert_eq!(Vec::from_iter(before), [0, 2, 2]);
    }

    #[test]
    fn resent_item_is_followed_by_the_later_writes_of_its_key() {
        let items = [(7, 0), (8, 1), (7, 2), (9, 3)].map(|(key_hash, value_len)| Item {
            key_hash,
            value_len,
            encoded: 0..0,
        });
        let stored = json!({ "status": "stored" });
        let busy = json!({ "status": "failed", "retryable": true });
        let (mut left, mut sent) = (Vec::from_iter(&items), Vec::new());
        let results = [busy, stored.clone(), stored];
        let results = results.map(|result| serde_json::from_value(result).unwrap());
        assert!(settle(&mut left, &results, &mut sent).is_some());
        let left = Vec::from_iter(left.iter().map(|item| item.value_len));
        assert_eq!((left, sent), (vec![0, 2, 3], vec![Ok(1)]));
    }
}
