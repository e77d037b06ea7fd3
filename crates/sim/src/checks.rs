//! What must not be, by the numbers of the design.

use std::collections::BTreeSet;
use std::fmt;

use ringwood_types::Version;

use crate::history::{FIRST_KEPT, History, Kind, Op, OpId, Page, Told};
use crate::lifetimes::Lifetimes;
use crate::queue::Moment;

/// What must not be, and was.
#[derive(Clone, Debug)]
pub struct Violation {
    /// Of which seed.
    pub seed: u64,
    /// The number of the invariant.
    pub invariant: u8,
    /// What was seen.
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            seed,
            invariant,
            what,
        } = self;
        write!(f, "seed {seed}, invariant {invariant}: {what}")
    }
}

impl std::error::Error for Violation {}

/// Looks at everything that clients were told.
pub(crate) fn check(history: &History, lifetimes: &Lifetimes) -> Result<(), (u8, String)> {
    let reads = history.ops.iter().filter(|op| op.kind == Kind::Get);
    for read in reads {
        if let Told::Read(version) = read.told {
            check_read(history, lifetimes, read, version)?;
        }
    }
    let pages = history.pages.iter();
    let told = pages.filter(|(id, _)| history.op(**id).told == Told::Listed);
    for (&id, page) in told {
        check_page(history, lifetimes, history.op(id), page)?;
    }
    Ok(())
}

/// Invariant 23: of the keys that a page covers it tells those that have a value, each once and in order.
fn check_page(
    history: &History,
    lifetimes: &Lifetimes,
    op: &Op,
    page: &Page,
) -> Result<(), (u8, String)> {
    let told = page.keys.iter().map(|(key, _)| key);
    let in_order = told.is_sorted_by(|a, b| match page.reverse {
        true => a > b,
        false => a < b,
    });
    if !in_order || !page.keys.iter().all(|(key, _)| page.covers(*key)) {
        return Err((23, format!("keys out of order in {page:?}")));
    }
    let keys = history.ops.iter().map(|op| op.key);
    let keys: BTreeSet<u64> = keys.filter(|&key| key < FIRST_KEPT).collect();
    for key in keys.into_iter().filter(|&key| page.covers(key)) {
        let read = Op { key, ..*op };
        match page.keys.iter().find(|(one, _)| *one == key) {
            Some((_, version)) => check_read(history, lifetimes, &read, Some(*version))?,
            None => check_absent(history, lifetimes, &read, 23)?,
        }
    }
    Ok(())
}

/// Nothing may only be found where a delete may have taken it, or the last write may have expired.
fn check_absent(
    history: &History,
    lifetimes: &Lifetimes,
    read: &Op,
    invariant: u8,
) -> Result<(), (u8, String)> {
    let version = |op: &&Op| match op.told {
        Told::Applied(version) => Some(version),
        _ => None,
    };
    let last = acknowledged_before(history, read.key, read.began).max_by_key(version);
    let Some(last) = last.filter(|last| last.kind == Kind::Put) else {
        return Ok(());
    };
    let explains = |(_, &id): (&Version, &OpId)| {
        let op = history.op(id);
        (op.kind == Kind::Delete || lifetimes.may_be_over(op, read))
            && Some(op.began) <= read.ended
            && op.told != Told::NotApplied
    };
    let from = version(&last).expect("it was acknowledged");
    match history.versions(read.key).range(from..).any(explains) {
        true => Ok(()),
        false => Err((
            invariant,
            format!("{read:?} found nothing, and not {last:?}"),
        )),
    }
}

/// A strict read returns what was acknowledged before it began, or what may stand above that.
fn check_read(
    history: &History,
    lifetimes: &Lifetimes,
    read: &Op,
    found: Option<Version>,
) -> Result<(), (u8, String)> {
    let Some(found) = found else {
        return check_absent(history, lifetimes, read, 1);
    };
    let Some(source) = history
        .versions(read.key)
        .get(&found)
        .map(|&id| history.op(id))
    else {
        return Err((
            7,
            format!("{read:?} found {found}, which nobody minted for it"),
        ));
    };
    if source.told == Told::NotApplied {
        return Err((18, format!("{read:?} found {source:?}")));
    }
    lifetimes.check_shown(source, read)?;
    for write in acknowledged_before(history, read.key, read.began) {
        let Told::Applied(version) = write.told else {
            unreachable!("it was acknowledged")
        };
        if found < version {
            return Err((1, format!("{read:?} found {source:?} and not {write:?}")));
        }
        let ended = source.ended.filter(|_| acknowledged(source));
        if source.id != write.id && ended.is_some_and(|ended| ended < write.began) {
            return Err((28, format!("{read:?} found {source:?} and not {write:?}")));
        }
    }
    Ok(())
}

fn acknowledged(op: &Op) -> bool {
    matches!(op.told, Told::Applied(_))
}

fn acknowledged_before(history: &History, key: u64, moment: Moment) -> impl Iterator<Item = &Op> {
    let of_key = history.ops.iter().filter(move |op| op.key == key);
    of_key.filter(move |op| acknowledged(op) && op.ended.is_some_and(|ended| ended < moment))
}
