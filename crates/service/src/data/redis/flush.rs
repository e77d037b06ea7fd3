//! `FLUSHDB` and `FLUSHALL`. Each flush passes the [`Guard`].
//! A script's `FLUSHDB` follows the [rule](ringwood_redis::script::Flush) in its binding.

use bytes::Bytes;
use ringwood_api::error::{Code, Outcome};
use ringwood_node::Creator;
use ringwood_redis::command::args::Keyword;
use ringwood_redis::command::{Command, Id};
use ringwood_redis::resp::Reply;

use super::Redis;
use super::database::Database;
use crate::context::RequestContext;
use crate::error::{Result, ServiceError};
use crate::guard::{Guard, Risk};

/// Returns whether the arguments of a flush are valid: none, `SYNC` or `ASYNC`.
pub(super) fn is_mode(args: &[Bytes]) -> bool {
    match args {
        [] => true,
        [mode] => matches!(&*Keyword::new(mode), b"sync" | b"async"),
        _ => false,
    }
}

/// Clears one database for the command `name`.
pub(super) async fn one(
    database: &Database<'_>,
    context: &RequestContext<'_>,
    name: &str,
) -> Result<Reply> {
    let deletion = begin(database, context, name)?;
    match &deletion.finish(database.run_bare(context, "flushdb").await)?[..] {
        b"+OK\r\n" => Ok(Reply::OK),
        _ => Err(ServiceError::unexpected_write_reply()),
    }
}

/// Clears the namespaces that a Redis listener has created, one after another. If one of them is
/// protected, none is cleared.
pub(super) async fn all(redis: Redis<'_>, context: &RequestContext<'_>) -> Result<Reply> {
    let mut namespaces = redis.backend.node.namespace_admin().all();
    namespaces.retain(|namespace| namespace.policy().created_by == Some(Creator::Redis));
    namespaces.iter().try_for_each(|namespace| {
        Guard::check(redis.backend, Risk::Namespace(namespace, "flushed"))
    })?;
    for (cleared, namespace) in namespaces.into_iter().enumerate() {
        let context = RequestContext {
            deadline: context.deadline.restarted(),
            ..*context
        };
        match one(&Database::of(redis, namespace), &context, "FLUSHALL").await {
            Ok(_) => {}
            Err(error) if error.code() == Code::NamespaceNotFound => {}
            Err(error) if cleared > 0 => return Err(error.with_outcome(Outcome::Unknown)),
            Err(error) => return Err(error),
        }
    }
    Ok(Reply::OK)
}

/// Starts the report of a transaction if it flushes its database.
pub(super) fn begin_transaction<'a>(
    database: &Database<'a>,
    context: &RequestContext<'_>,
    commands: &[Command],
) -> Result<Option<Guard<'a>>> {
    let is_flush =
        |command: &Command| command.spec().id == Id::FlushDb && is_mode(&command.args()[1..]);
    let flushes = commands.iter().any(is_flush);
    flushes
        .then(|| begin(database, context, "FLUSHDB"))
        .transpose()
}

fn begin<'a>(
    database: &Database<'a>,
    context: &RequestContext<'_>,
    name: &str,
) -> Result<Guard<'a>> {
    let risk = Risk::Namespace(&database.namespace, "flushed");
    let operation = format!("{name} of namespace {}", database.namespace.name());
    Guard::begin(database.redis.backend, context, risk, operation)
}
