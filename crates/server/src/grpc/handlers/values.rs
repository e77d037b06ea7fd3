//! Encodes the results that several responses share: values, reads and acknowledged writes.

use bytes::Bytes;
use ringwood_api::error::Code;
use ringwood_api::json::CollectionType;
use ringwood_node::{Entry, ReplicaAcks};
use ringwood_proto::v1 as pb;
use ringwood_service::data::{Committed, KeyState, LargeValue, Lookup, Written, collection_type};
use ringwood_service::{Result, ServiceError};
use ringwood_strong::model::{LeaseId, OpResult, Record};

/// Converts a count of nodes, partitions or items, none of which can exceed 32 bits.
pub(super) fn count(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

/// Describes a value of an eventual namespace.
pub(super) fn of_entry(entry: Entry) -> pb::Value {
    let large = LargeValue::of_entry(&entry);
    let value = pb::Value {
        content_type: entry.content_type().unwrap_or_default().to_owned(),
        version: entry.version().to_string(),
        expires_at_ms: entry.deadline(),
        data: Bytes::from_owner(entry.into_value()),
        ..pb::Value::default()
    };
    hide_manifest(value, large)
}

/// Describes a value of a strong namespace. A collection shows only its type, because its stored
/// value is internal.
pub(super) fn of_record(record: Record) -> pb::Value {
    let collection = match collection_type(&record) {
        None => pb::CollectionType::Unspecified,
        Some(CollectionType::Hash) => pb::CollectionType::Hash,
        Some(CollectionType::Set) => pb::CollectionType::Set,
        Some(CollectionType::List) => pb::CollectionType::List,
        Some(CollectionType::Zset) => pb::CollectionType::SortedSet,
    };
    let large = LargeValue::of_record(&record);
    let value = pb::Value {
        data: match record.collection {
            None => record.value,
            Some(_) => Bytes::new(),
        },
        content_type: record.content_type.unwrap_or_default(),
        version: record.revision.to_string(),
        expires_at_ms: record.expires_at,
        revision: record.revision.get(),
        create_revision: record.created.get(),
        lease_id: record.lease.map(LeaseId::get),
        collection: collection.into(),
        size: None,
    };
    hide_manifest(value, large)
}

/// Replaces the stored form of a `large` value with its size and its own media type.
fn hide_manifest(value: pb::Value, large: Option<LargeValue>) -> pb::Value {
    let Some(large) = large else {
        return value;
    };
    pb::Value {
        data: Bytes::new(),
        content_type: large.content_type().unwrap_or_default().to_owned(),
        collection: pb::CollectionType::LargeValue.into(),
        // A scan for keys does not read the manifest.
        size: Some(large.size()).filter(|&size| size > 0),
        ..value
    }
}

/// Fails if one of `values` is large. A client that has not asked for sizes could take it for an
/// empty value.
pub(super) fn reject_large(values: &[pb::Value]) -> Result<()> {
    let is_large = |value: &&pb::Value| value.collection() == pb::CollectionType::LargeValue;
    let Some(large) = values.iter().find(is_large) else {
        return Ok(());
    };
    let detail = format!(
        "a value of {} bytes is too large for this call; read it with GetStream, or set \
         `report_large` to get its size",
        large.size()
    );
    Err(ServiceError::new(Code::ValueTooLarge, detail))
}

/// Returns the causal context that covers `entry` and all its siblings.
pub(super) fn context(entry: Option<&Entry>) -> String {
    entry.map_or_else(String::new, |entry| entry.context().as_str().to_owned())
}

pub(super) fn replicas(acks: &ReplicaAcks) -> pb::ReplicaReport {
    let (responded, total) = acks.counts();
    pb::ReplicaReport {
        responded: count(responded),
        total: count(total),
        nodes: acks.names().unwrap_or_default().to_vec(),
        hints: count(acks.hints()),
    }
}

pub(super) fn eventual_get(lookup: Lookup) -> pb::GetResponse {
    let entries = match lookup {
        Lookup::Found(entry) => vec![entry],
        Lookup::Siblings(entries) => entries,
        Lookup::Missing(missing) => {
            let context = missing.context.map(|token| token.as_str().to_owned());
            return pb::GetResponse {
                context: context.unwrap_or_default(),
                replicas: Some(replicas(&missing.acks)),
                ..pb::GetResponse::default()
            };
        }
    };
    pb::GetResponse {
        context: context(entries.first()),
        replicas: entries.first().map(|entry| replicas(entry.answered())),
        values: entries.into_iter().map(of_entry).collect(),
        ..pb::GetResponse::default()
    }
}

pub(super) fn strong_get(state: KeyState) -> pb::GetResponse {
    pb::GetResponse {
        values: Vec::from_iter(state.record.map(of_record)),
        shard_revision: state.revision.get(),
        stale: state.is_stale,
        ..pb::GetResponse::default()
    }
}

pub(super) fn eventual_put(written: &Written) -> pb::PutResponse {
    pb::PutResponse {
        version: written.version.to_string(),
        expires_at_ms: written.expires_at,
        context: written.context.as_str().to_owned(),
        replicas: Some(replicas(&written.acks)),
        ..pb::PutResponse::default()
    }
}

pub(super) fn eventual_delete(written: &Written) -> pb::DeleteResponse {
    pb::DeleteResponse {
        version: written.version.to_string(),
        context: written.context.as_str().to_owned(),
        replicas: Some(replicas(&written.acks)),
        ..pb::DeleteResponse::default()
    }
}

pub(super) fn strong_put(done: &Committed<OpResult>) -> Result<pb::PutResponse> {
    let OpResult::Stored {
        revision,
        expires_at,
    } = done.result
    else {
        return Err(ServiceError::unexpected_write_reply());
    };
    Ok(pb::PutResponse {
        version: revision.to_string(),
        expires_at_ms: expires_at,
        revision: revision.get(),
        replayed: done.replayed,
        ..pb::PutResponse::default()
    })
}

pub(super) fn strong_delete(done: &Committed<OpResult>) -> pb::DeleteResponse {
    pb::DeleteResponse {
        shard_revision: done.revision.get(),
        existed: Some(matches!(done.result, OpResult::Deleted { keys: 1.. })),
        replayed: done.replayed,
        ..pb::DeleteResponse::default()
    }
}
