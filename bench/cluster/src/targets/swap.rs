//! The compare-and-set load of one connection.
//!
//! The connection has its own key, so no request conflicts with another. Each put is conditional on
//! the revision that the previous put returned. The first put, and the first after a failure, is
//! unconditional.

use std::io::Write;

use anyhow::Result;

use super::connection::Outcome;
use super::requests::STRONG_NAMESPACE;
use crate::client::field;
use crate::grpc;

/// The bytes that precede a gRPC message: a compression flag and the length.
const GRPC_PREFIX_LEN: usize = 5;

pub(super) struct Swap {
    key: String,
    /// The revision that the last put returned, unless another put is in flight.
    revision: Option<u64>,
    /// The bytes of etcd's response that have arrived.
    response: Vec<u8>,
}

impl Swap {
    pub(super) fn new(connection: usize) -> Self {
        Self {
            key: format!("swap-{connection:08}"),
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

/// Parses a `TxnResponse`. Field 1 is the header, whose fields are numbers and whose field 3 is the
/// revision. Field 2, `succeeded`, is omitted if it is false.
fn revision_if_succeeded(response: &[u8]) -> Option<u64> {
    let mut rest = response
        .get(GRPC_PREFIX_LEN..)?
        .strip_prefix(&[1 << 3 | 2])?;
    let header_len = take_varint(&mut rest)?;
    let (mut header, rest) = rest.split_at_checked(header_len as usize)?;
    if !rest.starts_with(&[2 << 3, 1]) {
        return None;
    }
    loop {
        let (tag, value) = (take_varint(&mut header)?, take_varint(&mut header)?);
        if tag == 3 << 3 {
            return Some(value);
        }
    }
}

/// Encodes an integer as a field of a protocol buffer.
fn number_field(number: u8, mut value: u64) -> Vec<u8> {
    let mut field = vec![number << 3];
    while value >= 0x80 {
        field.push(0x80 | (value & 0x7f) as u8);
        value >>= 7;
    }
    field.push(value as u8);
    field
}

fn take_varint(input: &mut &[u8]) -> Option<u64> {
    let len = input.iter().position(|&byte| byte < 0x80)? + 1;
    let bytes = input.split_off(..len)?.iter().rev();
    Some(bytes.fold(0, |value, &byte| value << 7 | u64::from(byte & 0x7f)))
}
