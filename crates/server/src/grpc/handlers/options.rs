//! Decodes the fields that several requests share: consistency, durability, TTLs and checks.
//!
//! Decoding is strict. An unknown enum value is an error, and so is a field that the mode of the
//! namespace does not support. Ignoring either could weaken a guarantee that the client asked for.

use std::borrow::Cow;

use ringwood_api::error::Code;
use ringwood_node::{Durability, Ttl};
use ringwood_proto::v1 as pb;
use ringwood_protocol::quorum::Level;
use ringwood_service::data::{ReadOptions, RequestedConsistency, StrongWrite, WriteOptions};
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

/// Fails if one of `fields` is set. Each has its name and whether it is set.
pub(super) fn reject_strong_only(fields: &[(&str, bool)]) -> Result<()> {
    let Some((name, _)) = fields.iter().find(|(_, is_set)| *is_set) else {
        return Ok(());
    };
    let detail = format!("`{name}` needs a strong namespace, and this one is eventual");
    Err(ServiceError::new(Code::OtherKind, detail))
}

/// Decodes a `page_size`. The default does not exceed `max`, and the node rejects a size that does.
pub(super) fn page_size(given: u32, max: usize) -> usize {
    match given {
        0 => DEFAULT_PAGE_SIZE.min(max),
        given => given as usize,
    }
}

pub(super) fn eventual_read(given: Option<pb::ReadOptions>) -> Result<RequestedConsistency> {
    let given = given.unwrap_or_default();
    reject_strong_only(&[
        ("mode", given.mode != 0),
        ("max_stale_ms", given.max_stale_ms.is_some()),
        ("min_revision", given.min_revision.is_some()),
    ])?;
    Ok(RequestedConsistency {
        read: level(given.level, given.replicas)?,
        ..RequestedConsistency::default()
    })
}

pub(super) fn strong_read(given: Option<pb::ReadOptions>) -> Result<ReadOptions> {
    let given = given.unwrap_or_default();
    let is_bounded = given.max_stale_ms.is_some() || given.min_revision.is_some();
    let stale = ReadMode::Stale {
        max_stale_ms: given.max_stale_ms.map(u64::from),
        min_revision: given.min_revision.map(Revision::new).unwrap_or_default(),
    };
    let mode = match known("mode", given.mode)? {
        pb::ReadMode::Unspecified => is_bounded.then_some(stale),
        pb::ReadMode::Stale => Some(stale),
        _ if is_bounded => {
            return Err(invalid(
                "`mode` selects a linearizable read, which is never stale; omit max_stale_ms and \
                 min_revision",
            ));
        }
        pb::ReadMode::Leader => Some(ReadMode::Leader),
        pb::ReadMode::Follower => Some(ReadMode::Follower),
    };
    let level = level(given.level, given.replicas)?;
    Ok(ReadOptions { mode, level })
}

/// Decodes the options of a write that has no idempotency key.
pub(super) fn eventual_write(given: Option<pb::WriteOptions>) -> Result<WriteOptions> {
    let write = idempotent_write(given)?;
    reject_strong_only(&[("idempotency_key", write.idempotency_key.is_some())])?;
    Ok(write.options)
}

/// Decodes the options of an increment, or of any write in a strong namespace.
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
        Some(_) => {
            let detail = "`ttl` needs `seconds`, or `never` set to true; omit it for the default";
            Err(ServiceError::new(Code::TtlInvalid, detail))
        }
    }
}

pub(super) fn checks(given: Vec<pb::Check>) -> Result<Vec<Check>> {
    given.into_iter().map(check).collect()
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
        invalid("a check needs one of exists, revision, create_revision, value and lease_id")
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
        Subject::Value(value) => Check::Value { is, value },
        _ if is != Comparison::Equal => {
            let detail = "`comparison` applies only to revision, create_revision and value";
            return Err(invalid(detail));
        }
        Subject::Exists(exists) => Check::Exists { exists },
        Subject::LeaseId(lease) => Check::Lease {
            lease: LeaseId::new(lease),
        },
    })
}
