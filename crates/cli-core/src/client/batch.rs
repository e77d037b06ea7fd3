//! Batch requests: measures encoded items against the server's limit, and sends an oversized put as
//! a raw request.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, UNIX_EPOCH};

use ringwood_api::error::Code;
use ringwood_api::json::{EntryReply, KeyText};
use ringwood_client::admin::Limits;
use ringwood_client::blocking::Wait;
use ringwood_client::request::Response;
use ringwood_client::unstable_admin::{BatchReport, ItemResult, Reply};
use ringwood_client::{CausalContext, ErrorKind};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Client, Result};

/// Size of the JSON that encloses the items.
const FRAME_LEN: usize = r#"{"items":[]}"#.len();

/// The fields that a put item may have.
const PUT_FIELDS: [&str; 9] = [
    "op",
    "key",
    "key64",
    "value",
    "encoding",
    "content_type",
    "ttl",
    "expires_at",
    "context",
];

/// The result of a batch of puts.
#[derive(Debug)]
pub enum PutReport {
    /// Every item was stored.
    AllStored,
    /// The result of each item.
    Each(BatchReport),
}

/// Returns the bytes available for items in one batch, as [`len_in_batch`] counts them.
pub fn batch_capacity(limits: &Limits) -> usize {
    limits.batch_len.saturating_sub(FRAME_LEN)
}

/// Returns the encoded size of an item, including the comma after it.
pub fn len_in_batch(item: &impl Serialize) -> usize {
    let mut len = ByteCounter(1);
    serde_json::to_writer(&mut len, item).expect("counting bytes cannot fail");
    len.0
}

/// A writer that only counts bytes.
struct ByteCounter(usize);

impl Write for ByteCounter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The batch size in bytes that the servers have last advised. The clones of a client share it.
#[derive(Clone, Debug)]
pub(super) struct Advice(Arc<AtomicUsize>);

impl Default for Advice {
    /// The first batch is small, because the cluster may be serving other clients.
    fn default() -> Self {
        Self(Arc::new(AtomicUsize::new(160 << 10)))
    }
}

impl Client {
    /// Sends a batch and returns the server's report.
    ///
    /// A single put can exceed the batch size limit while its value is within the value size limit.
    /// Such a put is sent through the raw API and reported in the batch format.
    ///
    /// # Errors
    /// If the request fails. After an unknown outcome, any subset of the items may have been applied.
    pub fn batch(&self, items: &[&Value]) -> Result<BatchReport> {
        if let [item] = items
            && len_in_batch(item) > batch_capacity(&self.limits()?)
            && let Some(report) = self.put_raw(item)
        {
            return report;
        }
        let response = self.calls().batch(items).undecoded().wait()?;
        self.read_report(&response, items.len())
    }

    /// Decodes the response to a batch of `count` items.
    fn read_report(&self, response: &Response, count: usize) -> Result<BatchReport> {
        let report = complete_report(response.json()?, count)
            .ok_or_else(|| response.unexpected("JSON that lacks a result for each item"))?;
        self.calls().report_failed_items(response, &report);
        Ok(report)
    }

    /// Returns how many of the items with these encoded sizes the next [`Self::put_batch`] can take without
    /// delaying other clients. The result is at least 1.
    pub fn advised_items(&self, lens: impl Iterator<Item = usize>) -> usize {
        const ITEM_LEN_MIN: usize = 1 << 10;
        let fitting = lens.scan(self.batch_advice.0.load(Relaxed), |left, len| {
            left.checked_sub(len.max(ITEM_LEN_MIN))
                .map(|rest| *left = rest)
        });
        fitting.count().max(1)
    }

    /// Sends a batch of puts. Each of the `items` is encoded as JSON and ends with a comma.
    ///
    /// # Errors
    /// If a request fails. Any subset of the items may then have been stored.
    pub fn put_batch(&self, items: &[&[u8]]) -> Result<PutReport> {
        let report = self.put_once(items);
        if items.len() < 2 || !is_too_large(&report) {
            return report;
        }
        // In a namespace that keeps versions, the replaced values count towards the size of a batch.
        let mut results: Vec<Reply<ItemResult>> = Vec::new();
        for half in items.chunks(items.len().div_ceil(2)) {
            match self.put_batch(half)? {
                PutReport::Each(report) => results.extend(report.results),
                PutReport::AllStored => results.extend(half.iter().map(|_| {
                    serde_json::from_value(json!({ "status": "stored" }))
                        .expect("the result has a status")
                })),
            }
        }
        let failed = results.iter().filter(|one| one.status == "failed").count();
        Ok(PutReport::Each(BatchReport {
            succeeded: results.len() - failed,
            failed,
            results,
        }))
    }

