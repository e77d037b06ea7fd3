//! Decodes the fields that several requests share: consistency, durability, TTLs and checks.
//!
//! Decoding is strict. An unknown enum value is an error, and so is a field that the mode of the
//! namespace does not support. Ignoring either could weaken a guarantee that the client asked for.

use std::borrow::Cow;

use ringwood_api::error::{Code, Reason};
use ringwood_node::{Durability, Ttl};
use ringwood_proto::v1 as pb;
use ringwood_protocol::quorum::Level;
use ringwood_service::data::{RequestedConsistency, StrongWrite, WriteOptions};
use ringwood_service::operations::{ChangeOptions, GetOptions, StrongOnly};
use ringwood_service::{Result, ServiceError};
use ringwood_strong::model::{Check, Comparison, LeaseId, ReadMode, Revision, limits};

/// The number of entries in a page if the request has no `page_size`.
const DEFAULT_PAGE_SIZE: usize = 1000;

pub(super) fn invalid(detail: impl Into<Cow<'static, str>>) -> ServiceError {
    ServiceError::new(Code::ParameterInvalid, detail)
}

/// Decodes the enum in `field`.
pub(super) fn known<E: TryFrom<i32>>(field: &str, number: i32) -> Result<E> {
    let unknown = |_| invalid(format!("`{field}` has the unknown enum value {number}"));
    E::try_from(number).map_err(unknown)
}

/// Converts a string whose empty value means that it is absent.
pub(super) fn non_empty<T: AsRef<str>>(text: T) -> Option<T> {
    (!text.as_ref().is_empty()).then_some(text)
}

/// Decodes the field `name`, which only a strong namespace has, if it `is_set`.
pub(super) fn strong_only<T>(
    name: &'static str,
    is_set: bool,
    decode: impl FnOnce() -> Result<T>,
) -> StrongOnly<T> {
    StrongOnly::new(is_set.then_some(name), needs_strong, decode)
}

fn needs_strong(name: &str) -> ServiceError {
    let detail = format!("`{name}` needs a strong namespace, and this one is eventual");
    ServiceError::new(Code::OtherKind, detail).with_reason(Reason::NeedsStrong)
}

/// Decodes a `page_size`. The default does not exceed `max`, and the node rejects a size that does.
pub(super) fn page_size(given: u32, max: usize) -> usize {
    match given {
        0 => DEFAULT_PAGE_SIZE.min(max),
        given => given as usize,
    }
}

/// Decodes the options of a get or a scan.
pub(super) fn read(given: Option<pb::ReadOptions>) -> Result<GetOptions> {
    let given = given.unwrap_or_default();
    Ok(GetOptions {
        consistency: RequestedConsistency {
            read: level(given.level, given.replicas)?,
            ..RequestedConsistency::default()
        },
        mode: StrongOnly::new(mode_field(given), needs_strong, || read_mode(given)),
    })
}

/// Returns the first field that selects a read mode.
fn mode_field(given: pb::ReadOptions) -> Option<&'static str> {
    let mode = (given.mode != 0).then_some("mode");
    mode.or(given.max_stale_ms.and(Some("max_stale_ms")))
        .or(given.min_revision.and(Some("min_revision")))
}

fn read_mode(given: pb::ReadOptions) -> Result<ReadMode> {
    match known("mode", given.mode)? {
        pb::ReadMode::Unspecified | pb::ReadMode::Stale => Ok(ReadMode::Stale {
            max_stale_ms: given.max_stale_ms.map(u64::from),
            min_revision: given.min_revision.map(Revision::new).unwrap_or_default(),
        }),
        _ if given.max_stale_ms.is_some() || given.min_revision.is_some() => Err(invalid(
            "`mode` selects a linearizable read, which is never stale; omit max_stale_ms and \
             min_revision",
        )),
        pb::ReadMode::Leader => Ok(ReadMode::Leader),
        pb::ReadMode::Follower => Ok(ReadMode::Follower),
    }
}

/// Decodes the options of a read of a set. Only eventual namespaces have sets.
pub(super) fn eventual_read(given: Option<pb::ReadOptions>) -> Result<RequestedConsistency> {
    match given.and_then(mode_field) {
        Some(name) => Err(needs_strong(name)),
        None => Ok(read(given)?.consistency),
    }
}

/// Decodes the options of a change to a set.
pub(super) fn eventual_write(given: Option<pb::WriteOptions>) -> Result<WriteOptions> {
    let write = idempotent_write(given)?;
    match write.idempotency_key {
        Some(_) => Err(needs_strong("idempotency_key")),
        None => Ok(write.options),
    }
}

