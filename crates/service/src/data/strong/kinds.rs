//! The types of the keys of a strong namespace, as clients see them.

use ringwood_api::error::Code;
use ringwood_api::json::CollectionType;
use ringwood_redis::collection::Shape;
use ringwood_strong::model::{Kind, Record};

use crate::error::{Result, ServiceError};

/// Returns the type of a collection, or `None` for a plain value. The value of a collection's record
/// is its stored head, which clients must not see.
#[must_use]
pub fn collection_type(record: &Record) -> Option<CollectionType> {
    type_of_kind(record.kind())
}

/// Returns the type of the collection whose head stores `kind`.
#[must_use]
pub fn type_of_kind(kind: Kind) -> Option<CollectionType> {
    if kind == Kind::CHUNKED {
        return Some(CollectionType::String);
    }
    Shape::of(kind).map(|shape| match shape {
        Shape::Hash => CollectionType::Hash,
        Shape::Set => CollectionType::Set,
        Shape::List => CollectionType::List,
        Shape::SortedSet => CollectionType::Zset,
        Shape::Stream => CollectionType::Stream,
    })
}

/// Returns the number that the head of such a collection stores.
#[must_use]
pub const fn stored_kind(kind: CollectionType) -> Kind {
    let shape = match kind {
        CollectionType::Hash => Shape::Hash,
        CollectionType::Set => Shape::Set,
        CollectionType::List => Shape::List,
        CollectionType::Zset => Shape::SortedSet,
        CollectionType::Stream => Shape::Stream,
        CollectionType::String => return Kind::CHUNKED,
    };
    shape.kind()
}

/// Fails with `WRONG_TYPE` if a read of a value has found a collection.
pub(super) fn require_value(record: Option<&Record>) -> Result<()> {
    let Some(kind) = record.and_then(collection_type) else {
        return Ok(());
    };
    let detail = match kind {
        CollectionType::String if record.and_then(Record::chunked).is_some() => return Ok(()),
        CollectionType::String => {
            "the string is damaged, or its restore has not finished".to_owned()
        }
        _ => format!("the key holds a {kind}, not a value; read it with a Redis client"),
    };
    Err(ServiceError::new(Code::WrongType, detail))
}
