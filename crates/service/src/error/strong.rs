//! Maps the errors of strong namespaces to error codes.

use std::num::NonZeroU32;

use ringwood_api::error::{Code, Outcome};
use ringwood_api::human::exact_time;
use ringwood_strong::model::{Error, Limit};

use super::ServiceError;

impl From<Error> for ServiceError {
    fn from(error: Error) -> Self {
        let outcome = match error.is_outcome_unknown() {
            true => Outcome::Unknown,
            false => Outcome::NotApplied,
        };
        let mut converted = Self::new(code_of(&error), detail_of(&error));
        converted.needed_room = needed_room(&error);
        converted.with_outcome(outcome).with_streaming_hint()
    }
}

/// Returns the message of `error`, with times in a form that requests accept.
pub(super) fn detail_of(error: &Error) -> String {
    let (place, readable) = match error {
        Error::BeforeWindow { readable } => ("before the kept versions", readable),
        Error::FutureMoment { readable } => ("in the future", readable),
        _ => return error.to_string(),
    };
    format!(
        "the moment is {place}; the shard can be read from {} to {}, or at revisions {} to {}",
        exact_time(readable.oldest.time),
        exact_time(readable.newest.time),
        readable.oldest.revision,
        readable.newest.revision
    )
}

pub(super) const fn needed_room(error: &Error) -> Option<NonZeroU32> {
    match error {
        Error::OverLimit {
            limit: Limit::ReplyRoom { needed },
        } => NonZeroU32::new(*needed),
        _ => None,
    }
}

pub(super) fn code_of(error: &Error) -> Code {
    match error {
        Error::Invalid { .. } => Code::TransactionInvalid,
        Error::OverLimit { limit } => match limit {
            Limit::ReplyRoom { .. } => Code::Overloaded,
            Limit::KeyLen => Code::KeyTooLarge,
            Limit::ValueLen { .. } => Code::ValueTooLarge,
            Limit::LeaseKeys | Limit::Leases => Code::LeaseLimitReached,
            Limit::Operations
            | Limit::TransactionLen
            | Limit::EntryLen { .. }
            | Limit::StagedLen
            | Limit::ResultsLen
            | Limit::OutputLen
            | Limit::KeysVisited
            | Limit::ReadLen
            | Limit::RangeKeys => Code::TransactionTooLarge,
        },
        Error::FutureRevision { .. } => Code::FutureRevision,
        Error::NotAnInteger => Code::NotAnInteger,
        Error::WrongKind => Code::WrongType,
        Error::Overflow => Code::CounterOverflow,
        Error::LeaseNotFound { .. } => Code::LeaseNotFound,
        Error::LeaseExists { .. } => Code::LeaseExists,
        Error::LeaseOfOtherShard { .. } | Error::LeaseMoved { .. } => Code::LeaseOfOtherShard,
        Error::IdempotencyKeyReused => Code::IdempotencyKeyReused,
        Error::BadCursor { .. } => Code::CursorInvalid,
        Error::HistoryCompacted { .. } => Code::HistoryCompacted,
        Error::BeforeWindow { .. } => Code::PastCompacted,
        Error::VersionsNotKept => Code::VersionsNotKept,
        Error::FutureMoment { .. } => Code::FutureTime,
        Error::KeyNotFound => Code::KeyNotFound,
        Error::TermEnded => Code::WritesStopped,
        Error::PinLost => Code::SnapshotExpired,
        Error::QuotaExceeded => Code::QuotaExceeded,
        Error::DiskFull => Code::DiskFull,
        Error::NoLeader | Error::NotLeader | Error::Moved => Code::NoLeader,
        Error::Contended | Error::Conflict => Code::Contended,
        Error::Overloaded => Code::Overloaded,
        Error::TimedOut => Code::DeadlineExceeded,
        Error::OutcomeUnknown => Code::WriteUnconfirmed,
        Error::Storage { .. } if error.is_corruption() => Code::CorruptData,
        Error::Storage { .. } => Code::IoError,
    }
}
