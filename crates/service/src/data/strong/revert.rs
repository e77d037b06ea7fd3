//! Returns the keys of a prefix to an earlier moment, one page for each request.
//!
//! A revert must make only the changes that its preview has shown, and neither the server nor the client
//! can hold a list of them. A *plan* therefore has two times: the target, and the start of the preview.
//! The past never changes, so the difference between those moments is the same whenever it is computed.
//! A step reads one page at each of them and one of the present, and compares the three.
//!
//! Every write requires the revision that its key had at the start of the preview. A step thus never
//! overwrites a later write, and can be repeated after any error.
//!
//! # Format
//! A plan is the cursor of its first step. A cursor is base64url of the fields of `Position`. It needs
//! no signature, because the authorized prefix of the request limits its effect.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use futures_util::future::join_all;
use ringwood_api::error::{Code, Outcome};
use ringwood_api::json::SkipReason;
use ringwood_env::UnixMillis;
use ringwood_node::Scan;
use ringwood_strong::model::{
    Check, Condition, Expiry, Item, Kind, Operation, Put, Record, Revision, Transaction,
};
use ringwood_types::NamespaceId;
use ringwood_wire::{Encoded, encoded_fields};

use super::Strong;
use super::past_time::PastTime;
use super::writes::StrongWrite;
use crate::context::RequestContext;
use crate::error::{Result, ServiceError};
use crate::guard::{Guard, Risk};

/// The most keys that one step reads from each moment.
const PAGE_KEYS: usize = 1000;
/// The most keys that one step of a revert reports.
pub const REVERT_KEYS_MAX: usize = 3 * PAGE_KEYS;
/// The size at which the page of one moment ends, in bytes.
const PAGE_LEN: usize = 1 << 20;

/// A request for one step of a revert.
#[derive(Clone, Debug)]
pub struct Revert {
    /// The prefix of the keys. It must be empty if `all` is set, and only then.
    pub prefix: Bytes,
    /// Whether to revert all keys.
    pub all: bool,
    /// The moment to return to.
    pub to: PastTime,
    /// Whether to list the changes without making them.
    pub dry_run: bool,
    /// The cursor of the previous step, or else the plan of a dry run.
    pub cursor: Option<String>,
    /// The number of keys to read from each moment.
    pub limit: Option<u32>,
}

/// The result of one step of a revert.
#[derive(Debug)]
pub struct RevertStep {
    /// The moment to which the keys return.
    pub to: UnixMillis,
    /// The cursor that starts the same revert again.
    pub plan: String,
    /// The keys that differ from that moment, in order.
    pub changes: Vec<(Bytes, Reversal)>,
    /// The cursor for the next step, or `None` after the last one.
    pub cursor: Option<String>,
}

/// The effect of a revert on one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reversal {
    /// The key gets its old value back.
    Restore,
    /// The key was deleted since, and is created again.
    Recreate,
    /// The key was created since, and is deleted.
    Delete,
    /// The key stays as it is.
    Skip(SkipReason),
}

/// A plan, with the key at which a step starts.
struct Position {
    namespace: NamespaceId,
    to: UnixMillis,
    /// The duration from which `to` was resolved.
    ago: Option<u64>,
    planned_at: UnixMillis,
    prefix: Bytes,
    start: Bytes,
}

encoded_fields!(Position {
    namespace,
    to,
    ago,
    planned_at,
    prefix,
    start
});

/// The records of a key at the target, at the start of the preview, and now.
type States = [Option<Record>; 3];

/// A key that differs from its target.
struct Difference {
    key: Bytes,
    reversal: Reversal,
    /// The write that remains to be made, with its condition.
    write: Option<(Condition, Operation)>,
}

impl Revert {
    /// Checks that an unset variable in a script has not selected all keys.
    pub(crate) fn check_selection(&self) -> Result<()> {
        if self.all == self.prefix.is_empty() {
            return Ok(());
        }
        let detail = "a revert needs either a prefix that is not empty, or the option `all`";
        Err(ServiceError::new(Code::ParameterInvalid, detail))
    }
}

