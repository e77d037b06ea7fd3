//! Checks writes before anything is done about them.

use std::num::NonZeroUsize;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_lsm::ReadTier;
use ringwood_types::{
    Context, Hlc, Incarnation, NamespaceId, Object, PartitionId, Past, Record, RecordHead, Sibling,
    context,
};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::error::NodeError;
use crate::namespace::{ConflictPolicy, Namespace, Policy, TTL_SECONDS_MAX};
use crate::node::Shared;
use crate::request::context_token;
use crate::request::limits::check_key;
use crate::request::siblings::{Change, What};
use crate::request::{Put, Ttl};
use crate::storage::{self, Write};

impl Shared {
    /// Counts what a request costs against its namespace's rate, where it has one.
    pub(crate) fn admit(&self, namespace: &Namespace, cost: u64) -> Result<(), NodeError> {
        let Some(limit) = namespace.policy().requests_per_second else {
            return Ok(());
        };
        // The time of requests stands still while the wall clock is set back.
        let now = self.clock.monotonic();
        let share = namespace.share.ask(limit, cost);
        let taken = namespace.requests.take(share, cost, now);
        taken.map_err(|retry_after| {
            self.counters.requests_limited.add(1);
            NodeError::RateLimited {
                name: namespace.name().into(),
                limit,
                retry_after,
            }
        })
    }

    /// What makes a key's value shorter is taken from a full namespace too: it is how one gets room.
    fn check_room(
        &self,
        namespace: &Namespace,
        put: &Put,
        tier: ReadTier,
    ) -> Result<(), NodeError> {
        let Some(limit) = namespace.policy().bytes_max else {
            return Ok(());
        };
        let bytes = namespace.bytes.bytes();
        if bytes < limit {
            return Ok(());
        }
        if let Some(by) = self.shorter_by(namespace, put, tier)? {
            namespace.bytes.shorten(by.get());
            return Ok(());
        }
        self.counters.puts_over_quota.add(1);
        Err(NodeError::QuotaExceeded {
            name: namespace.name().into(),
            bytes,
            limit,
        })
    }

    /// By how much a put takes less room than what it replaces; `None`: it does not.
    fn shorter_by(
        &self,
        namespace: &Namespace,
        put: &Put,
        tier: ReadTier,
    ) -> Result<Option<NonZeroUsize>, NodeError> {
        if namespace.policy().conflicts.keeps_siblings() {
            return Ok(None); // what it replaces may be elsewhere
        }
        let len = |value: &[u8], kind: Option<&str>| value.len() + kind.map_or(0, str::len);
        let stored = self.store.get(namespace, &put.key, tier)?;
        Ok(stored.and_then(|stored| {
            let before = len(stored.value(), stored.content_type());
            let after = len(&put.value, put.content_type.as_deref());
            NonZeroUsize::new(before.saturating_sub(after))
        }))
    }

    /// Checks a put. Where the namespace is full, that reads the key: `tier` may not suffice for it.
    pub(crate) fn check_put<'a>(
        &self,
        namespace: &Namespace,
        put: &'a Put,
        now: UnixMillis,
        tier: ReadTier,
    ) -> Result<Write<'a>, NodeError> {
        check_key(&put.key)?;
        let policy = namespace.policy();
        let of_namespace = policy
            .value_len_max
            .map(|limit| usize::try_from(limit).unwrap_or(usize::MAX));
        let limit = of_namespace
            .unwrap_or(usize::MAX)
            .min(self.limits.value_len_max);
        let limit = match policy.conflicts.keeps_siblings() {
            true => limit.min(storage::SIBLINGS_LEN_MAX),
            false => limit,
        };
        if put.value.len() > limit {
            return Err(NodeError::ValueTooLarge {
                len: put.value.len(),
                limit,
            });
        }
        let content_type = put.content_type.as_deref().unwrap_or_default();
        check_content_type(content_type)?;
        // INVARIANT clocks-2.
        let deadline = deadline(put.ttl, policy, self.store.lead().not_behind(now))?;
        let partition = self.store.partition(namespace, &put.key);
        let context = time_read(put.context.as_deref(), (namespace.id(), partition))?;
        self.check_room(namespace, put, tier)?;
        Ok(Write {
            partition,
            key: &put.key,
            change: storage::Change::Put {
                value: &put.value,
                content_type,
                deadline,
            },
            context,
        })
    }

    pub(crate) fn check_delete<'a>(
        &self,
        namespace: &Namespace,
        key: &'a [u8],
        context: Option<&str>,
    ) -> Result<Write<'a>, NodeError> {
        check_key(key)?;
        let partition = self.store.partition(namespace, key);
        let context = time_read(context, (namespace.id(), partition))?;
        Ok(Write {
            partition,
            key,
            change: storage::Change::Delete,
            context,
        })
    }
}

