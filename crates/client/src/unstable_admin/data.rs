//! Typed calls on the data of a namespace, for tools that print the server's responses.

use std::marker::PhantomData;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ringwood_api::error::Code;
use ringwood_api::json::{
    CollectionBody, CollectionReply, CountBody, CounterReply, EntryReply, LeaseBody, LeaseReply,
    LockBody, LockReply, PageReply, PatchBody, PatchPosition, PatchReply, RevertBody, RevertReply,
    SetBody, SetReply, TxnBody, TxnReply, VersionList, WriteReply,
};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{Call, Reply};
use crate::namespace::Namespace;
use crate::request::{Method, RawRequest};
use crate::transport::Response;

/// The data calls of a namespace. They use the consistency options of the handle.
#[derive(Clone, Copy, Debug)]
pub struct Data<'a>(pub &'a Namespace);

calls! {
    Data:
    /// Reads a key with all its siblings.
    entry(key: impl AsRef<[u8]>) -> EntryReply = Get("kv").key(key);
    /// Reads a key with all its siblings, and requests UTF-8 values as text.
    entry_as_text(key: impl AsRef<[u8]>) -> EntryReply
        = Get("kv").key(key).query("encoding", "utf8");
    /// Reads one page of a range, from its start or from `cursor`.
    page(range: &Range, cursor: Option<&str>) -> PageReply = Get("kv")
        .query("limit", range.page.to_string())
        .query_if("start", range.start.as_ref())
        .query_if("end", range.end.as_ref())
        .query_if("prefix", range.prefix.as_ref())
        .query_if("reverse", range.reverse.then_some("true"))
        .query_if("keys_only", range.keys_only.then_some("true"))
        .query_if("encoding", range.text.then_some("utf8"))
        .query_if("snapshot", range.snapshot.then_some("true"))
        .query_if("at", range.at.as_ref())
        .query_if("cursor", cursor);
    /// Reads one page of the versions of a key.
    versions(key: &str, limit: usize, cursor: Option<&str>) -> VersionList
        = Get("versions").key(key).query("limit", limit.to_string()).query_if("cursor", cursor);
    /// Takes one step of a revert, which must be a dry run or have a plan.
    revert(body: &RevertBody) -> RevertReply = Post("revert").idempotent().json(body);
    /// Runs a batch. Each item serializes like a [`ringwood_api::json::Item`].
    batch(items: &[impl Serialize]) -> BatchReport = Post("batch").json(&json!({ "items": items }));
    /// Runs a batch whose `body` is already encoded as JSON.
    encoded_batch(body: Vec<u8>) -> BatchReport = Post("batch").replace_body(body);
    /// Runs a transaction.
    transact(body: &TxnBody) -> TxnReply = Post("txn").json(body);
    /// Grants a lease.
    grant(body: &LeaseBody) -> LeaseReply = Post("leases").json(body);
    /// Acquires a lock under an existing lease.
    lock(key: impl AsRef<[u8]>, body: &LockBody) -> LockReply
        = Post("locks").key(key).idempotent().json(body);

    /// Reads a counter.
    counter(key: &str) -> CounterReply = Get("counters").key(key);
    /// Adds to a counter.
    increment(key: &str, body: &CountBody, ttl: Option<&str>) -> CounterReply
        = Post("counters").key(key).query_if("ttl", ttl).json(body);
    /// Deletes a counter.
    delete_counter(key: &str) -> WriteReply = Delete("counters").key(key);
    /// Reads one page of a set, from its start or from `cursor`.
    set(key: &str, cursor: Option<&str>) -> SetReply
        = Get("sets").key(key).query_if("cursor", cursor);
    /// Adds and removes elements of a set.
    change_set(key: &str, body: &SetBody) -> SetReply = Post("sets").key(key).json(body);

    /// Reads up to `limit` elements of a collection, from the present state or from `snapshot`.
    elements(key: &[u8], offset: u64, limit: usize, snapshot: Option<&str>) -> CollectionReply
        = Get("collections/")
        .query("key64", URL_SAFE_NO_PAD.encode(key))
        .query("offset", offset.to_string())
        .query("limit", limit.to_string())
        .query_if("as_of", snapshot);
    /// Writes a collection, or a part of one. With `atomic`, only the last part changes the key.
    put_collection(key: &[u8], body: &CollectionBody, atomic: bool) -> WriteReply
        = Put("collections/")
        .query("key64", URL_SAFE_NO_PAD.encode(key))
        .query_if("atomic", atomic.then_some("true"))
        .json(body);
    /// Reads the state of a collection, without its rows.
    patch_state(key: &[u8]) -> PatchReply
        = Get("patches/").query("key64", URL_SAFE_NO_PAD.encode(key)).query("state_only", "true");
    /// Reads one page of the rows of a collection, from the present state or from `snapshot`.
    patch(key: &[u8], start: &PatchPosition, snapshot: Option<&str>) -> PatchReply
        = Get("patches/")
        .query("key64", URL_SAFE_NO_PAD.encode(key))
        .query_if("since", start.since.as_ref())
        .query_if("after", start.after.map(|row| row.to_string()))
        .query_if("as_of", snapshot);
    /// Applies a patch to a collection, or stores a piece of one.
    apply_patch(key: &[u8], body: &PatchBody) -> WriteReply
        = Post("patches/").query("key64", URL_SAFE_NO_PAD.encode(key)).json(body);
}

