//! The table of commands, and the parts of a command that are needed before it runs.
//!
//! [`Command::parse`] makes the checks that Redis makes before it queues a command in a
//! transaction: the name and the number of arguments. All other errors are results of running it.

pub mod args;
mod blocking;
mod glob;
mod options;
mod scan;
mod spec;
mod stream_read;

use std::time::Duration;

use bytes::Bytes;

pub(crate) use self::blocking::{End, MultiPop, timeout};
pub use self::glob::Glob;
pub use self::scan::ScanOptions;
pub use self::spec::{Group, Id, KeyPositions, Scope, Spec};
pub use self::stream_read::StreamRead;
use crate::resp::ErrorReply;

/// The number of bytes of a client's text that an error quotes.
const QUOTED_LEN_MAX: usize = 128;

/// A known command with an acceptable number of arguments.
#[derive(Clone, Debug)]
pub struct Command {
    spec: &'static Spec,
    args: Vec<Bytes>,
}

impl Command {
    /// Looks up the command that `args` starts with.
    ///
    /// # Errors
    /// If the command is unknown or unsupported, or has the wrong number of arguments.
    pub fn parse(args: Vec<Bytes>) -> Result<Self, ErrorReply> {
        resolve(&args).map(|spec| Self { spec, args })
    }

    /// Returns the command's row of the table.
    #[must_use]
    pub const fn spec(&self) -> &'static Spec {
        self.spec
    }

    /// Returns all arguments. The first is the name of the command.
    #[must_use]
    pub fn args(&self) -> &[Bytes] {
        &self.args
    }

    /// Replaces the first two arguments, to [bind](crate::script) a script.
    pub(crate) fn replace_start(&mut self, name: Bytes, first: Bytes) {
        (self.args[0], self.args[1]) = (name, first);
    }

    /// Returns the keys that the command may read or write. A key can occur more than once. If the
    /// number of keys is invalid, the command fails when it runs, and this omits those keys.
    #[inline]
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> + Clone {
        keys(self.spec, &self.args)
    }

    /// Returns a prefix of the further keys that `SORT` reads through patterns, if it has any. They
    /// may be in any shard.
    #[inline]
    #[must_use]
    pub fn pattern_prefix(&self) -> Option<&[u8]> {
        matches!(self.spec.id, Id::Sort | Id::SortRo)
            .then(|| options::pattern_prefix(self.spec.id, &self.args))?
    }

    /// Returns how long a blocking command may wait, or `None` for any other command. A duration
    /// of zero means that there is no limit. A read of streams blocks only with `BLOCK`.
    ///
    /// A program makes one attempt of a blocking command, and returns a null if there is no
    /// element. The inner error is the one that such an attempt would return.
    #[must_use]
    pub fn blocking(&self) -> Option<Result<Duration, ErrorReply>> {
        match self.spec.id {
            id @ (Id::XRead | Id::XReadGroup) => StreamRead::parse(id, &self.args)
                .map(|read| read.block)
                .transpose(),
            id => (self.spec.blocks()).then(|| blocking::limit(id, &self.args)),
        }
    }
}

/// Returns the row for the command that `args` starts with. See [`Command::parse`].
pub(crate) fn resolve(args: &[Bytes]) -> Result<&'static Spec, ErrorReply> {
    let name = args.first().filter(|name| !name.contains(&b'|'));
    let found = name.and_then(|name| Spec::find(name));
    let mut spec = found.ok_or_else(|| unknown(args))?;
    if spec.scope == Scope::Unsupported {
        return Err(unsupported(spec, &args[0]));
    }
    if spec.flags & spec::CONTAINER != 0
        && let Some(subcommand) = args.get(1)
    {
        let name = [spec.name.as_bytes(), b"|", subcommand].concat();
        spec = Spec::find(&name).ok_or_else(|| {
            let subcommand = quoted(subcommand, QUOTED_LEN_MAX);
            let container = spec.name.to_uppercase();
            ErrorReply::new(format!(
                "ERR unknown subcommand '{subcommand}' of {container}"
            ))
        })?;
    }
    match spec.accepts(args.len()) {
        true => Ok(spec),
        false => Err(spec.arity_error()),
    }
}

/// See [`Command::keys`]. `spec` must be the result of [`resolve`] for `args`.
#[inline]
pub(crate) fn keys<'a>(
    spec: &'static Spec,
    args: &'a [Bytes],
) -> impl Iterator<Item = &'a Bytes> + Clone {
    let (single, many, step) = match spec.keys {
        KeyPositions::None => (None, None, 1),
        KeyPositions::Streams => (None, StreamRead::keys_of(spec.id, args), 1),
        KeyPositions::Range { first, last, step } => {
            let from_end = args.len().saturating_sub(last.unsigned_abs().into());
            let last = usize::try_from(last).unwrap_or(from_end);
            (None, args.get(first.into()..=last), step.into())
        }
        KeyPositions::Counted {
            count_at,
            has_destination,
        } => {
            let rest = &args[usize::from(count_at)..];
            let count = args::integer(&rest[0]).ok();
            let keys = count.and_then(|count| rest.get(1..=usize::try_from(count).ok()?));
            (has_destination.then(|| &args[1]), keys, 1)
        }
        KeyPositions::Sort => (Some(&args[1]), options::destination(spec.id, args), 1),
    };
    (single.into_iter()).chain(many.unwrap_or_default().iter().step_by(step))
}

pub(crate) fn unknown(args: &[Bytes]) -> ErrorReply {
    let name = quoted(args.first().map_or(&[], |name| name), QUOTED_LEN_MAX);
    let mut list = String::new();
    for arg in args.iter().skip(1) {
        if list.len() >= QUOTED_LEN_MAX {
            break;
        }
        list += &format!("'{}' ", quoted(arg, QUOTED_LEN_MAX - list.len()));
    }
    ErrorReply::new(format!(
        "ERR unknown command '{name}', with args beginning with: {list}"
    ))
}

/// Libraries that probe for a command fall back only after the words `unknown command` and its name.
fn unsupported(spec: &Spec, name: &[u8]) -> ErrorReply {
    ErrorReply::new(format!(
        "ERR unknown command '{}': Ringwood does not support {}. {}",
        quoted(name, QUOTED_LEN_MAX),
        spec.name.to_uppercase(),
        spec.differences
    ))
}

/// Returns up to `len_max` bytes of a client's text, for an error.
pub(crate) fn quoted(text: &[u8], len_max: usize) -> String {
    String::from_utf8_lossy(&text[..text.len().min(len_max)]).into_owned()
}
