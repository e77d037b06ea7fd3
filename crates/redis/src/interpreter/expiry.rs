//! The commands that read and change the expiry of a key.

use bytes::Bytes;

use super::db::{Db, Outcome, fail};
use crate::command::args::{self, Keyword};
use crate::command::{Id, Spec, quoted};
use crate::resp::{ErrorReply, Reply};

/// The meaning of a number that gives an expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unit {
    Seconds,
    Millis,
    UnixSeconds,
    UnixMillis,
}

impl Unit {
    /// Returns the unit of an option of `SET` or `GETEX`.
    pub(super) fn of_option(option: &[u8]) -> Option<Self> {
        match option {
            b"ex" => Some(Self::Seconds),
            b"px" => Some(Self::Millis),
            b"exat" => Some(Self::UnixSeconds),
            b"pxat" => Some(Self::UnixMillis),
            _ => None,
        }
    }

    /// Converts `arg`, which must be at least `min`, to a Unix time in milliseconds.
    pub(super) fn time(self, db: &Db<'_>, spec: &Spec, arg: &[u8], min: i64) -> Outcome<i64> {
        let number = Some(args::integer(arg)?).filter(|&number| number >= min);
        // A TTL of zero or less deletes the key, so it must give a time that has passed.
        let start = match number {
            Some(1..) => db.ttl_start(),
            _ => db.now(),
        };
        let (factor, base) = match self {
            Self::Seconds => (1000, start),
            Self::Millis => (1, start),
            Self::UnixSeconds => (1000, 0),
            Self::UnixMillis => (1, 0),
        };
        let time = number.and_then(|number| number.checked_mul(factor)?.checked_add(base));
        let error = || format!("ERR invalid expire time in '{}' command", spec.name);
        Ok(time.ok_or_else(|| ErrorReply::new(error()))?)
    }
}

/// The options `NX`, `XX`, `GT` and `LT`, which restrict a change of an expiry time.
pub(super) struct Condition([bool; 4]);

impl Condition {
    pub(super) fn parse(options: &[Bytes]) -> Outcome<Self> {
        let [mut nx, mut xx, mut gt, mut lt] = [false; 4];
        for option in options {
            match &*Keyword::new(option) {
                b"nx" => nx = true,
                b"xx" => xx = true,
                b"gt" => gt = true,
                b"lt" => lt = true,
                _ => return fail(format!("ERR Unsupported option {}", quoted(option, 128))),
            }
        }
        if nx && (xx || gt || lt) {
            return fail("ERR NX and XX, GT or LT options at the same time are not compatible");
        }
        if gt && lt {
            return fail("ERR GT and LT options at the same time are not compatible");
        }
        Ok(Self([nx, xx, gt, lt]))
    }

    pub(super) const fn allows(&self, old: Option<i64>, time: i64) -> bool {
        let [nx, xx, gt, lt] = self.0;
        match old {
            None => !xx && !gt,
            Some(old) => !(nx || (gt && time <= old) || (lt && time >= old)),
        }
    }
}

/// Runs `EXPIRE` or one of its variants.
pub(super) fn expire(db: &Db<'_>, spec: &Spec, args: &[Bytes], unit: Unit) -> Outcome {
    let condition = Condition::parse(&args[3..])?;
    let time = unit.time(db, spec, &args[2], i64::MIN)?;
    let applies = db
        .head(&args[1])?
        .is_some_and(|head| condition.allows(head.expires_at, time));
    if applies {
        db.set_expiry(&args[1], Some(time))?;
    }
    Ok(applies.into())
}

pub(super) fn persist(db: &Db<'_>, key: &Bytes) -> Outcome {
    let expires = db.head(key)?.is_some_and(|head| head.expires_at.is_some());
    if expires {
        db.set_expiry(key, None)?;
    }
    Ok(expires.into())
}

/// Runs `TTL`, `PTTL`, `EXPIRETIME` or `PEXPIRETIME`.
pub(super) fn report(db: &Db<'_>, id: Id, key: &Bytes) -> Outcome {
    Ok(describe(db, id, db.head(key)?.map(|head| head.expires_at)))
}

/// Returns the reply of the command `id` for a key or a field. The outer `None` means that it is missing.
pub(super) fn describe(db: &Db<'_>, id: Id, expires_at: Option<Option<i64>>) -> Reply {
    let seconds = |millis: i64| millis / 1000 + i64::from(millis % 1000 >= 500);
    // The time is 0 while no peer has confirmed any. The node's own time is then the best estimate.
    let now = match db.now() {
        0 => db.ttl_start(),
        now => now,
    };
    Reply::Integer(match (expires_at, id) {
        (None, _) => -2,
        (Some(None), _) => -1,
        (Some(Some(time)), Id::Ttl | Id::HTtl) => seconds((time - now).max(0)),
        (Some(Some(time)), Id::PTtl | Id::HPTtl) => (time - now).max(0),
        (Some(Some(time)), Id::ExpireTime | Id::HExpireTime) => seconds(time),
        (Some(Some(time)), _) => time,
    })
}