/// The same where concurrent writes stay: what becomes of the key, and in which partition it is.
impl Shared {
    pub(crate) fn check_put_sibling(
        &self,
        namespace: &Namespace,
        put: &Put,
        now: UnixMillis,
        tier: ReadTier,
    ) -> Result<(PartitionId, Change), NodeError> {
        let bare = Put {
            context: None,
            ..put.clone()
        };
        let write = self.check_put(namespace, &bare, now, tier)?;
        let partition = write.partition;
        let conflicts = namespace.policy().conflicts;
        if conflicts.has_sets() {
            check_element(namespace, &put.key)?;
        }
        let is_to_end = matches!(put.ttl, Ttl::Seconds(_));
        if is_to_end && conflicts == ConflictPolicy::GSet {
            let keeps = "keeps sets that only grow: their elements do not expire";
            return Err(other_kind(namespace, keeps));
        }
        let what = if conflicts.counts() {
            refuse_context(namespace, put.context.as_deref())?;
            if is_to_end {
                let keeps = "keeps counters, which do not expire; leave the time to live out";
                return Err(other_kind(namespace, keeps));
            }
            let number = std::str::from_utf8(&put.value).ok();
            let number = number.and_then(|text| text.trim().parse::<i128>().ok());
            let number = number.ok_or_else(|| {
                other_kind(namespace, "keeps counters: their values are whole numbers")
            })?;
            // What several nodes have counted may be more than one can.
            What::Set(i64::try_from(number).map_err(|_| NodeError::CounterOverflow)?)
        } else {
            What::Put {
                value: put.value.clone(),
                content_type: put.content_type.clone().unwrap_or_default(),
                deadline: write.deadline(),
            }
        };
        let read = self.read_before(namespace, partition, &put.key, put.context.as_deref())?;
        // An element that is added has nothing to say of what was there.
        let read = read.filter(|_| !conflicts.has_sets());
        Ok((
            partition,
            Change {
                what,
                read,
                id: None,
            },
        ))
    }

    pub(crate) fn check_delete_sibling(
        &self,
        namespace: &Namespace,
        key: &[u8],
        context: Option<&str>,
    ) -> Result<(PartitionId, Change), NodeError> {
        let partition = self.check_delete(namespace, key, None)?.partition;
        let only_grow = "keeps what only grows: nothing of it is deleted";
        match namespace.policy().conflicts {
            ConflictPolicy::GCounter | ConflictPolicy::GSet => {
                return Err(other_kind(namespace, only_grow));
            }
            ConflictPolicy::PnCounter => refuse_context(namespace, context)?,
            _ => {}
        }
        let what = What::Delete;
        let read = self.read_before(namespace, partition, key, context)?;
        Ok((
            partition,
            Change {
                what,
                read,
                id: None,
            },
        ))
    }

    pub(crate) fn check_count(
        &self,
        namespace: &Namespace,
        key: &[u8],
        (by, id): (i64, Option<&[u8]>),
        actor: Option<Incarnation>,
    ) -> Result<(PartitionId, Change), NodeError> {
        let partition = self.check_delete(namespace, key, None)?.partition;
        let policy = namespace.policy();
        if !policy.conflicts.counts() {
            return Err(other_kind(
                namespace,
                "keeps no counters; make one with the policy {\"conflicts\":\"pn-counter\"}",
            ));
        }
        if policy.conflicts == ConflictPolicy::GCounter && by < 0 {
            return Err(other_kind(namespace, "keeps counters that only grow"));
        }
        if let Some(actor) = actor
            && !self.actors(partition)?.iter().any(|(_, one)| *one == actor)
        {
            return Err(NodeError::ActorGone);
        }
        let what = What::Count(by, actor);
        // Of a namespace and a key of its own.
        let id = id.map(|id| {
            let id = [key, &key.len().to_le_bytes(), id].concat();
            xxh3_128_with_seed(&id, namespace.id().get().into())
        });
        let read = None;
        Ok((partition, Change { what, read, id }))
    }

    /// What a client has read of a key before it changes it.
    fn read_before(
        &self,
        namespace: &Namespace,
        partition: PartitionId,
        key: &[u8],
        context: Option<&str>,
    ) -> Result<Option<Past>, NodeError> {
        let secret = &self.identity.secret;
        let read =
            context.map(|token| context_token::take_back(secret, namespace, partition, key, token));
        Ok(read.transpose()?)
    }
}

fn other_kind(namespace: &Namespace, keeps: &'static str) -> NodeError {
    NodeError::OtherKind {
        name: namespace.name().into(),
        keeps,
    }
}

