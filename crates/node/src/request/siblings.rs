//! The client's view of multi-value keys: siblings, counters and sets (CRDTs).
//!
//! A multi-value key keeps every concurrent version. A read returns the live versions, or their
//! total if the key is a counter. This module turns the stored versions into reply entries, and a
//! validated client write into the draft that the origin replica assigns a version to.
//!
//! If no replica is available, other nodes may hold a write as an *intent* and deliver it later.
//! Contexts can name such an intent, and versions keep a *receipt* of it, so that a second delivery has
//! no effect. All intents up to the *intent floor* have been delivered.

use std::num::NonZeroU64;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_protocol::causality::receipts::{IntentName, Receipts, read_context, without_marks};
use ringwood_protocol::intents::OwnerlessFailure;
use ringwood_types::counter::Window;
use ringwood_types::{
    CausalHistory, ContextToken, Dot, Hlc, Incarnation, Kind, Object, PartitionId, Sibling,
    Version, counter,
};
use xxhash_rust::xxh3::xxh3_64;

use crate::cursor::Secret;
use crate::error::NodeError;
use crate::namespace::{ConflictPolicy, Namespace};
use crate::request::context_token;
use crate::storage::large::is_manifest;
use crate::storage::{CounterDraft, CounterRead, Draft, Entry, RECEIPTS_MAX};

/// A validated write to a multi-value key.
#[derive(Clone, Debug)]
pub(crate) struct MultiValueWrite {
    pub(crate) partition: PartitionId,
    pub(crate) operation: Operation,
    /// The causal context that the client sent, if any.
    pub(crate) context: Option<CausalHistory>,
    /// The hashed idempotency id of an increment.
    pub(crate) id: Option<u128>,
}

/// The operation of a [`MultiValueWrite`].
#[derive(Clone, Debug)]
pub(crate) enum Operation {
    Put {
        value: Bytes,
        content_type: String,
        deadline: Option<UnixMillis>,
    },
    Delete,
    /// Adds to a counter.
    Increment {
        by: i64,
        /// The only incarnation that may apply the increment.
        actor: Option<Incarnation>,
        /// The expiry time of the counter, if this increment creates it.
        deadline: Option<UnixMillis>,
    },
    /// Sets the total and the expiry time of a counter. Concurrent increments are added to that total.
    SetCounter {
        total: i64,
        deadline: Option<UnixMillis>,
    },
}

/// The version of a draft or another placeholder. It precedes all minted versions.
pub(crate) const UNASSIGNED: Version = Version::new(
    Hlc::ZERO,
    Dot {
        incarnation: Incarnation::new(0),
        counter: 0,
    },
);

impl MultiValueWrite {
    /// Returns whether this is an increment, whose reply carries the new total.
    pub(crate) fn is_increment(&self) -> bool {
        matches!(self.operation, Operation::Increment { .. })
    }

    /// Returns whether the coordinator must read the key before it writes.
    ///
    /// A delete must cover the writes that were acknowledged before it, and a counter operation
    /// needs the current total (`docs/internals/causality.md`, rules 6 and 19). `is_strict` is true if the
    /// write level is more than one replica.
    pub(crate) fn reads_first(&self, conflicts: ConflictPolicy, is_strict: bool) -> bool {
        let is_delete = matches!(self.operation, Operation::Delete);
        let is_set_removal = conflicts.has_sets() && self.context.is_some();
        conflicts.counts() || is_delete && (is_strict && self.context.is_none() || is_set_removal)
    }

    /// Checks that the write can be stored as an intent (`docs/internals/causality.md`, rule 25).
    pub(crate) fn check_ownerless(
        &self,
        conflicts: ConflictPolicy,
    ) -> Result<(), OwnerlessFailure> {
        let names = self.context.iter().flat_map(IntentName::all_in);
        // A replica cannot refuse an acknowledged intent, so the limit of a context applies here.
        let is_too_long = self
            .context
            .as_ref()
            .is_some_and(|read| read.len() > CausalHistory::DOTS_MAX);
        match &self.operation {
            _ if is_too_long || names.count() >= RECEIPTS_MAX => {
                Err(OwnerlessFailure::ContextTooLong)
            }
            Operation::Put { content_type, .. } if !is_manifest(Some(content_type)) => Ok(()),
            Operation::Delete if !self.reads_first(conflicts, true) => Ok(()),
            Operation::Increment { actor: None, .. } if self.id.is_none() => Ok(()),
            // An earlier attempt may have been counted, and its id may expire before the delivery.
            Operation::Increment { .. } => Err(OwnerlessFailure::NeedsActor),
            _ => Err(OwnerlessFailure::NeedsVersions),
        }
    }