impl Strong<'_> {
    /// Takes one step of a revert. It passes the resolved target to `on_resolved` before it writes.
    ///
    /// # Errors
    /// Those of [`Strong::scan_at`] and [`Strong::transact`]. After an unknown outcome, some keys of the
    /// step may be reverted.
    pub async fn revert(
        self,
        context: &RequestContext<'_>,
        request: Revert,
        on_resolved: impl FnOnce(UnixMillis),
    ) -> Result<RevertStep> {
        self.require_versions()?;
        let mut position = self.revert_position(&request)?;
        on_resolved(position.to);
        if !request.dry_run {
            self.check_reversible(&request)?;
        }
        let limit = request.limit.map_or(PAGE_KEYS, |limit| limit as usize);
        let (states, next) = self.read_states(context, &position, limit).await?;
        let now = self.node().majority_time().latest;
        let compare = |(key, states)| Difference::of(key, states, now);
        let mut differences = Vec::from_iter(states.into_iter().filter_map(compare));
        if !request.dry_run {
            let written = self.write_differences(context, &mut differences).await;
            written.map_err(explain_quota)?;
        }
        let changes = differences.into_iter().map(|one| (one.key, one.reversal));
        let to = position.to;
        let mut encode = |start: Bytes| {
            position.start = start;
            URL_SAFE_NO_PAD.encode(position.to_vec())
        };
        Ok(RevertStep {
            to,
            plan: encode(Bytes::new()),
            changes: changes.collect(),
            cursor: next.map(encode),
        })
    }

    /// Refuses a revert that could empty a protected namespace, or delete values without keeping them.
    fn check_reversible(self, request: &Revert) -> Result<()> {
        if request.all {
            Guard::check(
                self.backend,
                Risk::Namespace(self.namespace, "reverted as a whole"),
            )?;
        }
        if self.node().engine().is_disk_full() {
            let detail = "the disk is full, so a revert could not keep the values that it deletes; free space first";
            return Err(ServiceError::new(Code::DiskFull, detail));
        }
        Ok(())
    }

    fn revert_position(self, request: &Revert) -> Result<Position> {
        let ago = match request.to {
            PastTime::Ago(millis) => Some(millis),
            PastTime::At(_) => None,
        };
        let Some(cursor) = &request.cursor else {
            return Ok(Position {
                namespace: self.namespace.id(),
                to: self.resolve(request.to)?,
                ago,
                planned_at: self.resolve(PastTime::Ago(0))?,
                prefix: request.prefix.clone(),
                start: Bytes::new(),
            });
        };
        let bytes = URL_SAFE_NO_PAD.decode(cursor).unwrap_or_default();
        let position = Position::decode(&bytes).ok().filter(|position| {
            position.namespace == self.namespace.id()
                && position.prefix == request.prefix
                && request.to.may_mean(position.to)
                && (ago.is_none() || ago == position.ago)
        });
        position.ok_or_else(|| {
            let detail =
                "the plan or cursor is not from a revert of this namespace, prefix and time";
            ServiceError::new(Code::CursorInvalid, detail)
        })
    }

    /// Reads the keys that the pages of all three moments cover. Also returns the start of the next step.
    async fn read_states(
        self,
        context: &RequestContext<'_>,
        position: &Position,
        limit: usize,
    ) -> Result<(BTreeMap<Bytes, States>, Option<Bytes>)> {
        let mut scan = Scan {
            prefix: Some(position.prefix.clone()),
            start: Some(position.start.clone()),
            limit: limit.min(PAGE_KEYS).min(self.node().page_entries_max()),
            len_max: Some(PAGE_LEN.min(self.node().page_len_max() / 3)),
            ..Scan::default()
        };
        let mut states = BTreeMap::<Bytes, States>::new();
        let moments = [Some(position.to), Some(position.planned_at), None];
        for (index, time) in moments.into_iter().enumerate() {
            let request = self.scan_request(scan.clone())?;
            let page = self.page_at(context, request, time).await?;
            if page.cursor.is_some() {
                scan.end.clone_from(&page.token.range().end);
                debug_assert!(scan.end > scan.start, "a page covers at least one key");
            }
            for Item { key, record } in page.items {
                states.entry(key).or_default()[index] = Some(record);
            }
        }
        states.retain(|key, _| scan.end.as_ref().is_none_or(|end| key < end));
        Ok((states, scan.end))
    }

    /// Makes the writes, with separate transactions for each shard.
    async fn write_differences(
        self,
        context: &RequestContext<'_>,
        differences: &mut [Difference],
    ) -> Result<()> {
        let layout = self.layout();
        let mut shards = BTreeMap::<_, Vec<&mut Difference>>::new();
        for one in differences.iter_mut().filter(|one| one.write.is_some()) {
            shards
                .entry(layout.sharding.of_key(&one.key))
                .or_default()
                .push(one);
        }
        let operation = format!("Revert in namespace {}", self.namespace.name());
        let guard = Guard::report(self.backend, context, operation);
        let mut parts = Vec::new();
        for part in shards.into_values() {
            parts.push(self.write_part(context, part));
        }
        let results = join_all(parts).await;
        let may_have_written = results.iter().any(|result| match result {
            Ok(has_written) => *has_written,
            Err(error) => error.outcome() != Outcome::NotApplied,
        });
        let result = match results.into_iter().find_map(Result::err) {
            Some(error) if may_have_written => Err(error.with_outcome(Outcome::Unknown)),
            Some(error) => Err(error),
            None => Ok(()),
        };
        guard.finish_if(&result, |()| may_have_written);
        result
    }

    /// Halves a transaction until it fits and its conditions hold. Returns whether any key was written.
    async fn write_part(
        self,
        context: &RequestContext<'_>,
        part: Vec<&mut Difference>,
    ) -> Result<bool> {
        let mut has_written = false;
        let mut pending = vec![part];
        while let Some(mut part) = pending.pop() {
            let (conditions, then) = part.iter().filter_map(|one| one.write.clone()).unzip();
            let transaction = Transaction {
                conditions,
                then,
                ..Transaction::default()
            };
            match self
                .commit(context, transaction, StrongWrite::default())
                .await
            {
                Ok(verdict) if verdict.succeeded() => has_written = true,
                Ok(_) if part.len() == 1 => part[0].reversal = Reversal::Skip(SkipReason::Changed),
                Err(error) if part.len() == 1 || error.code() != Code::TransactionTooLarge => {
                    let outcome = if has_written {
                        Outcome::Unknown
                    } else {
                        error.outcome()
                    };
                    return Err(error.with_outcome(outcome));
                }
                _ => {
                    pending.push(part.split_off(part.len() / 2));
                    pending.push(part);
                }
            }
        }
        Ok(has_written)
    }
}