fn refuse_context(namespace: &Namespace, context: Option<&str>) -> Result<(), NodeError> {
    match context {
        None => Ok(()),
        Some(_) => Err(other_kind(
            namespace,
            "keeps counters, which are set and deleted as they stand; leave the context out",
        )),
    }
}

/// An element of a set has the key of the set before a zero byte.
fn check_element(namespace: &Namespace, key: &[u8]) -> Result<(), NodeError> {
    match key.iter().position(|&byte| byte == 0) {
        Some(1..) => Ok(()),
        _ => Err(other_kind(
            namespace,
            "keeps sets; add to one below …/sets/",
        )),
    }
}

/// Checks what a user, or another node, says that bytes are.
pub(crate) fn check_content_type(content_type: &str) -> Result<(), NodeError> {
    let limit = Record::CONTENT_TYPE_LEN_MAX;
    let printable = |byte: u8| byte == b' ' || byte.is_ascii_graphic();
    if content_type.len() <= limit && content_type.bytes().all(printable) {
        Ok(())
    } else {
        Err(NodeError::InvalidContentType { limit })
    }
}

/// Up to when a client has read a key. Whoever read it where siblings stay says so by versions, which tell of
/// no time.
fn time_read(
    token: Option<&str>,
    (namespace, partition): (NamespaceId, PartitionId),
) -> Result<Hlc, NodeError> {
    let context = token.map(|token| context::decode(token, namespace, partition));
    Ok(match context.transpose()? {
        Some(Context::Time(time)) => time,
        Some(Context::Past(_)) | None => Hlc::ZERO,
    })
}

/// Whether a record that another node sends is a version of a key: nobody vouches for it.
pub(crate) fn is_version(record: &[u8], deadline: Option<UnixMillis>) -> bool {
    let Ok(head) = RecordHead::decode(record) else {
        return false;
    };
    let content_type = std::str::from_utf8(&record[head.content_type()]);
    // Counters begin with 1; and a tombstone that expires would bring back what it deletes.
    head.version.dot.counter > 0
        && !(head.is_tombstone() && deadline.is_some())
        && content_type.is_ok_and(|text| check_content_type(text).is_ok())
}

/// The same of a record as its namespace keeps them: where concurrent writes stay, with all versions of the key.
pub(crate) fn is_stored(
    namespace: &Namespace,
    record: &Bytes,
    deadline: Option<UnixMillis>,
) -> bool {
    if !namespace.policy().conflicts.keeps_siblings() {
        return is_version(record, deadline);
    }
    let is_sound =
        |one: &Sibling| one.dot().counter > 0 && check_content_type(&one.content_type).is_ok();
    Object::is_stored(record)
        && Object::decode(record, None)
            .is_ok_and(|object| !object.is_empty() && object.siblings().iter().all(is_sound))
}

fn deadline(ttl: Ttl, policy: &Policy, now: UnixMillis) -> Result<Option<UnixMillis>, NodeError> {
    let seconds = match ttl {
        Ttl::Never => None,
        Ttl::Default => policy.default_ttl,
        Ttl::Seconds(seconds @ 1..=TTL_SECONDS_MAX) => Some(seconds.unsigned_abs()),
        Ttl::Seconds(seconds) => {
            return Err(NodeError::InvalidTtl {
                seconds,
                limit: TTL_SECONDS_MAX,
            });
        }
    };
    Ok(seconds.map(|seconds| now.saturating_add(seconds.saturating_mul(1000))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_to_live_are_checked_at_their_limits() {
        let policy = Policy {
            default_ttl: Some(7),
            ..Policy::default()
        };
        let deadline = |ttl| deadline(ttl, &policy, 1000);
        assert_eq!(deadline(Ttl::Default).unwrap(), Some(8000));
        assert_eq!(deadline(Ttl::Never).unwrap(), None);
        assert_eq!(deadline(Ttl::Seconds(1)).unwrap(), Some(2000));
        let longest = deadline(Ttl::Seconds(TTL_SECONDS_MAX)).unwrap();
        assert_eq!(longest, Some(1000 + 3_155_760_000_000));
        for seconds in [0, -1, i64::MIN, TTL_SECONDS_MAX + 1, i64::MAX] {
            assert!(matches!(
                deadline(Ttl::Seconds(seconds)),
                Err(NodeError::InvalidTtl { .. })
            ));
        }
    }

    #[test]
    fn content_types_are_short_printable_text() {
        check_content_type("").unwrap();
        check_content_type("text/plain; charset=utf-8").unwrap();
        check_content_type(&"x".repeat(255)).unwrap();
        for bad in ["a\nb", "ä", "\u{7f}", &"x".repeat(256)] {
            assert!(check_content_type(bad).is_err());
        }
    }
}
