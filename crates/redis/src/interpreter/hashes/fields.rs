//! The commands that end in `FIELDS`, most of which read or change the expiry of fields.
//!
//! Where Redis and Valkey differ, they follow Valkey 9.

use bytes::Bytes;

use crate::collection::{Element, Shape};
use crate::command::args::{self, Options, SYNTAX};
use crate::command::{Id, Spec};
use crate::interpreter::db::{Db, Expiry, Open, Outcome};
use crate::interpreter::expiry::{self, Condition, Unit};
use crate::interpreter::misplaced;
use crate::resp::{ErrorReply, Reply};

const WRONG_COUNT: ErrorReply = ErrorReply::constant(
    "ERR numfields should be greater than 0 and match the provided number of fields",
);

/// The reply for a field that does not exist.
const MISSING: i64 = -2;

pub(super) fn run(db: &Db<'_>, spec: &Spec, args: &[Bytes]) -> Outcome {
    match spec.id {
        Id::HExpire => expire(db, spec, args, Unit::Seconds),
        Id::HPExpire => expire(db, spec, args, Unit::Millis),
        Id::HExpireAt => expire(db, spec, args, Unit::UnixSeconds),
        Id::HPExpireAt => expire(db, spec, args, Unit::UnixMillis),
        Id::HTtl | Id::HPTtl | Id::HExpireTime | Id::HPExpireTime => {
            change_each(db, &args[1], names(&args[2..], SYNTAX)?, |field| {
                (
                    expiry::describe(db, spec.id, field.map(time_of)),
                    Expiry::Keep,
                )
            })
        }
        Id::HPersist => {
            change_each(
                db,
                &args[1],
                names(&args[2..], WRONG_COUNT)?,
                |field| match field.map(time_of) {
                    None => (MISSING.into(), Expiry::Keep),
                    Some(None) => (Reply::Integer(-1), Expiry::Keep),
                    Some(Some(_)) => (Reply::Integer(1), Expiry::Never),
                },
            )
        }
        Id::HGetDel => get(db, &args[1], names(&args[2..], WRONG_COUNT)?, Expiry::At(0)),
        Id::HGetEx => {
            let (options, names) = split(&args[2..], 1, WRONG_COUNT)?;
            // Valkey reports a wrong type before an invalid time.
            if options.len() == 2 {
                db.open(&args[1], Shape::Hash)?;
            }
            let expiry = Settings::parse(db, spec, options)?.expiry;
            get(db, &args[1], names, expiry.unwrap_or(Expiry::Keep))
        }
        Id::HSetEx => set(db, spec, args),
        _ => misplaced(spec),
    }
}

fn expire(db: &Db<'_>, spec: &Spec, args: &[Bytes], unit: Unit) -> Outcome {
    let (options, names) = split(&args[3..], 1, WRONG_COUNT)?;
    let condition = Condition::parse(options)?;
    let time = unit.time(db, spec, &args[2], 0)?;
    change_each(db, &args[1], names, |field| match field.map(time_of) {
        None => (MISSING.into(), Expiry::Keep),
        Some(old) if !condition.allows(old, time) => (Reply::Integer(0), Expiry::Keep),
        Some(_) if time <= db.now() => (Reply::Integer(2), Expiry::At(time)),
        Some(_) => (Reply::Integer(1), Expiry::At(time)),
    })
}

fn get(db: &Db<'_>, key: &Bytes, names: &[Bytes], expiry: Expiry) -> Outcome {
    change_each(db, key, names, |field| {
        (field.map(|field| field.value.clone()).into(), expiry)
    })
}

fn set(db: &Db<'_>, spec: &Spec, args: &[Bytes]) -> Outcome {
    let (options, pairs) = split(&args[2..], 2, WRONG_COUNT)?;
    let (settings, (pairs, _)) = (Settings::parse(db, spec, options)?, pairs.as_chunks());
    let mut hash = db.open(&args[1], Shape::Hash)?;
    if settings.key_exists == Some(hash.is_empty()) {
        return Ok(false.into());
    }
    for [name, _] in pairs.iter().filter(|_| settings.fields_exist.is_some()) {
        if settings.fields_exist == Some(hash.get(name)?.is_none()) {
            return Ok(false.into());
        }
    }
    for [name, value] in pairs {
        let time = match settings.expiry {
            Some(Expiry::Keep) => hash.get(name)?.as_ref().and_then(time_of),
            Some(Expiry::At(time)) => Some(time),
            Some(Expiry::Never) | None => None,
        };
        store(
            db,
            &mut hash,
            Element::field(name.clone(), value.clone()),
            time,
        )?;
    }
    hash.commit().and(Ok(true.into()))
}

