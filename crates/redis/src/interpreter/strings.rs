//! The commands for strings.

use bytes::Bytes;

use super::db::{Db, Expiry, Head, Outcome, fail};
use super::expiry::Unit;
use super::numbers::{self, index};
use crate::command::args::{self, Options, SYNTAX};
use crate::command::{Id, Spec};
use crate::resp::Reply;

/// The options of `SET` and `GETEX`.
#[derive(Debug, Default)]
struct SetOptions<'a> {
    /// `XX` or `NX`: whether the key must exist.
    must_exist: Option<bool>,
    returns_old: bool,
    /// `KEEPTTL` of `SET`, or `PERSIST` of `GETEX`.
    has_ttl_flag: bool,
    time: Option<(Unit, &'a Bytes)>,
}

pub(super) fn run(db: &Db<'_>, spec: &Spec, args: &[Bytes]) -> Outcome {
    let key = &args[1];
    match spec.id {
        Id::Get => Ok(db.string(key)?.into()),
        Id::Set => set(
            db,
            spec,
            key,
            &args[2],
            &SetOptions::parse(spec, &args[3..])?,
        ),
        Id::SetEx | Id::PSetEx => {
            let is_seconds = spec.id == Id::SetEx;
            let unit = if is_seconds {
                Unit::Seconds
            } else {
                Unit::Millis
            };
            let expiry = Expiry::At(unit.time(db, spec, &args[2], 1)?);
            db.set_string(key, args[3].clone(), expiry)
                .and(Ok(Reply::OK))
        }
        Id::SetNx | Id::MSet | Id::MSetNx => set_many(db, spec, &args[1..]),
        Id::GetSet => {
            let old = db.string(key)?;
            db.set_string(key, args[2].clone(), Expiry::Never)?;
            Ok(old.into())
        }
        Id::GetDel => {
            let old = db.string(key)?;
            db.delete(key).and(Ok(old.into()))
        }
        Id::GetEx => get_and_expire(db, spec, key, &SetOptions::parse(spec, &args[2..])?),
        Id::MGet => (args[1..].iter())
            .map(|key| {
                let head = db.head(key)?.filter(|head| head.shape.is_none());
                head.map(|head| db.string_of(key, head)).transpose()
            })
            .collect(),
        Id::StrLen => Ok(match db.head(key)? {
            None => Reply::count(0),
            Some(Head {
                large_len: Some(len),
                ..
            }) => Reply::count(len),
            Some(_) => Reply::count(db.open_string(key)?.len()),
        }),
        Id::GetRange | Id::SubStr => get_range(db, args),
        Id::SetRange => set_range(db, key, args::integer(&args[2])?, &args[3]),
        Id::Append => append(db, key, &args[2]),
        Id::Incr => increment(db, key, 1),
        Id::Decr => increment(db, key, -1),
        Id::IncrBy => increment(db, key, args::integer(&args[2])?),
        Id::DecrBy => match args::integer(&args[2])?.checked_neg() {
            Some(change) => increment(db, key, change),
            None => fail("ERR decrement would overflow"),
        },
        Id::IncrByFloat => {
            let sum = numbers::decimal_sum(db.string(key)?.as_deref().unwrap_or(b"0"), &args[2])?;
            db.set_string(key, sum.clone(), Expiry::Keep)
                .and(Ok(sum.into()))
        }
        _ => super::misplaced(spec),
    }
}

impl<'a> SetOptions<'a> {
    fn parse(spec: &Spec, options: &'a [Bytes]) -> Outcome<Self> {
        let (mut parsed, mut options) = (Self::default(), Options(options));
        while let Some(option) = options.keyword() {
            match (&*option, spec.id) {
                (b"nx", Id::Set) if parsed.must_exist != Some(true) => {
                    parsed.must_exist = Some(false);
                }
                (b"xx", Id::Set) if parsed.must_exist != Some(false) => {
                    parsed.must_exist = Some(true);
                }
                (b"get", Id::Set) => parsed.returns_old = true,
                (b"keepttl", Id::Set) | (b"persist", Id::GetEx) => parsed.has_ttl_flag = true,
                (option, _) => {
                    let unit = Unit::of_option(option);
                    let unit = unit.filter(|&unit| parsed.time.is_none_or(|(old, _)| old == unit));
                    parsed.time = Some((unit.ok_or(SYNTAX)?, options.value()?));
                }
            }
        }
        match parsed.has_ttl_flag && parsed.time.is_some() {
            true => Err(SYNTAX.into()),
            false => Ok(parsed),
        }
    }
}

