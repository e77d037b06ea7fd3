//! `SLOWLOG`, which shows the Redis commands in this node's slow log.

use std::net::SocketAddr;

use ringwood_node::Node;
use ringwood_redis::command::{Command, Id, args};
use ringwood_redis::resp::Reply;

use crate::auth::Principal;
use crate::backend::Backend;
use crate::context::Protocol;
use crate::trace::{Entry, SlowLogRequest};

/// The number of entries that `SLOWLOG GET` returns without a count, as in Redis.
const DEFAULT_COUNT: i64 = 10;
const HELP: [&str; 4] = [
    "SLOWLOG GET [count]",
    "SLOWLOG LEN",
    "SLOWLOG RESET",
    "SLOWLOG HELP",
];

/// Runs a subcommand that the gate has allowed.
pub(super) fn run(backend: &Backend, principal: &Principal, command: &Command) -> Reply {
    let log = &backend.replication.tracer.log;
    let visible = |limit| SlowLogRequest::new(principal, None, limit);
    let count = match (command.spec().id, command.args()) {
        (Id::SlowLogGet, [_, _]) => Ok(DEFAULT_COUNT),
        (Id::SlowLogGet, [_, _, count]) => args::integer(count),
        (Id::SlowLogGet, _) => return args::SYNTAX.into(),
        (Id::SlowLogLen, _) => return Reply::count(log.count(visible(0), is_command)),
        (Id::SlowLogReset, _) => {
            log.remove(is_command);
            return Reply::OK;
        }
        _ => return HELP.into_iter().map(Reply::Status).collect(),
    };
    let Ok(count @ -1..) = count else {
        return Reply::error("ERR count should be greater than or equal to -1");
    };
    let entries = log.newest(visible(count.try_into().unwrap_or(usize::MAX)), is_command);
    entries
        .iter()
        .map(|entry| to_reply(entry, &backend.node))
        .collect()
}

pub(super) fn is_command(entry: &Entry) -> bool {
    entry.protocol == Protocol::Redis.name()
}

/// Returns the six fields of Redis. The cause replaces the arguments, and the request id replaces
/// the client's name. The log has no ports, so the client's address has the port 0.
fn to_reply(entry: &Entry, node: &Node) -> Reply {
    let request = entry.describe(node);
    let words = [
        request.operation.to_uppercase(),
        format!("(cause: {})", request.cause),
    ];
    let address = request.client.and_then(|text| text.parse().ok());
    let address = address.map(|address| SocketAddr::new(address, 0).to_string());
    Reply::Array(vec![
        Reply::count(entry.serial),
        Reply::count(request.started_at / 1000),
        Reply::count(request.duration_us),
        words.into_iter().map(Reply::bulk).collect(),
        Reply::bulk(address.unwrap_or_default()),
        Reply::bulk(request.request_id),
    ])
}