/// Passes each field to `decide`, which returns the field's reply and its new expiry.
fn change_each(
    db: &Db<'_>,
    key: &Bytes,
    names: &[Bytes],
    decide: impl Fn(Option<&Element>) -> (Reply, Expiry),
) -> Outcome {
    let (mut hash, mut replies, mut has_changed) = (db.open(key, Shape::Hash)?, Vec::new(), false);
    for name in names {
        let field = hash.get(name)?;
        let (reply, expiry) = decide(field.as_ref());
        replies.push(reply);
        match (field, expiry) {
            (Some(field), Expiry::At(time)) => store(db, &mut hash, field, Some(time))?,
            (Some(field), Expiry::Never) if time_of(&field).is_some() => {
                store(db, &mut hash, field, None)?
            }
            _ => continue,
        }
        has_changed = true;
    }
    hash.commit_if(has_changed).and(Ok(Reply::Array(replies)))
}

/// Stores a field that expires at `time`, or deletes it if that time has passed.
fn store(db: &Db<'_>, hash: &mut Open<'_>, field: Element, time: Option<i64>) -> Outcome<()> {
    if time.is_some_and(|time| time <= db.now()) {
        return hash.remove(&field.member).map(drop);
    }
    hash.extend([field.expiring(time.map(i64::unsigned_abs))])
        .map(drop)
}

fn time_of(field: &Element) -> Option<i64> {
    field.expires_at().map(u64::cast_signed)
}

/// Returns the options before `FIELDS`, and the `width` arguments of each field.
fn split(args: &[Bytes], width: usize, wrong_count: ErrorReply) -> Outcome<(&[Bytes], &[Bytes])> {
    let at = args
        .iter()
        .position(|arg| arg.eq_ignore_ascii_case(b"fields"));
    let (options, [_, count, fields @ ..]) = args.split_at(at.unwrap_or(args.len())) else {
        return Err(wrong_count.into());
    };
    match usize::try_from(args::integer(count)?) {
        Ok(count @ 1..) if count.checked_mul(width) == Some(fields.len()) => Ok((options, fields)),
        _ => Err(wrong_count.into()),
    }
}

/// Like [`split`], for a command without options and values.
fn names(args: &[Bytes], wrong_count: ErrorReply) -> Outcome<&[Bytes]> {
    match split(args, 1, wrong_count)? {
        ([], names) => Ok(names),
        _ => Err(SYNTAX.into()),
    }
}

/// The options of `HGETEX` and `HSETEX`.
#[derive(Default)]
struct Settings {
    expiry: Option<Expiry>,
    /// Whether the key must exist, or must not.
    key_exists: Option<bool>,
    /// Whether all fields must exist, or none.
    fields_exist: Option<bool>,
}

impl Settings {
    fn parse(db: &Db<'_>, spec: &Spec, options: &[Bytes]) -> Outcome<Self> {
        let (mut parsed, mut options, sets) =
            (Self::default(), Options(options), spec.id == Id::HSetEx);
        while let Some(option) = options.keyword() {
            let is_repeated = match &*option {
                word @ (b"nx" | b"xx") if sets => {
                    parsed.key_exists.replace(word == b"xx").is_some()
                }
                word @ (b"fnx" | b"fxx") if sets => {
                    parsed.fields_exist.replace(word == b"fxx").is_some()
                }
                b"keepttl" if sets => parsed.expiry.replace(Expiry::Keep).is_some(),
                b"persist" if !sets => parsed.expiry.replace(Expiry::Never).is_some(),
                word => {
                    let time =
                        Unit::of_option(word)
                            .ok_or(SYNTAX)?
                            .time(db, spec, options.value()?, 0)?;
                    parsed.expiry.replace(Expiry::At(time)).is_some()
                }
            };
            if is_repeated {
                return Err(SYNTAX.into());
            }
        }
        Ok(parsed)
    }
}