    fn put_once(&self, items: &[&[u8]]) -> Result<PutReport> {
        let len: usize = items.iter().map(|item| item.len()).sum();
        let mut body = Vec::with_capacity(len + FRAME_LEN);
        body.extend_from_slice(br#"{"items":["#);
        items.iter().for_each(|item| body.extend_from_slice(item));
        body.pop_if(|last| *last == b',');
        body.extend_from_slice(b"]}");
        let response = self.calls().encoded_batch(body).undecoded().wait()?;
        let advice = response
            .header("ringwood-batch-bytes")
            .and_then(|len| len.parse().ok());
        self.batch_advice
            .0
            .store(advice.unwrap_or(usize::MAX), Relaxed);
        if is_all_stored(response.body(), items.len()) {
            return Ok(PutReport::AllStored);
        }
        self.read_report(&response, items.len())
            .map(PutReport::Each)
    }

    /// Sends one item through the raw API. Returns `None` unless it is a well-formed put; the
    /// caller then sends it as a batch and the server reports the problem.
    pub fn put_raw(&self, put: &Value) -> Option<Result<BatchReport>> {
        let is_known = |field: &String| PUT_FIELDS.contains(&&**field);
        if put["op"] != "put" || !put.as_object()?.keys().all(is_known) {
            return None;
        }
        // The `ttl` of a put may be a string, unlike that of an entry.
        let mut fields = put.clone();
        let ttl = fields["ttl"].take();
        let item: EntryReply = serde_json::from_value(fields).ok()?;
        let (key, value) = (item.key_bytes()?, item.value_bytes()?);
        let mut put = self.data.put(&key, value);
        put = match (&ttl, item.expires_at) {
            (Value::Null, None) => put,
            (Value::Null, Some(at)) => put.expires_at(UNIX_EPOCH + Duration::from_millis(at)),
            (_, Some(_)) => return None,
            _ if ttl == "never" => put.no_ttl(),
            _ => put.ttl(Duration::from_secs(ttl.as_u64()?)),
        };
        if let Some(content_type) = &item.content_type {
            put = put.content_type(content_type);
        }
        put = put.context(item.context.map(CausalContext::new));
        let mut result = json!(KeyText::from(&key[..]));
        let (succeeded, failed) = match put.wait() {
            Ok(written) => {
                (result["status"], result["version"]) = ("stored".into(), written.version.into());
                (1, 0)
            }
            Err(error)
                if error.kind() == ErrorKind::Rejected && !rejects_whole_batch(error.status()) =>
            {
                result["status"] = "failed".into();
                result["code"] = error.code_name().into();
                result["detail"] = error.detail().into();
                result["retryable"] = error.is_transient().into();
                result["outcome"] = error.outcome().as_str().into();
                (0, 1)
            }
            Err(error) => return Some(Err(error)),
        };
        let result = serde_json::from_value(result).expect("the result has a status");
        Some(Ok(BatchReport {
            results: vec![result],
            succeeded,
            failed,
        }))
    }
}

/// Returns whether a shard has refused its part of a batch because of its size.
fn is_too_large(report: &Result<PutReport>) -> bool {
    let code = Code::TransactionTooLarge;
    match report {
        Ok(PutReport::AllStored) => false,
        Ok(PutReport::Each(report)) => report
            .results
            .iter()
            .any(|one| one.code.as_deref() == Some(code.as_str())),
        Err(error) => error.is(code),
    }
}

/// Returns whether `report` confirms `count` puts. It allocates no memory for their results.
fn is_all_stored(report: &[u8], count: usize) -> bool {
    #[derive(Deserialize)]
    struct Report {
        results: Vec<Item>,
        succeeded: usize,
        failed: usize,
    }
    #[derive(Deserialize)]
    struct Item {
        #[serde(rename = "status")]
        _status: Status,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "lowercase")]
    enum Status {
        Stored,
    }
    serde_json::from_slice::<Report>(report)
        .is_ok_and(|one| (one.results.len(), one.succeeded, one.failed) == (count, count, 0))
}

/// Decodes a report if it has one result for each of `count` items, and totals that agree.
fn complete_report(report: Value, count: usize) -> Option<BatchReport> {
    let report: BatchReport = serde_json::from_value(report).ok()?;
    let failed = report.results.iter().filter(|one| one.status == "failed");
    let failed = failed.count();
    (report.results.len() == count && report.failed == failed && report.succeeded == count - failed)
        .then_some(report)
}

/// Returns whether a status rejects a whole batch and not just one item: failed authentication or a
/// missing namespace.
const fn rejects_whole_batch(status: Option<u16>) -> bool {
    matches!(status, Some(401 | 403 | 404))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_must_account_for_every_item() {
        let covers = |report: &Value, count| complete_report(report.clone(), count).is_some();
        let results = json!([{ "status": "stored" }, { "status": "failed" }]);
        let report = json!({ "results": results, "succeeded": 1, "failed": 1 });
        assert!(covers(&report, 2));
        assert!(!covers(&report, 3));
        let miscounted = json!({ "results": results, "succeeded": 2, "failed": 0 });
        assert!(!covers(&miscounted, 2));
        assert!(!covers(&json!({ "ok": true }), 2));
    }

    #[test]
    fn lengths_in_a_batch_are_those_that_are_sent() {
        let items = [
            json!({ "op": "put", "key": "\u{1}\"ü", "value": "eA==" }),
            json!({ "op": "get", "key": "b" }),
        ];
        let sum: usize = items.iter().map(len_in_batch).sum();
        // The last item has no trailing comma.
        assert_eq!(
            sum - 1 + FRAME_LEN,
            json!({ "items": items }).to_string().len()
        );
    }

    #[test]
    fn short_path_accepts_only_a_report_of_complete_success() {
        let accepts = |status, (succeeded, failed), count| {
            let results = json!([{ "status": "stored", "key": "a" }, { "status": status }]);
            let report = json!({ "results": results, "succeeded": succeeded, "failed": failed });
            is_all_stored(report.to_string().as_bytes(), count)
        };
        assert!(accepts("stored", (2, 0), 2));
        assert!(!accepts("failed", (2, 0), 2));
        assert!(!accepts("stored", (1, 1), 2));
        assert!(!accepts("stored", (3, 0), 3));
    }
}
