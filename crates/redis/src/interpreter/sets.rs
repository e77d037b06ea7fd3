//! The commands for one set. Those that combine sets are in [`algebra`].

use bytes::Bytes;

use super::db::{Db, Outcome, Target};
use super::{algebra, members};
use crate::collection::{Element, Shape};
use crate::command::args::{self, SYNTAX};
use crate::command::{Id, Spec};
use crate::resp::Reply;

pub(super) fn run(db: &Db<'_>, spec: &Spec, args: &[Bytes]) -> Outcome {
    let open = || db.open(&args[1], Shape::Set);
    match spec.id {
        Id::SAdd => db.add_to(&args[1], |set| add(set, &args[2..])),
        Id::SCard => Ok(Reply::count(open()?.len())),
        Id::SIsMember => Ok(open()?.get(&args[2])?.is_some().into()),
        Id::SMIsMember => {
            let mut set = open()?;
            let contains = |member: &Bytes| Ok(set.get(member)?.is_some());
            args[2..].iter().map(contains).collect()
        }
        Id::SMembers => Ok(algebra::set_reply(open()?.all()?)),
        Id::SMove => transfer(db, &args[1], &args[2], &args[3]),
        Id::SPop => pop(db, &args[1], &args[2..]),
        Id::SRem => members::remove(db, Shape::Set, args),
        Id::SScan => members::scan(db, Shape::Set, args),
        Id::SRandMember => members::random(db, Shape::Set, args),
        _ => algebra::of_sets(db, spec, args),
    }
}

pub(super) fn add(target: &mut Target<'_, '_>, members: &[Bytes]) -> Outcome {
    let mut set = target.take(Shape::Set)?;
    let added = set.extend(members.iter().cloned().map(Element::new))?;
    target.keep(set, added > 0);
    Ok(Reply::count(added))
}

fn transfer(db: &Db<'_>, from: &Bytes, to: &Bytes, member: &Bytes) -> Outcome {
    let mut source = db.open(from, Shape::Set)?;
    if source.is_empty() {
        return Ok(false.into());
    }
    let mut destination = db.open(to, Shape::Set)?;
    let exists = source.get(member)?.is_some();
    if exists && from != to {
        source.remove(member)?;
        source.commit()?;
        let is_new = destination.add(Element::new(member.clone()))?;
        destination.commit_if(is_new)?;
    }
    Ok(exists.into())
}

fn pop(db: &Db<'_>, key: &Bytes, count: &[Bytes]) -> Outcome {
    let count = match count {
        [] => None,
        [count] => Some(args::pop_count(count)?),
        _ => return Err(SYNTAX.into()),
    };
    let mut set = db.open(key, Shape::Set)?;
    let mut chosen = members::choose(db, &mut set, count.unwrap_or(1))?;
    for element in &chosen {
        set.remove(&element.member)?;
    }
    set.commit_if(!chosen.is_empty())?;
    Ok(match count {
        Some(_) => algebra::set_reply(chosen),
        None => chosen.pop().map(|element| element.member).into(),
    })
}
