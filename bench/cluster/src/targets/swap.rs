//! The compare-and-set load of one connection.
//!
//! The connection has its own key, so no request conflicts with another. Each put is conditional on
//! the revision that the previous put returned. The first put, and the first after a failure, is
//! unconditional.

use std::io::Write;

use anyhow::Result;

use super::connection::Outcome;
use super::requests::STRONG_NAMESPACE;
use crate::grpc;
use crate::protobuf::{bytes_in, field, number_field, number_in};

pub(super) struct Swap {
    key: String,
    /// Whether a transaction reads the key if its condition fails.
    reads_on_failure: bool,
    /// The revision that the last put returned, unless another put is in flight.
    revision: Option<u64>,
    /// The bytes of etcd's response that have arrived.
    response: Vec<u8>,
}

impl Swap {
    pub(super) fn new(connection: usize, reads_on_failure: bool) -> Self {
        Self {
            key: format!("swap-{connection:08}"),
            reads_on_failure,
            revision: None,
            response: Vec::new(),
        }
    }

    /// Appends the next request for Ringwood to `out`.
    pub(super) fn http(&mut self, value: &[u8], out: &mut Vec<u8>) -> Result<()> {
        let (key, len) = (&self.key, value.len());
        write!(out, "PUT /v1/namespaces/{STRONG_NAMESPACE}/raw/{key}")?;
        out.extend_from_slice(b" HTTP/1.1\r\nHost: localhost\r\n");
        if let Some(revision) = self.revision.take() {
            write!(out, "If-Match: \"{revision}\"\r\n")?;
        }
        write!(out, "Content-Length: {len}\r\n\r\n")?;
        out.extend_from_slice(value);
        Ok(())
    }

    /// Takes the new revision from a successful response of Ringwood.
    pub(super) fn on_http_response(&mut self, response: &[u8]) -> Outcome {
        let mut lines = response.split(|&byte| byte == b'\n');
        let tag = lines.find_map(|line| line.strip_prefix(b"etag: \""));
        let digits = tag.and_then(|tag| tag.trim_ascii_end().strip_suffix(b"\""));
        let revision = digits.and_then(|digits| str::from_utf8(digits).ok()?.parse().ok());
        self.revision = Some(revision.ok_or("the response has no revision")?);
        Ok(())
    }

    /// Appends the next `TxnRequest` for etcd to `out`, on the HTTP/2 stream `call`.
    pub(super) fn grpc(&mut self, call: u32, value: &[u8], out: &mut Vec<u8>) -> Result<()> {
        const TARGET_MOD_REVISION: u64 = 2;
        let key = self.key.as_bytes();
        let mut message = Vec::new();
        if let Some(revision) = self.revision.take() {
            let target = number_field(2, TARGET_MOD_REVISION);
            let compare = [target, field(3, key), number_field(6, revision)];
            message.extend(field(1, &compare.concat()));
        }
        let put = [field(1, key), field(2, value)].concat();
        message.extend(field(2, &field(2, &put)));
        if self.reads_on_failure {
            message.extend(field(3, &field(1, &field(1, key))));
        }
        out.extend(grpc::request(call, "/etcdserverpb.KV/Txn", &message)?);
        Ok(())
    }

    pub(super) fn on_grpc_data(&mut self, payload: &[u8]) {
        self.response.extend_from_slice(payload);
    }

    /// Takes the new revision from etcd's complete response.
    pub(super) fn on_grpc_end(&mut self) -> Outcome {
        self.revision = revision_if_succeeded(&self.response);
        self.response.clear();
        let outcome = self.revision.map(drop);
        outcome.ok_or_else(|| "the transaction did not succeed".into())
    }
}

/// Parses a `TxnResponse`. Field 1 is the header, whose field 3 is the revision. Field 2 is
/// `succeeded`.
fn revision_if_succeeded(response: &[u8]) -> Option<u64> {
    let message = response.get(grpc::PREFIX_LEN..)?;
    let header = bytes_in(message, 1).next()?;
    (number_in(message, 2) == 1).then(|| number_in(header, 3))
}