impl Data<'_> {
    /// Lets the routing react to the failed items of a batch, as it does to failed requests.
    pub fn report_failed_items(self, response: &Response, report: &BatchReport) {
        let router = &self.0.scope.executor.router;
        for code in report.results.iter().filter_map(|one| one.code.as_deref()) {
            router.report_rejection(&response.endpoint, Code::from_name(code));
        }
    }
}

/// The parameters of a scan.
#[derive(Clone, Debug, Default)]
pub struct Range {
    /// The lower bound, inclusive.
    pub start: Option<Vec<u8>>,
    /// The upper bound, exclusive.
    pub end: Option<Vec<u8>>,
    /// The prefix of all returned keys.
    pub prefix: Option<Vec<u8>>,
    /// Returns the keys in descending order.
    pub reverse: bool,
    /// Omits the values.
    pub keys_only: bool,
    /// Requests UTF-8 values as text instead of base64.
    pub text: bool,
    /// Reads all pages from one snapshot of a strong namespace.
    pub snapshot: bool,
    /// Reads all pages as they were at this time.
    pub at: Option<String>,
    /// Maximum number of items in a page.
    pub page: usize,
}

/// The response to a batch.
#[derive(Debug, Deserialize)]
pub struct BatchReport {
    /// One result for each item, in request order.
    pub results: Vec<Reply<ItemResult>>,
    /// The number of items that succeeded.
    pub succeeded: usize,
    /// The number of items that failed.
    pub failed: usize,
}

/// The result of one item of a batch or a transaction, from a server of any release.
#[derive(Debug, Deserialize)]
pub struct ItemResult {
    /// What happened, such as `found`, `stored`, `deleted` or `failed`.
    pub status: String,
    /// The key as text.
    pub key: Option<String>,
    /// The key in base64url.
    pub key64: Option<String>,
    /// The error code of a failed item.
    pub code: Option<String>,
    /// The cause of the error.
    pub detail: Option<String>,
    /// Whether a failed item may succeed later.
    pub retryable: Option<bool>,
    /// For a failed write: `not_applied`, `applied` or `unknown`.
    pub outcome: Option<String>,
    /// The value of a counter after an increment.
    pub total: Option<i64>,
    /// The number of keys that an operation of a transaction deleted.
    pub deleted: Option<u64>,
}

impl RawRequest {
    fn query_if(self, name: &str, value: Option<impl AsRef<[u8]>>) -> Self {
        match value {
            Some(value) => self.query(name, value),
            None => self,
        }
    }
}
