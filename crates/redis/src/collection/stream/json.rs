//! Converts the records of a stream to the elements of `/collections`, and back.

use bytes::Bytes;
use ringwood_api::json::{Element, StreamRecord, StreamRecordType as Type};

use super::{Consumer, Entry, Group, Pending, Record, State, StreamId};

/// An element that is not a valid record of a stream.
#[derive(Debug, thiserror::Error)]
#[error("an element of the stream {0}")]
pub struct InvalidRecord(String);

/// Returns the JSON form of `record`. `text` encodes a name or a field.
///
/// # Errors
/// The first error of `text`.
pub fn record_to_json<E>(
    record: &Record,
    text: impl Fn(&Bytes) -> Result<String, E>,
) -> Result<Element, E> {
    let mut json = Box::<StreamRecord>::default();
    let (kind, value) = match record {
        Record::State(state) => {
            json.max_deleted_id = Some(state.max_deleted_id.to_string());
            json.entries_added = Some(state.entries_added);
            (Type::State, state.last_id.to_string())
        }
        Record::Entry(entry) => {
            json.fields = Some(entry.fields.iter().map(&text).collect::<Result<_, E>>()?);
            (Type::Entry, entry.id.to_string())
        }
        Record::Group(group) => {
            json.last_id = Some(group.last_id.to_string());
            json.entries_read = group.entries_read;
            (Type::Group, text(&group.name)?)
        }
        Record::Consumer(consumer) => {
            json.group = Some(text(&consumer.group)?);
            json.seen_at = Some(consumer.seen_at);
            json.active_at = consumer.active_at;
            (Type::Consumer, text(&consumer.name)?)
        }
        Record::Pending(pending) => {
            json.group = Some(text(&pending.group)?);
            json.consumer = Some(text(&pending.consumer)?);
            json.delivered_at = Some(pending.delivered_at);
            json.deliveries = Some(pending.deliveries);
            (Type::Pending, pending.id.to_string())
        }
    };
    json.record = kind;
    Ok(Element {
        value,
        stream: Some(json),
        ..Element::default()
    })
}

/// Reverses [`record_to_json`]. `bytes` decodes a name or a field. The id `*` of an entry becomes zero.
///
/// # Errors
/// [`InvalidRecord`] if the element is not a valid record, or the first error of `bytes`.
pub fn record_from_json<E: From<InvalidRecord>>(
    element: Element,
    bytes: impl Fn(String) -> Result<Bytes, E>,
) -> Result<Record, E> {
    let (mut json, value) = (required(element.stream, "stream")?, element.value);
    let record = match std::mem::take(&mut json.record) {
        Type::State => Record::State(State {
            last_id: id(&value)?,
            max_deleted_id: id(&required(json.max_deleted_id.take(), "max_deleted_id")?)?,
            entries_added: required(json.entries_added.take(), "entries_added")?,
        }),
        Type::Entry => {
            let fields = required(json.fields.take(), "fields")?;
            if fields.is_empty() || !fields.len().is_multiple_of(2) {
                return Err(invalid("needs names and values in turn in `fields`").into());
            }
            Record::Entry(Entry {
                id: if value == "*" {
                    StreamId::ZERO
                } else {
                    id(&value)?
                },
                fields: fields.into_iter().map(&bytes).collect::<Result<_, E>>()?,
            })
        }
        Type::Group => Record::Group(Group {
            name: bytes(value)?,
            last_id: id(&required(json.last_id.take(), "last_id")?)?,
            entries_read: json.entries_read.take(),
        }),
        Type::Consumer => Record::Consumer(Consumer {
            group: bytes(required(json.group.take(), "group")?)?,
            name: bytes(value)?,
            seen_at: required(json.seen_at.take(), "seen_at")?,
            active_at: json.active_at.take(),
        }),
        Type::Pending => Record::Pending(Pending {
            group: bytes(required(json.group.take(), "group")?)?,
            id: id(&value)?,
            consumer: bytes(required(json.consumer.take(), "consumer")?)?,
            delivered_at: required(json.delivered_at.take(), "delivered_at")?,
            deliveries: required(json.deliveries.take(), "deliveries")?,
        }),
    };
    if *json != StreamRecord::default() || element.field.is_some() || element.score.is_some() {
        return Err(invalid("has a property that does not belong to its `record`").into());
    }
    Ok(record)
}

fn required<T>(property: Option<T>, name: &str) -> Result<T, InvalidRecord> {
    property.ok_or_else(|| invalid(&format!("lacks `{name}`")))
}

fn id(text: &str) -> Result<StreamId, InvalidRecord> {
    let parsed = StreamId::parse(text.as_bytes(), 0);
    parsed.ok_or_else(|| invalid("has an invalid id; an id looks like 1700000000000-0"))
}

fn invalid(problem: &str) -> InvalidRecord {
    InvalidRecord(problem.to_owned())
}
