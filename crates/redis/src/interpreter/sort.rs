//! `SORT` and `SORT_RO`.

use bytes::Bytes;

use super::db::{Db, Outcome, fail};
use crate::collection::{Element, Shape};
use crate::command::Spec;
use crate::command::args::{self, Options, SYNTAX, WRONG_TYPE};

#[derive(Debug, Default)]
struct SortOptions<'a> {
    descends: bool,
    is_alpha: bool,
    /// `BY` with a pattern that names no key.
    keeps_order: bool,
    offset: usize,
    limit: Option<usize>,
    /// For each `GET`, whether its pattern is `#`. Any other fixed pattern yields a null.
    gets: Vec<bool>,
    destination: Option<&'a Bytes>,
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
                name @ (b"by" | b"get") => match options.value()? {
                    pattern if pattern.contains(&b'*') => {
                        return fail(
                            "ERR Ringwood does not support patterns with '*' in BY and GET; read \
                             those keys with MGET or HGET",
                        );
                    }
                    _ if name == b"by" => parsed.keeps_order = true,
                    pattern => parsed.gets.push(pattern == "#"),
                },
                _ => return Err(SYNTAX.into()),
            }
        }
        if parsed.gets.is_empty() {
            parsed.gets.push(true);
        }
        Ok(parsed)
    }
}

pub(super) fn run(db: &Db<'_>, spec: &Spec, args: &[Bytes]) -> Outcome {
    let options = SortOptions::parse(spec, Options(&args[2..]))?;
    let shape = match db.head(&args[1])?.map(|head| head.shape) {
        Some(None | Some(Shape::Hash)) => return Err(WRONG_TYPE.into()),
        shape => shape.flatten().unwrap_or(Shape::List),
    };
    let mut elements = db.open(&args[1], shape)?.all()?;
    if !options.keeps_order {
        for element in &mut elements {
            element.score = match args::float(&element.member) {
                _ if options.is_alpha || element.member.is_empty() => 0.0,
                Ok(score) => score + 0.0,
                Err(_) => return fail("ERR One or more scores can't be converted into double"),
            };
        }
        elements.sort_by(|a, b| a.score.total_cmp(&b.score).then(a.member.cmp(&b.member)));
    } else if shape == Shape::Set {
        elements.sort_by(|a, b| a.member.cmp(&b.member));
    }
    if options.descends {
        elements.reverse();
    }
    let elements = elements.iter().skip(options.offset);
    let elements = elements.take(options.limit.unwrap_or(usize::MAX));
    db.charge((elements.len() * size_of::<Element>()).saturating_mul(options.gets.len()))?;
    let gets = &options.gets;
    let values =
        elements.flat_map(|e| gets.iter().map(|is_self| is_self.then(|| e.member.clone())));
    match options.destination {
        Some(key) => {
            let elements = values.map(Option::unwrap_or_default).map(Element::new);
            db.replace(key, Shape::List, elements)
        }
        None => Ok(values.collect()),
    }
}