    /// Checks the write against `known`, the versions that the coordinator has read.
    ///
    /// # Errors
    /// If a counter cannot be set to the requested total.
    pub(crate) fn check_known(
        &self,
        namespace: &Namespace,
        known: &Object,
    ) -> Result<(), NodeError> {
        let Operation::SetCounter { total, deadline } = self.operation else {
            return Ok(());
        };
        let Some(by) = distance(known, total, deadline) else {
            return Ok(());
        };
        if by < 0 && namespace.policy().conflicts == ConflictPolicy::GCounter {
            return Err(NodeError::WrongNamespaceType {
                name: namespace.name().into(),
                reason: "stores grow-only counters, and this counter is already greater",
            });
        }
        match i64::try_from(by) {
            Ok(_) => Ok(()),
            Err(_) => Err(NodeError::CounterOverflow),
        }
    }

    /// Builds the draft for the origin replica. `known` is the result of the preceding read, if
    /// there was one, and `floor` is an intent floor from before that read.
    pub(crate) fn draft(
        &self,
        key: &[u8],
        conflicts: ConflictPolicy,
        known: Option<&Object>,
        floor: Hlc,
    ) -> Draft {
        let read = match (known, &self.context) {
            (None, read) => read.clone(),
            (Some(known), None) => Some(read_context(known.context())),
            (Some(known), Some(read)) => Some(context_of_element(key, known, read, floor)),
        };
        let is_delete = matches!(self.operation, Operation::Delete);
        // Adding an element again supersedes the stored versions of that element.
        let replaces_all = read.is_none() && (is_delete || conflicts.has_sets());
        let blank = Sibling::tombstone(UNASSIGNED, read.unwrap_or_default());
        let known = known.map_or_else(Object::new, Object::clone);
        let mut restart = None;
        let delete = |blank| Sibling {
            value: counter::tombstone_value(&known).into(),
            ..blank
        };
        let sibling = match &self.operation {
            Operation::Put {
                value,
                content_type,
                deadline,
            } => Sibling {
                kind: Kind::Live,
                value: value.clone(),
                content_type: content_type.clone(),
                deadline: *deadline,
                ..blank
            },
            Operation::Delete => delete(blank),
            &Operation::Increment { by, deadline, .. } => increment(by, deadline),
            &Operation::SetCounter { total, deadline } => match distance(&known, total, deadline) {
                Some(by) => {
                    let by = i64::try_from(by).expect("check_known rejects larger differences");
                    increment(by, deadline)
                }
                None => {
                    restart = Some(CounterDraft::Restart(increment(total, deadline)));
                    delete(blank)
                }
            },
        };
        Draft {
            sibling,
            replaces_all,
            id: self.id,
            intent: None,
            actor: match self.operation {
                Operation::Increment { actor, .. } => actor,
                _ => None,
            },
            counter: restart,
        }
    }
}

/// Adds the coordinator's read to the draft of an increment if it can affect the expiry. `time` is
/// that of the read.
///
/// A delete affects it too, because the origin may still hold a deleted sum that expires.
pub(crate) fn attach_read(draft: &mut Draft, known: &Object, time: UnixMillis) {
    let matters = |one: &Sibling| one.deadline.is_some() || one.kind == Kind::Tombstone;
    let mut all = known.siblings().iter().chain([&draft.sibling]);
    if draft.sibling.kind == Kind::Counted && all.any(matters) {
        let versions = known.clone();
        draft.counter = Some(CounterDraft::Join(CounterRead { versions, time }));
    }
}

/// Returns the increment that takes the counter to `total`. Returns `None` if a sum has another expiry
/// time than `deadline`, so that the counter must be deleted and started again.
fn distance(known: &Object, total: i64, deadline: Option<UnixMillis>) -> Option<i128> {
    let fits = |one: &Sibling| one.kind != Kind::Counted || one.deadline == deadline;
    let by = i128::from(total) - counter::value(known, 0).unwrap_or(0);
    known.siblings().iter().all(fits).then_some(by)
}

/// Returns the draft version of an increment.
fn increment(by: i64, deadline: Option<UnixMillis>) -> Sibling {
    let cutoff = 0;
    let window = deadline.map(|deadline| Window { deadline, cutoff });
    let value = counter::increment(&Object::new(), UNASSIGNED.dot.incarnation, 0, by, window);
    Sibling {
        kind: Kind::Counted,
        deadline,
        value: value.expect("a first increment cannot overflow").into(),
        ..Sibling::tombstone(UNASSIGNED, CausalHistory::new())
    }
}

