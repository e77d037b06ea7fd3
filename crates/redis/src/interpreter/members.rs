//! The operations that hashes, sets and sorted sets share: removal, scans and random choice.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::db::{Db, Open, Outcome, fail};
use super::numbers::index;
use crate::collection::{Element, Shape};
use crate::command::args::{self, SYNTAX};
use crate::command::{Id, ScanOptions};
use crate::resp::{Reply, format_double};

/// The largest `COUNT` of a scan that has an effect.
const PAGE_LEN_MAX: u64 = 10_000;

/// Runs `HDEL`, `SREM` or `ZREM`.
pub(super) fn remove(db: &Db<'_>, shape: Shape, args: &[Bytes]) -> Outcome {
    let mut collection = db.open(&args[1], shape)?;
    let mut removed = 0;
    for member in &args[2..] {
        removed += i64::from(collection.remove(member)?);
    }
    collection.commit_if(removed > 0).and(Ok(removed.into()))
}

/// Runs `HSCAN`, `SSCAN` or `ZSCAN`.
pub(super) fn scan(db: &Db<'_>, shape: Shape, args: &[Bytes]) -> Outcome {
    let cursor = ScanOptions::cursor(&args[2])?;
    let mut collection = db.open(&args[1], shape)?;
    let options = if collection.is_empty() {
        &[]
    } else {
        &args[3..]
    };
    let id = match shape {
        Shape::Hash => Id::HScan,
        Shape::SortedSet => Id::ZScan,
        _ => Id::SScan,
    };
    let options = ScanOptions::parse(options, id)?;
    let count = options.count.min(PAGE_LEN_MAX);
    let (next, elements) = match cursor {
        0 if collection.is_compact()? => (0, collection.all()?),
        _ => collection.scan(cursor, count)?,
    };
    let matching =
        (elements.into_iter()).filter(|element| options.pattern.matches(&element.member));
    let items = matching.flat_map(|element| {
        let value = match shape {
            _ if options.omits_values => None,
            Shape::Hash => Some(element.value),
            Shape::SortedSet => Some(format_double(element.score).into()),
            Shape::Set | Shape::List | Shape::Stream => None,
        };
        [element.member].into_iter().chain(value)
    });
    Ok(Reply::Array(vec![
        Reply::bulk(next.to_string()),
        items.collect(),
    ]))
}

/// Runs `HRANDFIELD`, `SRANDMEMBER` or `ZRANDMEMBER`.
pub(super) fn random(db: &Db<'_>, shape: Shape, args: &[Bytes]) -> Outcome {
    let option: &[u8] = match shape {
        Shape::Set | Shape::List if args.len() > 3 => return Err(SYNTAX.into()),
        Shape::Hash => b"withvalues",
        _ => b"withscores",
    };
    let Some(count) = args
        .get(2)
        .map(|count| args::symmetric(count))
        .transpose()?
    else {
        let chosen = choose(db, &mut db.open(&args[1], shape)?, 1)?.pop();
        return Ok(chosen.map(|element| element.member).into());
    };
    let with_values = match &args[3..] {
        [] => false,
        [arg] if arg.eq_ignore_ascii_case(option) => true,
        _ => return Err(SYNTAX.into()),
    };
    if with_values && count.abs() > i64::MAX / 2 {
        return fail("ERR value is out of range");
    }
    let mut collection = db.open(&args[1], shape)?;
    let mut elements = Vec::new();
    if count >= 0 {
        elements = choose(db, &mut collection, count.unsigned_abs())?;
    } else if !collection.is_empty() {
        db.charge(index(count.unsigned_abs()).saturating_mul(2 * size_of::<Element>()))?;
        for _ in count..0 {
            let rank = db.random_below(collection.len());
            elements.extend(collection.range(rank..rank + 1)?);
        }
    }
    Ok(reply(shape, elements, with_values))
}

/// Returns up to `count` distinct elements. Every choice is equally likely (Floyd's algorithm).
pub(super) fn choose(db: &Db<'_>, collection: &mut Open<'_>, count: u64) -> Outcome<Vec<Element>> {
    let len = collection.len();
    if count >= len {
        return collection.listed();
    }
    let (mut ranks, mut elements) = (BTreeSet::new(), Vec::new());
    for last in len - count..len {
        let rank = Some(db.random_below(last + 1)).filter(|rank| !ranks.contains(rank));
        let rank = rank.unwrap_or(last);
        ranks.insert(rank);
        elements.extend(collection.range(rank..rank + 1)?);
    }
    Ok(elements)
}

/// Returns the members of `elements` as an array, and optionally their values or scores.
pub(super) fn reply(shape: Shape, elements: Vec<Element>, with_values: bool) -> Reply {
    let pair = |element: Element| match shape {
        Shape::SortedSet => (element.member.into(), Reply::Double(element.score)),
        _ => (element.member.into(), element.value.into()),
    };
    match with_values {
        true => Reply::Pairs(elements.into_iter().map(pair).collect()),
        false => elements.into_iter().map(|element| element.member).collect(),
    }
}
