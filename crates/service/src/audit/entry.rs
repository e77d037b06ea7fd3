//! The fields of one operation, collected from its start to its outcome.
//!
//! An [`Entry`] copies each field when it is added, so an operation may consume its arguments. It
//! has no method that takes a value, and it records the code of an error without the message, which
//! may quote a value.

use std::net::IpAddr;
use std::sync::Arc;

use ringwood_api::error::Outcome;

use super::config::Class;
use super::json;
use super::queue::Queue;
use crate::error::ServiceError;

/// The size, in bytes, of the encoded keys and range bounds of one line. Further keys are counted.
/// The largest valid key fits, even if each of its bytes needs an escape.
pub(super) const KEYS_LEN_MAX: usize = 512 << 10;
/// Enough memory for the fields of an operation on one short key, in bytes.
const TYPICAL_LEN: usize = 256;

/// The caller and the kind of an operation.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// The name of the client's identity. `None` if the client was not identified.
    pub principal: Option<&'a str>,
    /// The name of the connection's client certificate, if it has one.
    pub certificate: Option<&'a str>,
    /// The address of the client. `None` if it is not known.
    pub address: Option<IpAddr>,
    /// The protocol of the request, such as `http`.
    pub protocol: &'static str,
    /// The name of the operation.
    pub operation: &'a str,
    /// The kind of the operation.
    pub class: Class,
    /// The namespace, if the operation has one.
    pub namespace: Option<&'a str>,
    /// The id of the request.
    pub request_id: &'a str,
}

/// The line of an operation that is running.
///
/// An entry that is dropped without [`Entry::finish`], for example because the client disconnected,
/// is logged with the outcome `unknown`.
// The box keeps the futures of all requests small, also on a node without an audit log.
#[derive(Debug)]
pub struct Entry(Box<Draft>);

#[derive(Debug)]
struct Draft {
    queue: Arc<Queue>,
    /// Whether the line must be kept even if the queue is full.
    is_guaranteed: bool,
    is_discarded: bool,
    class: Class,
    /// The fields of the request, followed by the elements of the array `keys`.
    line: Vec<u8>,
    /// The elements of the array `keys64`.
    binary_keys: Vec<u8>,
    /// The elements of the array `ranges`.
    ranges: Vec<u8>,
    /// The fields that follow the outcome.
    details: Vec<u8>,
    /// The number of bytes that further keys may take.
    key_budget: usize,
    keys_omitted: usize,
    outcome: &'static str,
}

impl Entry {
    pub(super) fn new(queue: Arc<Queue>, request: &Request<'_>, is_guaranteed: bool) -> Self {
        let mut line = Vec::with_capacity(TYPICAL_LEN);
        json::name_field(&mut line, "principal", request.principal);
        if request.certificate.is_some() {
            json::name_field(&mut line, "certificate", request.certificate);
        }
        match request.address.map(|address| address.to_canonical()) {
            Some(address) => json::plain_field(&mut line, "address", format_args!("\"{address}\"")),
            None => json::name_field(&mut line, "address", None),
        }
        json::name_field(&mut line, "protocol", Some(request.protocol));
        json::name_field(&mut line, "request_id", Some(request.request_id));
        json::name_field(&mut line, "operation", Some(request.operation));
        json::name_field(&mut line, "namespace", request.namespace);
        json::field(&mut line, "keys");
        line.push(b'[');
        Self(Box::new(Draft {
            queue,
            is_guaranteed,
            is_discarded: false,
            class: request.class,
            line,
            binary_keys: Vec::new(),
            ranges: Vec::new(),
            details: Vec::new(),
            key_budget: KEYS_LEN_MAX,
            keys_omitted: 0,
            outcome: "unknown",
        }))
    }

    /// Adds a key that the operation names.
    pub fn key(&mut self, key: &[u8]) {
        let draft = &mut *self.0;
        let text = std::str::from_utf8(key);
        let list = match text {
            Ok(_) => &mut draft.line,
            Err(_) => &mut draft.binary_keys,
        };
        let fits = append_within(list, key.len(), &mut draft.key_budget, |list| match text {
            Ok(text) => json::string(list, text),
            Err(_) => json::binary(list, key),
        });
        draft.keys_omitted += usize::from(!fits);
    }

