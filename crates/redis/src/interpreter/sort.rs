//! `SORT` and `SORT_RO`.
//!
//! A pattern of `BY` or `GET` names one key for each element, which replaces its first `*`. A later
//! `->FIELD` selects a field of a hash. The pattern `#` stands for the element itself.

use bytes::Bytes;
use ringwood_strong::program::ROW_WORK;

use super::db::{Db, Failure, Open, Outcome, fail};
use super::ranges::window;
use crate::collection::{Element, Shape};
use crate::command::Spec;
use crate::command::args::{self, Options, SYNTAX, WRONG_TYPE};

#[derive(Debug, Default)]
struct SortOptions<'a> {
    descends: bool,
    is_alpha: bool,
    by: Option<&'a [u8]>,
    /// `BY` with a pattern that names no key.
    keeps_order: bool,
    offset: usize,
    limit: Option<usize>,
    gets: Vec<&'a [u8]>,
    destination: Option<&'a Bytes>,
}

pub(super) fn run(db: &Db<'_>, spec: &Spec, args: &[Bytes]) -> Outcome {
    let options = SortOptions::parse(spec, Options(&args[2..]))?;
    let shape = match db.head(&args[1])?.map(|head| head.shape) {
        None => Shape::List,
        Some(Some(shape @ (Shape::List | Shape::Set | Shape::SortedSet))) => shape,
        Some(_) => return Err(WRONG_TYPE.into()),
    };
    let members = options.select(db, db.open(&args[1], shape)?)?;
    db.charge((members.len() * size_of::<Element>()).saturating_mul(options.gets.len()))?;
    let columns = options
        .gets
        .iter()
        .map(|pattern| look_up(db, pattern, &members));
    let columns = columns.collect::<Outcome<Vec<_>>>()?;
    let values =
        (0..members.len()).flat_map(|row| columns.iter().map(move |column| column[row].clone()));
    match options.destination {
        Some(key) => {
            let elements = values.map(Option::unwrap_or_default).map(Element::new);
            db.replace(key, Shape::List, elements)
        }
        None => Ok(values.collect()),
    }
}

impl<'a> SortOptions<'a> {
    fn parse(spec: &Spec, mut options: Options<'a>) -> Outcome<Self> {
        let mut parsed = Self::default();
        while let Some(option) = options.keyword() {
            match &*option {
                b"asc" => parsed.descends = false,
                b"desc" => parsed.descends = true,
                b"alpha" => parsed.is_alpha = true,
                b"limit" => {
                    let values = options.values(2)?;
                    parsed.offset = args::integer(&values[0])?.try_into().unwrap_or(0);
                    parsed.limit = args::integer(&values[1])?.try_into().ok();
                }
                b"store" if spec.writes() => parsed.destination = Some(options.value()?),
                b"by" => match options.value()? {
                    pattern if pattern.contains(&b'*') => parsed.by = Some(&pattern[..]),
                    _ => parsed.keeps_order = true,
                },
                b"get" => parsed.gets.push(&options.value()?[..]),
                _ => return Err(SYNTAX.into()),
            }
        }
        if parsed.gets.is_empty() {
            parsed.gets.push(b"#");
        }
        Ok(parsed)
    }

    /// Returns the members within `LIMIT`, in the order of the result.
    fn select(&self, db: &Db<'_>, mut source: Open<'_>) -> Outcome<Vec<Bytes>> {
        let limit = self.limit.unwrap_or(usize::MAX);
        // A page in the stored order needs none of the other elements.
        let is_page = self.keeps_order && source.shape() != Shape::Set;
        let elements = match is_page {
            true => source.range(window(
                0..source.len(),
                self.offset as u64,
                limit as u64,
                self.descends,
            ))?,
            false => source.all()?,
        };
        let mut members = Vec::from_iter(elements.into_iter().map(|element| element.member));
        if !self.keeps_order {
            members = self.sort(db, members)?;
        } else if !is_page {
            members.sort();
        }
        if self.keeps_order && self.descends {
            members.reverse();
        }
        let offset = if is_page { 0 } else { self.offset };
        Ok(members.into_iter().skip(offset).take(limit).collect())
    }

    /// Members with equal numbers are ordered by their bytes. Those with equal texts keep their order.
    fn sort(&self, db: &Db<'_>, members: Vec<Bytes>) -> Outcome<Vec<Bytes>> {
        let weights = look_up(db, self.by.unwrap_or(b"#"), &members)?;
        let mut rows = Vec::with_capacity(members.len());
        for (weight, member) in weights.into_iter().zip(members) {
            if self.is_alpha {
                rows.push((0.0, weight, member));
                continue;
            }
            let weight = weight.filter(|text| !text.is_empty());
            let Ok(number) = weight.map_or(Ok(0.0), |text| args::float(&text)) else {
                return fail("ERR One or more scores can't be converted into double");
            };
            rows.push((number + 0.0, Some(member.clone()), member));
        }
        rows.sort_by(|a, b| {
            let (a, b) = if self.descends { (b, a) } else { (a, b) };
            f64::total_cmp(&a.0, &b.0).then_with(|| a.1.cmp(&b.1))
        });
        Ok(rows.into_iter().map(|(_, _, member)| member).collect())
    }
}

/// Returns the value of `pattern` for each member. A key of another type has no value.
fn look_up(db: &Db<'_>, pattern: &[u8], members: &[Bytes]) -> Outcome<Vec<Option<Bytes>>> {
    let Some(star) = memchr::memchr(b'*', pattern) else {
        let own = |member: &Bytes| (pattern == b"#").then(|| member.clone());
        return Ok(members.iter().map(own).collect());
    };
    let (prefix, rest) = (&pattern[..star], &pattern[star + 1..]);
    let (suffix, field) = match memchr::memmem::find(rest, b"->") {
        Some(arrow) if arrow + 2 < rest.len() => (&rest[..arrow], Some(&rest[arrow + 2..])),
        _ => (rest, None),
    };
    let mut keys = Vec::new();
    for member in members {
        db.charge(pattern.len() + member.len())?;
        keys.push(Bytes::from([prefix, &member[..], suffix].concat()));
    }
    db.store().prefetch(&keys)?;
    let read = |key| -> Outcome<_> {
        db.spend(ROW_WORK)?;
        match field {
            Some(field) => Ok(db
                .open(key, Shape::Hash)?
                .get(field)?
                .map(|found| found.value)),
            None => db.string(key),
        }
    };
    let value = |key| match read(key) {
        Err(Failure::Reply(error)) if error == WRONG_TYPE => Ok(None),
        value => value,
    };
    keys.iter().map(value).collect()
}
