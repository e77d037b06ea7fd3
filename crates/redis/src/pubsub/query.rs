//! [`Query`]: the command `PUBSUB`.

use std::time::Duration;

use bytes::Bytes;

use super::broker::Broker;
use super::topic::{Family, Realm};
use crate::command::{Glob, quoted};
use crate::resp::{ErrorReply, Reply};

const SUBCOMMANDS: [&str; 6] = [
    "CHANNELS",
    "HELP",
    "NUMPAT",
    "NUMSUB",
    "SHARDCHANNELS",
    "SHARDNUMSUB",
];

/// A subcommand of `PUBSUB`.
#[derive(Debug)]
pub enum Query<'a> {
    /// Lists the channels that match the pattern.
    Channels(Family, Glob),
    /// Counts the subscribers of each channel.
    Subscribers(Family, &'a [Bytes]),
    /// Counts the distinct patterns.
    Patterns,
    /// Lists the subcommands.
    Help,
}

impl<'a> Query<'a> {
    /// Parses `args`, which start with the subcommand.
    ///
    /// # Errors
    /// If the subcommand is unknown or has wrong arguments.
    pub fn parse(args: &'a [Bytes]) -> Result<Self, ErrorReply> {
        let name = quoted(&args[0], 128);
        let keyword = name.as_bytes().to_ascii_lowercase();
        let family = match keyword.starts_with(b"shard") {
            true => Family::Sharded,
            false => Family::Channel,
        };
        let problem = match (&*keyword, &args[1..]) {
            (b"channels" | b"shardchannels", []) => {
                return Ok(Self::Channels(family, Glob::new(b"*")?));
            }
            (b"channels" | b"shardchannels", [pattern]) => {
                return Ok(Self::Channels(family, Glob::new(pattern)?));
            }
            (b"numsub" | b"shardnumsub", names) => return Ok(Self::Subscribers(family, names)),
            (b"numpat", []) => return Ok(Self::Patterns),
            (b"help", []) => return Ok(Self::Help),
            (b"numpat" | b"help", _) => format!(
                "wrong number of arguments for 'pubsub|{}' command",
                name.to_lowercase()
            ),
            (b"channels" | b"shardchannels", _) => format!(
                "unknown subcommand or wrong number of arguments for '{name}'. Try PUBSUB HELP."
            ),
            _ => format!("unknown subcommand '{name}'. Try PUBSUB HELP."),
        };
        Err(ErrorReply::new(format!("ERR {problem}")))
    }

    /// Returns the names that the query concerns, with a count if it asks for one. The client sees
    /// only the names in its `realm` that start with `prefix`.
    #[must_use]
    pub fn look_up(
        &self,
        broker: &Broker,
        now: Duration,
        realm: &Realm,
        prefix: &Bytes,
    ) -> Vec<(Bytes, u64)> {
        let list = |family| {
            broker
                .names(now, family, prefix, realm)
                .into_iter()
                .map(|name| (name, 0))
                .collect()
        };
        let count = |family, name: &Bytes| match name.starts_with(prefix) {
            true => broker.subscribers(now, family, name, realm),
            false => 0,
        };
        match self {
            Self::Channels(family, _) => list(*family),
            Self::Patterns => list(Family::Pattern),
            Self::Subscribers(family, names) => names
                .iter()
                .map(|name| (name.clone(), count(*family, name)))
                .collect(),
            Self::Help => Vec::new(),
        }
    }

    /// Turns the result of [`Query::look_up`] into the reply. This step does not need the broker.
    #[must_use]
    pub fn reply(&self, found: Vec<(Bytes, u64)>) -> Reply {
        let found = found.into_iter();
        match self {
            Self::Channels(_, glob) => found
                .map(|(name, _)| name)
                .filter(|name| glob.matches(name))
                .collect(),
            Self::Subscribers(..) => found
                .flat_map(|(name, count)| [Reply::Bulk(name), Reply::count(count)])
                .collect(),
            Self::Patterns => Reply::count(found.len()),
            Self::Help => SUBCOMMANDS
                .iter()
                .map(|name| Reply::bulk(format!("PUBSUB {name}")))
                .collect(),
        }
    }
}
