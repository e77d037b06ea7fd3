//! [`Database`]: the argument of `SELECT`, and the namespace that it stands for.

use std::borrow::Cow;

use crate::command::args;
use crate::resp::ErrorReply;

/// The namespace of database 0, and the start of the names of the other numbered databases.
const FIRST: &str = "redis";
/// No namespace has a longer name.
const NAME_LEN_MAX: usize = 255;

/// A database: a namespace that a connection can select.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Database {
    namespace: Cow<'static, str>,
}

impl Default for Database {
    fn default() -> Self {
        Self {
            namespace: FIRST.into(),
        }
    }
}

impl Database {
    /// Parses the argument of `SELECT`: a number, or the name of a namespace.
    ///
    /// # Errors
    /// If the number is negative or too large, or the argument cannot be a name.
    pub fn parse(arg: &[u8]) -> Result<Self, ErrorReply> {
        let namespace = match args::integer(arg).map(i32::try_from) {
            Ok(Ok(0)) => return Ok(Self::default()),
            Ok(Ok(number @ 1..)) => format!("{FIRST}-{number}"),
            Ok(_) => return Err(ErrorReply::constant("ERR DB index is out of range")),
            Err(error) => {
                let name = str::from_utf8(arg).ok();
                let name = name.filter(|name| (1..=NAME_LEN_MAX).contains(&name.len()));
                name.ok_or(error)?.to_owned()
            }
        };
        Ok(Self {
            namespace: namespace.into(),
        })
    }

    /// Returns the name of the namespace.
    #[must_use]
    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    /// Returns the number of the database. A numbered database is created on first use.
    #[must_use]
    pub fn number(&self) -> Option<i32> {
        Self::number_of(&self.namespace)
    }

    /// Returns the number of the database that has the namespace `name`.
    #[must_use]
    pub fn number_of(name: &str) -> Option<i32> {
        match name.strip_prefix(FIRST)? {
            "" => Some(0),
            suffix => {
                let number = args::integer(suffix.strip_prefix('-')?.as_bytes()).ok()?;
                i32::try_from(number).ok().filter(|number| *number > 0)
            }
        }
    }
}
