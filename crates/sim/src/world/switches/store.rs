//! Reads, writes and fences a namespace of either mode. A value is the number of its write.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ringwood_node::large::{LargeIo, ReclaimIo};
use ringwood_node::{
    Consistency, KeyReply, Namespace, NodeError, Put, ReplicaFence, Reply, Request, TermRequest,
    Ttl,
};
use ringwood_strong::client::{self, Response};
use ringwood_strong::model::{self, Expiry, Operation, ReadMode, Transaction};

use crate::world::key_name;
use crate::world::large::Port;

/// The rounds after which the fence of an eventual namespace counts as unconfirmed.
const FENCE_ROUNDS: usize = 12;
const ROUND_PAUSE: Duration = Duration::from_millis(20);

/// The state of a key: the number of its put, or `None` if it is deleted.
pub(super) type Value = Option<u64>;

pub(super) async fn read(
    port: &Port,
    namespace: &Arc<Namespace>,
    key: usize,
) -> Result<Value, NodeError> {
    let key = key_name(key as u64);
    if namespace.policy().is_strong() {
        let mode = ReadMode::Leader;
        let response = port.strong(namespace, client::Request::Get { key, mode });
        let Response::Record { record, .. } = response.await? else {
            unreachable!("a get returns a record");
        };
        return Ok(record.map(|record| decode(&record.value)));
    }
    let namespace = Arc::clone(namespace);
    Ok(
        match execute(port, Request::Get { namespace, key }).await? {
            Reply::Key(KeyReply::Entry(entry)) => Some(decode(entry.value())),
            _ => None,
        },
    )
}

pub(super) async fn write(
    port: &Port,
    namespace: &Arc<Namespace>,
    key: usize,
    value: Value,
) -> Result<(), NodeError> {
    let key = key_name(key as u64);
    let value = value.map(|number| Bytes::from(number.to_string()));
    if namespace.policy().is_strong() {
        let operation = match value {
            Some(value) => Operation::Put {
                put: model::Put {
                    key,
                    value,
                    content_type: None,
                    expiry: Expiry::Never,
                    lease: None,
                },
            },
            None => Operation::Delete { key },
        };
        let request = client::Request::Transact(Transaction::of(operation));
        return port.strong(namespace, request).await.map(drop);
    }
    let namespace = Arc::clone(namespace);
    let request = match value {
        Some(value) => Request::Put {
            namespace,
            put: Put {
                key,
                value,
                content_type: None,
                ttl: Ttl::Never,
                context: None,
            },
            durability: None,
        },
        None => Request::Delete {
            namespace,
            key,
            context: None,
            durability: None,
        },
    };
    execute(port, request).await.map(drop)
}

/// Fences the terms before that of the handle, and returns whether all nodes or shards have confirmed it.
pub(super) async fn fence(port: &Port, namespace: &Arc<Namespace>) -> bool {
    if namespace.policy().is_strong() {
        for request in port.node().fence_requests(namespace) {
            if port.strong(namespace, request).await.is_err() {
                return false;
            }
        }
        return true;
    }
    let mut fence = ReplicaFence::default();
    for _ in 0..FENCE_ROUNDS {
        let Some(view) = port.node().view() else {
            return false;
        };
        let mut reports = BTreeMap::new();
        for to in Vec::from_iter(ReplicaFence::nodes(&view)) {
            let request = TermRequest::new(namespace);
            let report = port.ask(to, move |node| node.confirm_term(&request).ok());
            reports.extend(report.await.flatten().map(|report| (to, report)));
        }
        fence.on_round(&view, &reports);
        if fence.is_complete(&view) {
            return true;
        }
        port.sleep(ROUND_PAUSE).await;
    }
    false
}

pub(super) fn decode(value: &[u8]) -> u64 {
    let text = String::from_utf8_lossy(value);
    text.parse().expect("a value is a number")
}

async fn execute(port: &Port, request: Request) -> Result<Reply, NodeError> {
    let node = port.node();
    let step = node.execute(node.now(), Consistency::default(), request);
    port.complete(step).await
}
