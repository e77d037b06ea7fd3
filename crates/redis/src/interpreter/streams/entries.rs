//! The commands that add, list, delete and trim the entries of a stream.

use bytes::Bytes;

use super::{
    OpenStream, at_least_zero, check_size, commit, first, ids, last, now, open, open_existing,
};
use crate::collection::Shape;
use crate::collection::stream::{Entry, Stream, StreamId};
use crate::command::Spec;
use crate::command::args::{self, Keyword, Options, SYNTAX};
use crate::interpreter::db::{Db, Outcome, Target, fail};
use crate::resp::Reply;

/// Approximate trimming removes multiples of this many entries, so that most calls of `XADD` leave
/// the start of the stream alone. A node of a stream in Redis has up to as many entries.
const TRIM_BATCH: u64 = 100;
/// The default `LIMIT` of approximate trimming.
const TRIM_LIMIT: u64 = 100 * TRIM_BATCH;

pub(in crate::interpreter) fn add(
    target: &mut Target<'_, '_>,
    spec: &Spec,
    rest: &[Bytes],
) -> Outcome {
    let (db, mut options, mut trim) = (target.db, Options(rest), Trim::default());
    let (mut creates, mut wanted) = (true, NewId::Generated);
    while let Some(arg) = trim.parse(&mut options)? {
        if !arg.eq_ignore_ascii_case(b"nomkstream") {
            wanted = NewId::parse(arg)?;
            break;
        }
        creates = false;
    }
    trim.check(false)?;
    let fields = options.0.to_vec();
    if fields.is_empty() || !fields.len().is_multiple_of(2) {
        return Err(spec.arity_error().into());
    }
    if wanted == NewId::Exact(StreamId::ZERO) {
        return fail("ERR The ID specified in XADD must be greater than 0-0");
    }
    let mut stream = Stream::new(target.take(Shape::Stream)?);
    if !creates && !stream.exists() {
        return Ok(Reply::Null);
    }
    let state = stream.state()?;
    let id = wanted.after(state.last_id, now(db))?;
    let entry = Entry { id, fields };
    check_size(db, &entry)?;
    stream.append(state, &entry)?;
    trim.apply(&mut stream)?;
    target.keep(stream.into_collection(), true);
    Ok(id.into())
}

pub(super) fn trim(db: &Db<'_>, args: &[Bytes]) -> Outcome {
    let mut trim = Trim::default();
    if trim.parse(&mut Options(&args[2..]))?.is_some() {
        return Err(SYNTAX.into());
    }
    trim.check(true)?;
    let mut stream = open(db, &args[1])?;
    let removed = trim.apply(&mut stream)?;
    commit(stream)?;
    Ok(Reply::count(removed))
}

pub(super) fn delete(db: &Db<'_>, args: &[Bytes]) -> Outcome {
    let (mut stream, mut deleted) = (open(db, &args[1])?, 0);
    if stream.exists() {
        for id in &args[2..] {
            deleted += i64::from(stream.delete(ids::exact(id)?)?);
        }
    }
    commit(stream)?;
    Ok(Reply::Integer(deleted))
}

pub(super) fn range(db: &Db<'_>, args: &[Bytes], reverse: bool) -> Outcome {
    let ids = match reverse {
        true => ids::range(&args[3], &args[2])?,
        false => ids::range(&args[2], &args[3])?,
    };
    let (mut options, mut count) = (Options(&args[4..]), u64::MAX);
    while let Some(option) = options.keyword() {
        if *option != *b"count" {
            return Err(SYNTAX.into());
        }
        count = at_least_zero(args::integer(options.value()?)?);
    }
    let mut stream = open(db, &args[1])?;
    if count == 0 && stream.exists() {
        return Ok(Reply::NullArray);
    }
    let ranks = stream.ranks(&ids)?;
    Ok(match reverse {
        true => stream
            .entries(last(ranks, count))?
            .into_iter()
            .rev()
            .collect(),
        false => Reply::from_iter(stream.entries(first(ranks, count))?),
    })
}

pub(super) fn set_id(db: &Db<'_>, args: &[Bytes]) -> Outcome {
    let id = ids::exact(&args[2])?;
    let at_least = |bound: StreamId, name: &str| match id < bound {
        true => fail(format!(
            "ERR The ID specified in XSETID is smaller than {name}"
        )),
        false => Ok(()),
    };
    let (mut options, mut added, mut deleted) = (Options(&args[3..]), None, StreamId::ZERO);
    while let Some(option) = options.keyword() {
        match &*option {
            b"entriesadded" => {
                added = Some(unsigned(
                    options.value()?,
                    "ERR entries_added must be positive",
                )?)
            }
            b"maxdeletedid" => {
                deleted = ids::exact(options.value()?)?;
                at_least(deleted, "the provided max_deleted_entry_id")?;
            }
            _ => return Err(SYNTAX.into()),
        }
    }
    let mut stream = open_existing(db, &args[1], "ERR no such key")?;
    let mut state = stream.state()?;
    at_least(state.max_deleted_id, "current max_deleted_entry_id")?;
    at_least(stream.top_id()?, "the target stream top item")?;
    if added.is_some_and(|added| added < stream.len()) {
        return fail(
            "ERR The entries_added specified in XSETID is smaller than the target stream length",
        );
    }
    state.last_id = id;
    state.entries_added = added.unwrap_or(state.entries_added);
    if deleted != StreamId::ZERO {
        state.max_deleted_id = deleted;
    }
    stream.set_state(state)?;
    commit(stream)?;
    Ok(Reply::OK)
}