    /// Adds a range of keys that the operation covers. `None` is an open bound.
    pub fn range(&mut self, start: Option<&[u8]>, end: Option<&[u8]>) {
        self.add_range(&[("start", start), ("end", end)]);
    }

    /// Adds a prefix whose keys the operation covers.
    pub fn prefix(&mut self, prefix: &[u8]) {
        self.add_range(&[("prefix", Some(prefix))]);
    }

    /// Adds the name of an object that is not a key, such as a token or a node. Call it once.
    pub fn target(&mut self, name: &str) {
        json::name_field(&mut self.0.details, "target", Some(name));
    }

    /// Adds a further object of an administrative operation. Call it once for each `field`.
    pub fn detail(&mut self, field: &'static str, text: &str) {
        json::name_field(&mut self.0.details, field, Some(text));
    }

    /// Adds the name of a Redis command. Call it once.
    pub fn command(&mut self, name: &str) {
        json::name_field(&mut self.0.details, "command", Some(name));
    }

    /// Records that `count` items of a batch failed. Call it once.
    pub fn failed_items(&mut self, count: usize) {
        if count > 0 {
            json::plain_field(&mut self.0.details, "failed_items", count);
            self.0.outcome = "partial";
        }
    }

    /// Logs the entry. `error` is the reason why the operation failed, if it did.
    pub fn finish(mut self, error: Option<&ServiceError>) {
        let draft = &mut *self.0;
        let Some(error) = error else {
            if draft.outcome != "partial" {
                draft.outcome = "ok";
            }
            return;
        };
        let is_change = matches!(draft.class, Class::Write | Class::Admin);
        draft.outcome = match error.outcome() {
            Outcome::Applied if is_change => "applied",
            Outcome::Unknown if is_change => "unknown",
            _ if matches!(error.code().status(), 401 | 403) => "denied",
            _ => "failed",
        };
        json::name_field(&mut draft.details, "code", Some(error.code().as_str()));
    }

    /// Logs a failure that changed nothing and has no error code, such as Redis's `WRONGTYPE`.
    pub fn reject(mut self) {
        self.0.outcome = "failed";
    }

    /// Logs nothing. This is for an operation that did not run, and will get another entry.
    pub fn discard(mut self) {
        self.0.is_discarded = true;
    }

    fn add_range(&mut self, bounds: &[(&str, Option<&[u8]>)]) {
        let draft = &mut *self.0;
        let bounds = (bounds.iter()).filter_map(|&(name, key)| Some((name, key?)));
        let len = bounds.clone().map(|(_, key)| key.len()).sum();
        let fits = append_within(&mut draft.ranges, len, &mut draft.key_budget, |list| {
            json::object(list, |object| {
                bounds.for_each(|(name, key)| json::key_field(object, name, key));
            });
        });
        draft.keys_omitted += usize::from(!fits);
    }
}

/// Appends an element to an array if it fits in `budget`, and returns whether it did. `len` is the
/// size of the element's keys before they are encoded.
fn append_within(
    out: &mut Vec<u8>,
    len: usize,
    budget: &mut usize,
    encode: impl FnOnce(&mut Vec<u8>),
) -> bool {
    // No encoding is shorter than its key, so this check spares the work for a huge key.
    if len > *budget {
        return false;
    }
    let before = out.len();
    if !matches!(out.last(), None | Some(b'[')) {
        out.push(b',');
    }
    encode(out);
    let Some(left) = budget.checked_sub(out.len() - before) else {
        out.truncate(before);
        return false;
    };
    *budget = left;
    true
}

impl Drop for Draft {
    fn drop(&mut self) {
        if self.is_discarded {
            return;
        }
        let line = &mut self.line;
        line.push(b']');
        for (name, elements) in [("keys64", &self.binary_keys), ("ranges", &self.ranges)] {
            if !elements.is_empty() {
                json::field(line, name);
                line.push(b'[');
                line.extend_from_slice(elements);
                line.push(b']');
            }
        }
        if self.keys_omitted > 0 {
            json::plain_field(line, "keys_omitted", self.keys_omitted);
        }
        json::name_field(line, "outcome", Some(self.outcome));
        line.extend_from_slice(&self.details);
        self.queue.push(line, self.is_guaranteed);
    }
}