impl Difference {
    /// Returns `None` if the key needs neither a write nor a report.
    fn of(key: Bytes, [target, planned, present]: States, now: UnixMillis) -> Option<Self> {
        let revision = revision_of(planned.as_ref());
        let reversal = Reversal::between(target.as_ref(), planned.as_ref(), now);
        let (reversal, write) = match reversal {
            // An earlier attempt at this step may have made the write.
            _ if is_same(target.as_ref(), present.as_ref()) => (reversal?, None),
            Some(skip @ Reversal::Skip(_)) => (skip, None),
            _ if revision != revision_of(present.as_ref()) => {
                (Reversal::Skip(SkipReason::Changed), None)
            }
            _ => {
                let condition = Condition::Key {
                    key: key.clone(),
                    check: Check::revision(revision),
                };
                (reversal?, Some((condition, restoring(key.clone(), target))))
            }
        };
        Some(Self {
            key,
            reversal,
            write,
        })
    }
}

impl Reversal {
    /// Chooses how a key gets from the record `planned` to `target`, unless the two are the same.
    fn between(target: Option<&Record>, planned: Option<&Record>, now: UnixMillis) -> Option<Self> {
        let either = |has: fn(&Record) -> bool| target.is_some_and(has) || planned.is_some_and(has);
        Some(match (target, planned) {
            _ if is_same(target, planned) => return None,
            // Replacing a value that is not kept could not be undone.
            _ if either(|record| !record.is_kept()) => Self::Skip(SkipReason::NotKept),
            // A revert must neither break a lock nor bring one back without its holder.
            _ if either(|record| record.lease.is_some()) => Self::Skip(SkipReason::Leased),
            (Some(old), _) if old.is_overdue(now) => Self::Skip(SkipReason::Expired),
            (Some(_), Some(_)) => Self::Restore,
            (Some(_), None) => Self::Recreate,
            (None, _) => Self::Delete,
        })
    }
}

/// Adds the remedy for a full quota. Deleting keys would not help, and a shorter window would lose the target.
fn explain_quota(error: ServiceError) -> ServiceError {
    if error.code() != Code::QuotaExceeded {
        return error;
    }
    let detail = "the namespace has reached its quota, including past versions; raise bytes_max";
    ServiceError::new(error.code(), detail).with_outcome(error.outcome())
}

/// Returns the operation that gives `key` the record `target`.
fn restoring(key: Bytes, target: Option<Record>) -> Operation {
    let Some(record) = target else {
        return Operation::Delete { key };
    };
    let put = Put {
        key,
        value: record.value,
        content_type: record.content_type,
        expiry: record
            .expires_at
            .map_or(Expiry::Never, |time| Expiry::At { time }),
        lease: None,
    };
    Operation::Put { put }
}

fn revision_of(record: Option<&Record>) -> Revision {
    record.map_or(Revision::NONE, |record| record.revision)
}

/// Returns whether two states of a key have the same content.
fn is_same(one: Option<&Record>, other: Option<&Record>) -> bool {
    revision_of(one) == revision_of(other)
        || one.zip(other).is_some_and(|(one, other)| {
            one.kind() == Kind::PLAIN
                && other.kind() == Kind::PLAIN
                && one.value == other.value
                && one.content_type == other.content_type
                && one.expires_at == other.expires_at
                && one.lease == other.lease
        })
}