/// Combines the options of a write of keys with its `checks`.
pub(super) fn change(write: &StrongWrite, checks: Vec<pb::Check>) -> ChangeOptions<'_> {
    let key = write.idempotency_key.as_deref().unwrap_or_default();
    ChangeOptions {
        write: write.options,
        idempotency_key: strong_only("idempotency_key", !key.is_empty(), || Ok(key)),
        checks: strong_only("checks", !checks.is_empty(), || {
            checks.into_iter().map(check).collect()
        }),
        ..ChangeOptions::default()
    }
}

/// Decodes the options that all writes have.
pub(super) fn idempotent_write(given: Option<pb::WriteOptions>) -> Result<StrongWrite> {
    let given = given.unwrap_or_default();
    let (key, limit) = (given.idempotency_key, limits::IDEMPOTENCY_KEY_LEN_MAX);
    if key.len() > limit {
        let detail = format!("`idempotency_key` may have at most {limit} bytes");
        return Err(invalid(detail));
    }
    let consistency = RequestedConsistency {
        read: level(given.level, given.read_replicas)?,
        write: level(given.level, given.replicas)?,
        sloppy: given.sloppy,
    };
    Ok(StrongWrite {
        options: WriteOptions {
            consistency,
            durability: durability(given.durability)?,
        },
        idempotency_key: (!key.is_empty()).then_some(key),
    })
}

fn level(level: i32, replicas: Option<u32>) -> Result<Option<Level>> {
    let level = match known("level", level)? {
        pb::ConsistencyLevel::Unspecified => None,
        pb::ConsistencyLevel::One => Some(Level::One),
        pb::ConsistencyLevel::Quorum => Some(Level::Quorum),
        pb::ConsistencyLevel::All => Some(Level::All),
        pb::ConsistencyLevel::EachQuorum => Some(Level::EachQuorum),
    };
    match replicas.map(u8::try_from) {
        None => Ok(level),
        Some(Ok(count @ 1..)) => Ok(Some(Level::Exactly(count))),
        Some(_) => Err(invalid("a number of replicas must be from 1 to 255")),
    }
}

pub(super) fn durability(given: i32) -> Result<Option<Durability>> {
    Ok(match known("durability", given)? {
        pb::Durability::Unspecified => None,
        pb::Durability::Synced => Some(Durability::Synced),
        pb::Durability::Buffered => Some(Durability::Buffered),
    })
}

/// Decodes a time to live. The node checks its range.
pub(super) fn ttl(given: Option<pb::Ttl>) -> Result<Ttl> {
    match given.map(|ttl| ttl.kind) {
        None => Ok(Ttl::Default),
        Some(Some(pb::ttl::Kind::Seconds(seconds))) => Ok(Ttl::Seconds(seconds)),
        Some(Some(pb::ttl::Kind::Never(true))) => Ok(Ttl::Never),
        Some(Some(pb::ttl::Kind::ExpiresAtMs(time))) => crate::expiry::until(time),
        Some(_) => {
            let detail = "`ttl` needs `seconds`, `expires_at_ms`, or `never` set to true; omit it for the default";
            Err(ServiceError::new(Code::TtlInvalid, detail))
        }
    }
}

pub(super) fn check(given: pb::Check) -> Result<Check> {
    use pb::check::Subject;
    let is = match known("comparison", given.comparison)? {
        pb::Comparison::Unspecified | pb::Comparison::Equal => Comparison::Equal,
        pb::Comparison::NotEqual => Comparison::NotEqual,
        pb::Comparison::Less => Comparison::Less,
        pb::Comparison::Greater => Comparison::Greater,
    };
    let subject = given.subject.ok_or_else(|| {
        invalid("a check needs one of exists, revision, create_revision, version_count, value and lease_id")
    })?;
    Ok(match subject {
        Subject::Revision(revision) => Check::Revision {
            is,
            revision: Revision::new(revision),
        },
        Subject::CreateRevision(revision) => Check::Created {
            is,
            revision: Revision::new(revision),
        },
        Subject::VersionCount(version) => Check::Version { is, version },
        Subject::Value(value) => Check::Value { is, value },
        _ if is != Comparison::Equal => {
            let detail =
                "`comparison` applies only to revision, create_revision, version_count and value";
            return Err(invalid(detail));
        }
        Subject::Exists(exists) => Check::Exists { exists },
        Subject::LeaseId(lease) => Check::Lease {
            lease: LeaseId::new(lease),
        },
    })
}
