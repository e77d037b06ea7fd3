//! `DUMP` and `RESTORE`.

use std::collections::BTreeSet;

use bytes::Bytes;
use ringwood_strong::program::ROW_WORK;

use super::db::{Db, Expiry, Failure, Outcome, fail};
use super::streams;
use crate::collection::{Element, Shape};
use crate::command::args::{self, Options, SYNTAX};
use crate::rdb::{self, Encoder, Item};
use crate::resp::{ErrorReply, Reply};

/// The work of one byte of a payload, which may be compressed.
const PAYLOAD_BYTE_WORK: usize = 64;

const BAD_FORMAT: ErrorReply = ErrorReply::constant("ERR Bad data format");

pub(super) fn dump(db: &Db<'_>, key: &Bytes) -> Outcome {
    let mut encoder = Encoder::default();
    match db.head(key)?.map(|head| head.shape) {
        None => return Ok(Reply::Null),
        Some(None) => encoder.push(Item::String(db.string(key)?.unwrap_or_default())),
        Some(Some(Shape::Stream)) => {
            for record in streams::records(db, key)? {
                encoder.push(Item::Record(record));
            }
        }
        Some(Some(shape)) => {
            let elements = db.open(key, shape)?.all()?;
            // An imported hash can outlive its fields while it waits for a further part.
            if elements.is_empty() {
                return Ok(Reply::Null);
            }
            for element in elements {
                encoder.push(Item::Element(shape, element));
            }
        }
    }
    Ok(Reply::bulk(encoder.into_payload()))
}

pub(super) fn restore(db: &Db<'_>, args: &[Bytes]) -> Outcome {
    let (key, mut options) = (&args[1], Options(&args[4..]));
    let (mut replaces, mut start) = (false, db.ttl_start());
    let (mut has_idle_time, mut has_frequency) = (false, false);
    while let Some(option) = options.keyword() {
        match &*option {
            b"replace" => replaces = true,
            b"absttl" => start = 0,
            b"idletime" if !has_frequency => match args::integer(options.value()?)? {
                0.. => has_idle_time = true,
                _ => return fail("ERR Invalid IDLETIME value, must be >= 0"),
            },
            b"freq" if !has_idle_time => match args::integer(options.value()?)? {
                0..=255 => has_frequency = true,
                _ => return fail("ERR Invalid FREQ value, must be >= 0 and <= 255"),
            },
            _ => return Err(SYNTAX.into()),
        }
    }
    if !replaces && db.head(key)?.is_some() {
        return fail("BUSYKEY Target key name already exists.");
    }
    let ttl @ 0.. = args::integer(&args[2])? else {
        return fail("ERR Invalid TTL value, must be >= 0");
    };
    store(db, key, &args[3])?;
    if ttl > 0 {
        db.set_expiry(key, Some(start.saturating_add(ttl)))?;
    }
    Ok(Reply::OK)
}

/// Replaces `key` with the value in `payload`.
fn store(db: &Db<'_>, key: &Bytes, payload: &[u8]) -> Outcome<()> {
    db.spend(payload.len().saturating_mul(PAYLOAD_BYTE_WORK))?;
    let (mut string, mut collection, mut records) = (None, None, Vec::new());
    rdb::read_payload(payload, |item| -> Outcome<()> {
        db.charge(item.size())?;
        match item {
            Item::String(value) => string = Some(value),
            Item::Element(shape, one) => {
                let (_, elements) = collection.get_or_insert((shape, Vec::new()));
                if shape == Shape::Hash && one.has_expired(db.store().now()) {
                    return Ok(());
                }
                elements.push(one);
            }
            Item::Record(record) => records.push(record),
            Item::Unsupported(value) => return fail(format!("ERR Ringwood cannot store {value}")),
        }
        Ok(())
    })?;
    match (string, collection) {
        (Some(value), _) => db.set_string(key, value, Expiry::Never),
        (_, Some((shape, elements))) => {
            db.spend(elements.len().saturating_mul(ROW_WORK))?;
            if shape != Shape::List && has_repeated_member(&elements) {
                return Err(BAD_FORMAT.into());
            }
            db.replace(key, shape, elements).map(drop)
        }
        _ if records.is_empty() => Err(BAD_FORMAT.into()),
        _ => streams::replace(db, key, records),
    }
}

fn has_repeated_member(elements: &[Element]) -> bool {
    BTreeSet::from_iter(elements.iter().map(|one| &one.member[..])).len() < elements.len()
}

impl From<rdb::Error> for Failure {
    fn from(error: rdb::Error) -> Self {
        Self::Reply(match error {
            rdb::Error::Checksum | rdb::Error::Version(_) => {
                ErrorReply::constant("ERR DUMP payload version or checksum are wrong")
            }
            rdb::Error::TooLarge | rdb::Error::UnknownType(..) => {
                ErrorReply::new(format!("ERR {error}"))
            }
            _ => BAD_FORMAT,
        })
    }
}