/// Returns the causal context for a page of set elements, or `None` if they have more versions than
/// a context can hold.
///
/// Each dot is listed individually. A version vector entry would also cover versions of elements
/// outside the page. The receipt of an ownerless addition stands for its dot,
/// which changes if the intent is applied again.
pub(crate) fn context_of_set<'a>(
    elements: impl Iterator<Item = (&'a [u8], &'a Object)>,
) -> Option<CausalHistory> {
    let mut context = CausalHistory::new();
    for (key, element) in elements {
        for one in element.siblings() {
            if context.len() == CausalHistory::DOTS_MAX {
                return None;
            }
            match IntentName::all_in(&one.past).find(|&name| adds(name, key)) {
                Some(name) => name.add_receipt_to(&mut context),
                None => context.add_single(one.base()),
            }
        }
    }
    Some(context)
}

/// Returns the part of a set's context `read` that concerns the element `key`, whose versions are
/// `known`. It adds the versions that those have superseded, which a set's context omits.
fn context_of_element(
    key: &[u8],
    known: &Object,
    read: &CausalHistory,
    floor: Hlc,
) -> CausalHistory {
    let receipts = Receipts::of(read);
    let is_read = |one: &Sibling| read.covers(one.base()) || receipts.lists(one);
    let mut found = read_context(known.context_of_those(is_read));
    // If the version of an addition is lost, the senior replica must cancel its intent.
    let mut stored: Receipts = known.siblings().iter().collect();
    stored.compact(floor);
    let listed = receipts.listed().iter().copied();
    let missing = listed.filter(|&name| adds(name, key) && !stored.covers(name));
    let superseded = Receipts::of(&found);
    let named = IntentName::all_in(read).filter(|name| !superseded.listed().contains(name));
    for name in missing.chain(named) {
        name.add_to(&mut found);
    }
    found
}

/// Returns the nonce of an intent that adds the set element `key`. Its upper half is a hash of the
/// key, so that a removal finds its own receipts in the context of the whole set.
pub(crate) fn element_nonce(key: &[u8], random: NonZeroU64) -> NonZeroU64 {
    NonZeroU64::MIN | (xxh3_64(key) << 32) | (random.get() & u64::from(u32::MAX))
}

/// Returns whether `intent` adds the set element `key`.
fn adds(intent: IntentName, key: &[u8]) -> bool {
    intent.nonce == element_nonce(key, intent.nonce)
}

/// Returns a context token that covers all versions of the key, and its visible values as reply
/// entries.
pub(crate) fn entries(
    secret: &Secret,
    (namespace, partition): (&Namespace, PartitionId),
    key: &[u8],
    object: &Object,
    now: UnixMillis,
) -> (ContextToken, Vec<Entry>) {
    let context = match namespace.policy().conflicts.counts() {
        // The delete of a counter reads the receipts itself.
        true => without_marks(&object.context()).into_owned(),
        false => read_context(object.context()),
    };
    let context = context_token::issue(secret, namespace, partition, key, context);
    let location = (namespace.id(), partition);
    let siblings = visible(object, now);
    let entry = |one: &Sibling| Entry::of_sibling(location, one, context.clone());
    let entries = siblings.iter().map(entry).collect();
    (context, entries)
}

/// Returns the values that a reader sees, newest first. Equal values appear once, and a counter
/// appears as its total in decimal text.
pub(crate) fn visible(object: &Object, now: UnixMillis) -> Vec<Sibling> {
    if let Some(value) = counter::value(object, now) {
        let latest = object.latest().expect("a counter has a version");
        return vec![Sibling {
            kind: Kind::Live,
            value: value.to_string().into(),
            deadline: counter::longest_lived(object, now).and_then(|sum| sum.deadline),
            ..Sibling::tombstone(latest.version, CausalHistory::new())
        }];
    }
    let mut siblings: Vec<Sibling> = Vec::new();
    let mut all: Vec<&Sibling> = object.siblings().iter().collect();
    all.sort_unstable_by_key(|one| std::cmp::Reverse(one.version));
    for one in all.into_iter().filter(|one| !one.is_dead(now)) {
        let is_equal = |other: &Sibling| {
            (&other.value, &other.content_type) == (&one.value, &one.content_type)
        };
        if !siblings.iter().any(is_equal) {
            siblings.push(one.clone());
        }
    }
    siblings
}
