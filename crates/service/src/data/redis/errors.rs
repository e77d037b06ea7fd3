//! The Redis form of a [`ServiceError`].
//!
//! Client libraries act on the first word of an error, and some repeat a command after `TRYAGAIN`.
//! That prefix is therefore reserved for commands that had no effect. No library knows the prefix
//! `UNCONFIRMED`, so none repeats a write that may have been applied.
//!
//! Libraries for a single server treat `TRYAGAIN` as fatal, but wait out `LOADING`. An outage therefore
//! has that prefix, unless `resp.shed_clients` is off.

use ringwood_api::error::{Code, Outcome};
use ringwood_redis::resp::ErrorReply;
use ringwood_redis::session::NOT_AUTHENTICATED;

use crate::error::ServiceError;

/// Returns the reply for commands that failed with `error`. `writes` states whether one of them
/// may change data.
pub(super) fn to_reply(error: &ServiceError, writes: bool) -> ErrorReply {
    let code = error.code();
    let detail = match code {
        Code::Unauthorized => return NOT_AUTHENTICATED,
        Code::Forbidden => return ErrorReply::new(format!("NOPERM {error}")),
        // The usual text recommends an idempotency key, which a Redis client cannot send.
        Code::WriteUnconfirmed => {
            "the shard did not confirm the write; read the keys before a retry"
        }
        _ => error.detail(),
    };
    let (prefix, outcome) = match error.outcome() {
        Outcome::Applied if writes => ("UNCONFIRMED", "applied"),
        Outcome::Unknown if writes => ("UNCONFIRMED", "outcome unknown"),
        _ if is_out_of_space(code) => ("OOM", "not applied"),
        _ if code == Code::NamespaceIsStandby => ("READONLY", "not applied"),
        _ if code == Code::NamespaceLoading => ("LOADING", "not applied"),
        _ if code.retryable() => ("TRYAGAIN", "not applied"),
        _ => ("ERR", "not applied"),
    };
    ErrorReply::new(format!("{prefix} {detail} ({}, {outcome})", code.as_str()))
}

/// Like [`to_reply`], but an outage or a switch has the prefix `LOADING`.
pub(super) fn to_shedding_reply(error: &ServiceError, writes: bool) -> ErrorReply {
    use Code::{ClusterUndecided, DeadlineExceeded, InsufficientReplicas, NoLeader, Unavailable};
    let reply = to_reply(error, writes);
    match (error.code(), reply.text().strip_prefix("TRYAGAIN")) {
        (
            ClusterUndecided
            | DeadlineExceeded
            | InsufficientReplicas
            | NoLeader
            | Unavailable
            | Code::WritesStopped,
            Some(rest),
        ) => ErrorReply::new(format!("LOADING{rest}")),
        _ => reply,
    }
}

/// Returns whether a batch had no effect, and may have failed because of only some of its commands.
pub(super) fn may_concern_one_command(error: &ServiceError) -> bool {
    error.outcome() == Outcome::NotApplied && !is_temporary(error)
}

/// Returns whether a request had no effect, and may succeed soon without an operator.
pub(super) fn is_temporary(error: &ServiceError) -> bool {
    let code = error.code();
    error.outcome() == Outcome::NotApplied && code.retryable() && !is_out_of_space(code)
}

fn is_out_of_space(code: Code) -> bool {
    matches!(code, Code::DiskFull | Code::QuotaExceeded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_command_without_effect_may_be_tried_again() {
        use Outcome::{NotApplied, Unknown};
        for (code, outcome, writes, expected) in [
            (Code::NoLeader, NotApplied, true, "TRYAGAIN"),
            (Code::DeadlineExceeded, Unknown, false, "TRYAGAIN"),
            (Code::DeadlineExceeded, Unknown, true, "UNCONFIRMED"),
            (Code::WriteUnconfirmed, Unknown, true, "UNCONFIRMED"),
            (Code::DiskFull, NotApplied, true, "OOM"),
            (Code::KeyEmpty, NotApplied, true, "ERR"),
        ] {
            let error = ServiceError::new(code, "why").with_outcome(outcome);
            let reply = to_reply(&error, writes);
            assert_eq!(reply.text().split(' ').next(), Some(expected), "{reply}");
        }
    }
}
