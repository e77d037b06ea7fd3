//! `FLUSHDB` and `FLUSHALL`. Each flush passes the [`Guard`].
//! A script's `FLUSHDB` follows the [rule](ringwood_redis::script::Flush) in its binding.
//!
//! A namespace that keeps versions deletes each key, so that a revert can undo the flush. If it is large,
//! a flush outside a transaction or a script takes several steps.

use bytes::Bytes;
use ringwood_api::error::{Code, Outcome};
use ringwood_redis::command::args::Keyword;
use ringwood_redis::command::{Command, Id};
use ringwood_redis::resp::Reply;
use ringwood_redis::session;

use super::database::Database;
use super::{Redis, eventual};
use crate::context::RequestContext;
use crate::error::{Result, ServiceError};
use crate::guard::{Guard, Risk};

/// A namespace that keeps versions is flushed in steps if it has more keys, so that no write waits long.
const ATOMIC_KEYS_MAX: i64 = 10_000;

/// Returns whether the arguments of a flush are valid: none, `SYNC` or `ASYNC`.
pub(super) fn is_mode(args: &[Bytes]) -> bool {
    match args {
        [] => true,
        [mode] => matches!(&*Keyword::new(mode), b"sync" | b"async"),
        _ => false,
    }
}

/// Runs `FLUSHDB`.
pub(super) async fn one(database: &Database<'_>, context: &RequestContext<'_>) -> Result<Reply> {
    let deletion = begin(database, context, "FLUSHDB")?;
    deletion.finish(Box::pin(clear(database, context)).await)?;
    Ok(Reply::OK)
}

/// Clears the numbered databases, one after another. If one of them is protected, none is cleared.
pub(super) async fn all(redis: Redis<'_>, context: &RequestContext<'_>) -> Result<Reply> {
    let mut namespaces = redis.backend.node.namespace_admin().all();
    namespaces.retain(|namespace| {
        // Redis commands cannot reach replicated counters or sets.
        let conflicts = namespace.policy().conflicts;
        session::Database::number_of(namespace.name()).is_some()
            && !conflicts.counts()
            && !conflicts.has_sets()
    });
    for namespace in &namespaces {
        Guard::check(redis.backend, Risk::Namespace(namespace, "flushed"))?;
        namespace.check_writable()?;
    }
    for (cleared, namespace) in namespaces.into_iter().enumerate() {
        let context = RequestContext {
            deadline: context.deadline.after_wait(),
            ..*context
        };
        match Box::pin(one_of_all(&Database::of(redis, namespace), &context)).await {
            Ok(()) => {}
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

/// Adds advice to the error of a transaction that flushes `database`, if the kept versions may be too large.
pub(super) fn explain(database: &Database<'_>, error: ServiceError) -> ServiceError {
    let keeps_versions = database.namespace.policy().keep_versions_seconds.is_some();
    if !keeps_versions || error.code() != Code::TransactionTooLarge {
        return error;
    }
    let detail = format!(
        "{}. This namespace keeps the values that FLUSHDB deletes, so send it outside the transaction",
        error.detail()
    );
    ServiceError::new(error.code(), detail).with_outcome(error.outcome())
}

async fn one_of_all(database: &Database<'_>, context: &RequestContext<'_>) -> Result<()> {
    let deletion = begin(database, context, "FLUSHALL")?;
    deletion.finish(match database.namespace.policy().is_strong() {
        true => Box::pin(clear(database, context)).await,
        false => eventual::clear(database.redis.backend, context, &database.namespace).await,
    })
}

async fn clear(database: &Database<'_>, context: &RequestContext<'_>) -> Result<()> {
    let keeps_versions = database.namespace.policy().keep_versions_seconds.is_some();
    let is_large = keeps_versions && database.size(context).await > Some(ATOMIC_KEYS_MAX);
    if !is_large {
        match database.run_bare(context, "flushdb").await {
            Ok(reply) if reply[..] == *b"+OK\r\n" => return Ok(()),
            Ok(_) => return Err(ServiceError::unexpected_write_reply()),
            // The leader refuses a flush that is too large for one entry.
            Err(error) if error.code() == Code::TransactionTooLarge => {}
            Err(error) => return Err(error),
        }
    }
    database.strong()?.flush_in_steps(context).await
}

fn begin<'a>(
    database: &Database<'a>,
    context: &RequestContext<'_>,
    name: &str,
) -> Result<Guard<'a>> {
    database.namespace.check_writable()?;
    let risk = Risk::Namespace(&database.namespace, "flushed");
    let operation = format!("{name} of namespace {}", database.namespace.name());
    Guard::begin(database.redis.backend, context, risk, operation)
}
