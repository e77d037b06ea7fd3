//! The commands for hashes.

mod fields;
#[cfg(test)]
mod tests;

use bytes::Bytes;

use super::db::{Db, Outcome, Target, fail};
use super::{members, numbers};
use crate::collection::{Element, Shape};
use crate::command::{Id, Spec, args};
use crate::resp::{ErrorReply, Reply};

pub(super) fn run(db: &Db<'_>, spec: &Spec, args: &[Bytes]) -> Outcome {
    let open = || db.open(&args[1], Shape::Hash);
    let all = || Outcome::Ok(open()?.all()?.into_iter());
    let value = || Outcome::Ok(open()?.get(&args[2])?.map(|field| field.value));
    match spec.id {
        Id::HGet => Ok(value()?.into()),
        Id::HExists => Ok(value()?.is_some().into()),
        Id::HStrLen => Ok(Reply::count(value()?.map_or(0, |value| value.len()))),
        Id::HMGet => {
            let mut hash = open()?;
            let value = |name: &Bytes| Ok(hash.get(name)?.map(|field| field.value));
            args[2..].iter().map(value).collect()
        }
        Id::HLen => Ok(Reply::count(open()?.len())),
        Id::HKeys => Ok(all()?.map(|field| field.member).collect()),
        Id::HVals => Ok(all()?.map(|field| field.value).collect()),
        Id::HGetAll => {
            let pairs = all()?.map(|field| (field.member.into(), field.value.into()));
            Ok(Reply::Map(pairs.collect()))
        }
        Id::HSetNx if value()?.is_some() => Ok(false.into()),
        Id::HSet | Id::HMSet | Id::HSetNx => {
            db.add_to(&args[1], |hash| set(hash, spec, &args[2..]))
        }
        Id::HIncrBy => increment(db, args),
        Id::HIncrByFloat => increment_float(db, args),
        Id::HDel => members::remove(db, Shape::Hash, args),
        Id::HScan => members::scan(db, Shape::Hash, args),
        Id::HRandField => members::random(db, Shape::Hash, args),
        _ => fields::run(db, spec, args),
    }
}

pub(super) fn set(target: &mut Target<'_, '_>, spec: &Spec, pairs: &[Bytes]) -> Outcome {
    let (pairs, []) = pairs.as_chunks() else {
        return Err(spec.arity_error().into());
    };
    let fields = (pairs.iter()).map(|[name, value]| Element::field(name.clone(), value.clone()));
    let mut hash = target.take(Shape::Hash)?;
    let added = hash.extend(fields)?;
    target.keep(hash, true);
    Ok(if spec.id == Id::HMSet {
        Reply::OK
    } else {
        Reply::count(added)
    })
}

fn increment(db: &Db<'_>, args: &[Bytes]) -> Outcome {
    let change = args::integer(&args[3])?;
    let mut hash = db.open(&args[1], Shape::Hash)?;
    let old = hash.get(&args[2])?;
    let time = old.as_ref().and_then(Element::expires_at);
    let old = old.map_or(Ok(0), |field| args::integer(&field.value));
    let old = old.or(Err(ErrorReply::constant(
        "ERR hash value is not an integer",
    )))?;
    let sum = numbers::integer_sum(old, change)?;
    hash.extend([Element::field(args[2].clone(), sum.to_string().into()).expiring(time)])?;
    hash.commit().and(Ok(sum.into()))
}

fn increment_float(db: &Db<'_>, args: &[Bytes]) -> Outcome {
    if !args::float(&args[3])?.is_finite() {
        return fail("ERR value is NaN or Infinity");
    }
    let mut hash = db.open(&args[1], Shape::Hash)?;
    let old = hash.get(&args[2])?;
    let time = old.as_ref().and_then(Element::expires_at);
    let old = old.map_or("0".into(), |field| field.value);
    if args::float(&old).is_err() {
        return fail("ERR hash value is not a float");
    }
    let sum = numbers::decimal_sum(&old, &args[3])?;
    hash.extend([Element::field(args[2].clone(), sum.clone()).expiring(time)])?;
    hash.commit().and(Ok(sum.into()))
}