/// The id argument of `XADD`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NewId {
    /// `*`
    Generated,
    /// `MS-*`
    Within(u64),
    Exact(StreamId),
}

impl NewId {
    fn parse(arg: &[u8]) -> Outcome<Self> {
        Ok(match arg {
            b"*" => Self::Generated,
            [ms @ .., b'-', b'*'] if !ms.contains(&b'-') => Self::Within(ids::exact(ms)?.ms),
            _ => Self::Exact(ids::exact(arg)?),
        })
    }

    /// Returns the id for a stream with `last_id`.
    fn after(self, last_id: StreamId, now: u64) -> Outcome<StreamId> {
        if last_id == StreamId::MAX {
            return fail(
                "ERR The stream has exhausted the last possible ID, unable to add more items",
            );
        }
        let id = match self {
            Self::Generated => last_id.generate_next(now),
            Self::Within(ms) => last_id.generate_next(ms).filter(|id| id.ms == ms),
            Self::Exact(id) => (id > last_id).then_some(id),
        };
        let error =
            "ERR The ID specified in XADD is equal or smaller than the target stream top item";
        id.map_or_else(|| fail(error), Ok)
    }
}

/// The options for trimming.
#[derive(Default)]
struct Trim {
    threshold: Option<Threshold>,
    is_approximate: bool,
    /// The maximum number of entries to remove. Zero has no limit.
    limit: Option<u64>,
}

#[derive(Clone, Copy)]
enum Threshold {
    MaxLen(u64),
    MinId(StreamId),
}

impl Trim {
    /// Reads options for trimming, and returns the first argument that is not one.
    fn parse<'a>(&mut self, options: &mut Options<'a>) -> Outcome<Option<&'a Bytes>> {
        while let Ok(arg) = options.value() {
            match &*Keyword::new(arg) {
                _ if options.0.is_empty() => return Ok(Some(arg)),
                b"maxlen" => {
                    let error = "ERR The MAXLEN argument must be >= 0.";
                    let len = unsigned(self.threshold_argument(options)?, error)?;
                    self.threshold = Some(Threshold::MaxLen(len));
                }
                b"minid" => {
                    let id = ids::exact(self.threshold_argument(options)?)?;
                    self.threshold = Some(Threshold::MinId(id));
                }
                b"limit" => {
                    let error = "ERR The LIMIT argument must be >= 0.";
                    self.limit = Some(unsigned(options.value()?, error)?);
                }
                _ => return Ok(Some(arg)),
            }
        }
        Ok(None)
    }

    /// Reads an optional `~` or `=`, and returns the argument after it.
    fn threshold_argument<'a>(&mut self, options: &mut Options<'a>) -> Outcome<&'a Bytes> {
        if self.threshold.is_some() {
            return fail(
                "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
            );
        }
        let arg = options.value()?;
        if options.0.is_empty() || !matches!(&arg[..], b"~" | b"=") {
            return Ok(arg);
        }
        self.is_approximate = arg[0] == b'~';
        Ok(options.value()?)
    }

    fn check(&self, needs_threshold: bool) -> Outcome<()> {
        let why = match (self.threshold, self.limit) {
            (None, Some(1..)) => "LIMIT cannot be used without specifying a trimming strategy",
            (None, _) if needs_threshold => "XTRIM must be called with a trimming strategy",
            (_, Some(_)) if !self.is_approximate => {
                "LIMIT cannot be used without the special ~ option"
            }
            _ => return Ok(()),
        };
        fail(format!("ERR syntax error, {why}"))
    }

    /// Trims the stream, and returns the number of removed entries.
    fn apply(&self, stream: &mut OpenStream<'_>) -> Outcome<u64> {
        let mut count = match self.threshold {
            None => 0,
            Some(Threshold::MaxLen(len)) => stream.len().saturating_sub(len),
            Some(Threshold::MinId(id)) => stream.ranks(&(id..=id))?.start,
        };
        if self.is_approximate {
            let limit = match self.limit {
                Some(0) => u64::MAX,
                limit => limit.unwrap_or(TRIM_LIMIT),
            };
            count = count.min(limit);
            if count < stream.len() {
                count -= count % TRIM_BATCH.min(limit);
            }
        }
        stream.trim(count)?;
        Ok(count)
    }
}

/// Parses an integer, and fails with `error` if it is negative.
fn unsigned(arg: &[u8], error: &'static str) -> Outcome<u64> {
    u64::try_from(args::integer(arg)?).or_else(|_| fail(error))
}