fn set(db: &Db<'_>, spec: &Spec, key: &Bytes, value: &Bytes, options: &SetOptions<'_>) -> Outcome {
    let expiry = match options.time {
        Some((unit, time)) => Expiry::At(unit.time(db, spec, time, 1)?),
        None if options.has_ttl_flag => Expiry::Keep,
        None => Expiry::Never,
    };
    let old = options.returns_old.then(|| db.string(key)).transpose()?;
    if let Some(must_exist) = options.must_exist
        && db.head(key)?.is_some() != must_exist
    {
        return Ok(old.flatten().into());
    }
    db.set_string(key, value.clone(), expiry)?;
    Ok(old.map_or(Reply::OK, Reply::from))
}

fn set_many(db: &Db<'_>, spec: &Spec, pairs: &[Bytes]) -> Outcome {
    let (pairs, []) = pairs.as_chunks() else {
        return Err(spec.arity_error().into());
    };
    let is_conditional = spec.id != Id::MSet;
    for [key, _] in pairs {
        if is_conditional && db.head(key)?.is_some() {
            return Ok(false.into());
        }
    }
    for [key, value] in pairs {
        db.set_string(key, value.clone(), Expiry::Never)?;
    }
    Ok(if is_conditional {
        true.into()
    } else {
        Reply::OK
    })
}

fn get_and_expire(db: &Db<'_>, spec: &Spec, key: &Bytes, options: &SetOptions<'_>) -> Outcome {
    let Some(value) = db.string(key)? else {
        return Ok(Reply::Null);
    };
    match options.time {
        Some((unit, time)) => db.set_expiry(key, Some(unit.time(db, spec, time, 1)?))?,
        None if options.has_ttl_flag => drop(super::expiry::persist(db, key)?),
        None => {}
    }
    Ok(value.into())
}

fn get_range(db: &Db<'_>, args: &[Bytes]) -> Outcome {
    let (start, end) = (args::integer(&args[2])?, args::integer(&args[3])?);
    let value = db.open_string(&args[1])?;
    let range = match start < 0 && start > end {
        true => 0..0,
        false => offsets(start, end, value.len() as u64),
    };
    let range = index(range.start)..index(range.end);
    db.charge(range.len())?;
    Ok(value.read(range)?.into())
}

/// Converts inclusive offsets into a string of `len` units. Unlike an index of a list, an end
/// before the start of the string stands for the first unit.
pub(super) fn offsets(start: i64, end: i64, len: u64) -> std::ops::Range<u64> {
    let is_before = numbers::position(end, len).is_none();
    numbers::ranks(start, if is_before { 0 } else { end }, len)
}

fn set_range(db: &Db<'_>, key: &Bytes, offset: i64, part: &Bytes) -> Outcome {
    let Ok(offset) = u64::try_from(offset) else {
        return fail("ERR offset is out of range");
    };
    let mut value = db.open_string(key)?;
    if !part.is_empty() {
        value.write(offset, part.clone())?;
    }
    value.commit().map(Reply::count)
}

fn append(db: &Db<'_>, key: &Bytes, part: &Bytes) -> Outcome {
    let mut value = db.open_string(key)?;
    value.write(value.len() as u64, part.clone())?;
    value.commit().map(Reply::count)
}

fn increment(db: &Db<'_>, key: &Bytes, change: i64) -> Outcome {
    let old = db.string(key)?.map_or(Ok(0), |old| args::integer(&old))?;
    let sum = numbers::integer_sum(old, change)?;
    db.set_string(key, sum.to_string().into(), Expiry::Keep)?;
    Ok(sum.into())
}
