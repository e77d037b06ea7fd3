//! [`Split`]: divides commands between the shards of a namespace.
//!
//! Most commands use one shard, or treat each key or shard on its own. A block of such commands
//! becomes one program for each shard. One transaction runs these programs, so the block is atomic
//! without reading anything first, and concurrent writes never make it start again.

use std::collections::BTreeMap;

use bytes::Bytes;
use ringwood_strong::model::{ShardId, Sharding};

use crate::command::{Command, Id, Scope};
use crate::resp::Reply;

/// The commands for each shard, and the rules that combine their replies.
#[derive(Debug, Default)]
pub struct Split {
    shards: BTreeMap<ShardId, Vec<Command>>,
    /// For each original command: its rule, and the shard of each of its pieces.
    merges: Vec<(Merge, Vec<ShardId>)>,
}

/// The way in which the replies to the pieces of a command form its reply.
#[derive(Clone, Copy, Debug)]
enum Merge {
    /// There is one piece, or all replies are equal.
    First,
    /// The replies are counts.
    Sum,
    /// The replies are arrays.
    Concatenate,
    /// Each reply is a key or a null.
    AnyKey,
}

impl Split {
    /// Divides `commands`. Returns `None` if a command relates the keys of several shards.
    #[must_use]
    pub fn new(commands: &[Command], sharding: &Sharding) -> Option<Self> {
        let mut split = Self::default();
        for command in commands {
            let (merge, pieces) = divide(command, sharding)?;
            let shards = pieces.iter().map(|(shard, _)| *shard).collect();
            split.merges.push((merge, shards));
            for (shard, piece) in pieces {
                split.shards.entry(shard).or_default().push(piece);
            }
        }
        Some(split)
    }

    /// Returns the commands of each shard, in the order of the shards.
    pub fn shards(&self) -> impl Iterator<Item = (ShardId, &[Command])> {
        (self.shards.iter()).map(|(&shard, commands)| (shard, &commands[..]))
    }

    /// Combines the encoded replies of each of [`shards`](Self::shards) into one reply for each
    /// original command. Returns `None` if a reply is missing or malformed.
    #[must_use]
    pub fn merge(self, replies: Vec<Vec<Bytes>>, seed: u64) -> Option<Vec<Reply>> {
        let replies = replies.into_iter().map(Vec::into_iter);
        let mut replies: BTreeMap<_, _> = self.shards.into_keys().zip(replies).collect();
        let merge = |(merge, shards): (Merge, Vec<ShardId>)| {
            let pieces = shards.iter().map(|shard| replies.get_mut(shard)?.next());
            merge.apply(pieces.collect::<Option<_>>()?, seed)
        };
        self.merges.into_iter().map(merge).collect()
    }
}

fn divide(command: &Command, sharding: &Sharding) -> Option<(Merge, Vec<(ShardId, Command)>)> {
    let spec = command.spec();
    let merge = match spec.id {
        Id::Del | Id::Unlink | Id::Exists | Id::Touch | Id::DbSize => Merge::Sum,
        Id::MGet | Id::Keys => Merge::Concatenate,
        Id::RandomKey => Merge::AnyKey,
        _ => Merge::First,
    };
    if spec.scope == Scope::Database {
        let copies = sharding.shards().map(|shard| (shard, command.clone()));
        return Some((merge, copies.collect()));
    }
    if command.pattern_prefix().is_some() {
        return None;
    }
    let mut shards = command.keys().map(|key| sharding.of_key(key));
    let first = shards.next().unwrap_or_else(|| sharding.first());
    if shards.all(|shard| shard == first) {
        return Some((Merge::First, vec![(first, command.clone())]));
    }
    // `MSET` is not divided, because a shard could refuse its piece while the others apply theirs.
    if matches!(merge, Merge::First) {
        return None;
    }
    let piece = |key: &Bytes| {
        let piece = Command::parse(vec![command.args()[0].clone(), key.clone()]);
        Some((sharding.of_key(key), piece.ok()?))
    };
    Some((merge, command.keys().map(piece).collect::<Option<_>>()?))
}

impl Merge {
    fn apply(self, mut pieces: Vec<Bytes>, seed: u64) -> Option<Reply> {
        if let Some(error) = pieces.iter().find(|piece| piece.starts_with(b"-")) {
            return Some(Reply::Encoded(error.clone()));
        }
        let total = || -> Option<usize> { pieces.iter().map(|one| Some(header(one)?.0)).sum() };
        match self {
            Self::First => pieces.pop().map(Reply::Encoded),
            Self::Sum => total().map(Reply::count),
            Self::Concatenate => {
                let mut all = Vec::new();
                Reply::encode_array_header(total()?, &mut all);
                for piece in &pieces {
                    all.extend_from_slice(header(piece)?.1);
                }
                Some(Reply::Encoded(all.into()))
            }
            Self::AnyKey => {
                pieces.retain(|piece| header(piece).is_some());
                let at = seed.checked_rem(pieces.len() as u64);
                let key = at.and_then(|at| pieces.get(usize::try_from(at).ok()?));
                Some(key.cloned().map_or(Reply::Null, Reply::Encoded))
            }
        }
    }
}

/// Returns the number in the first line of a reply, and the following bytes. A null has no number.
fn header(reply: &[u8]) -> Option<(usize, &[u8])> {
    let end = memchr::memchr(b'\r', reply)?;
    let number = str::from_utf8(reply.get(1..end)?).ok()?.parse().ok()?;
    Some((number, reply.get(end + 2..)?))
}
