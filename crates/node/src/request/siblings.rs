//! Keys where concurrent writes all stay, as clients change and see them: of several versions a counter makes a number,
//! and whoever reads any other key gets them all.

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_types::{
    ContextToken, Dot, Hlc, Incarnation, Kind, Object, PartitionId, Past, Sibling, Version, counter,
};

use crate::cursor::Secret;
use crate::error::NodeError;
use crate::namespace::{ConflictPolicy, Namespace};
use crate::request::context_token;
use crate::storage::{Draft, Entry};

/// What a client wants a key to become.
#[derive(Clone, Debug)]
pub(crate) struct Change {
    pub(crate) what: What,
    /// What it has read of the key; `None`: it does not say.
    pub(crate) read: Option<Past>,
    /// Names what is counted, however often it is asked for.
    pub(crate) id: Option<u128>,
}

#[derive(Clone, Debug)]
pub(crate) enum What {
    Put {
        value: Bytes,
        content_type: String,
        deadline: Option<UnixMillis>,
    },
    Delete,
    /// So much more, of a counter; and who alone may count it.
    Count(i64, Option<Incarnation>),
    /// That a counter says this, but for what others count meanwhile.
    Set(i64),
}

/// A version that has no name yet.
const UNNAMED: Version = Version {
    time: Hlc::ZERO,
    dot: Dot {
        incarnation: Incarnation::new(0),
        counter: 0,
    },
};

impl Change {
    /// Whether whoever asks for it is told what the counter says then.
    pub(crate) fn counts(&self) -> bool {
        matches!(self.what, What::Count(..))
    }

    /// Whether the key is to be read before, from several replicas where `is_strict`: a delete takes what was
    /// acknowledged before it, and a counter tells what it says (CAUSALITY rules 6 and 19).
    pub(crate) fn reads_first(&self, conflicts: ConflictPolicy, is_strict: bool) -> bool {
        let is_delete = matches!(self.what, What::Delete);
        let is_of_set = conflicts.has_sets() && self.read.is_some();
        conflicts.counts() || is_delete && (is_strict && self.read.is_none() || is_of_set)
    }

    /// Whether it can be done to a key of which that is known.
    ///
    /// # Errors
    /// A counter cannot be set to it.
    pub(crate) fn check_known(
        &self,
        namespace: &Namespace,
        known: &Object,
    ) -> Result<(), NodeError> {
        let What::Set(to) = self.what else {
            return Ok(());
        };
        let by = distance(known, to);
        if by < 0 && namespace.policy().conflicts == ConflictPolicy::GCounter {
            return Err(NodeError::OtherKind {
                name: namespace.name().into(),
                keeps: "keeps counters that only grow, and this one says more",
            });
        }
        match i64::try_from(by) {
            Ok(_) => Ok(()),
            Err(_) => Err(NodeError::CounterOverflow),
        }
    }

    /// As its minter is asked for it, with what was read before.
    pub(crate) fn draft(&self, conflicts: ConflictPolicy, known: Option<&Object>) -> Draft {
        let read = match (known, &self.read) {
            (None, read) => read.clone(),
            (Some(known), None) => Some(known.context()),
            // A set's context names the versions of its elements, and not what those have replaced.
            (Some(known), Some(read)) => Some(known.context_of_those(|one| read.covers(one.dot()))),
        };
        let is_delete = matches!(self.what, What::Delete);
        // An element that is added again is the same element.
        let takes_held = read.is_none() && (is_delete || conflicts.has_sets());
        let blank = Sibling::tombstone(UNNAMED, read.unwrap_or_default());
        let known = known.map_or_else(Object::new, Object::clone);
        let sibling = match &self.what {
            What::Put {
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
            What::Delete => Sibling {
                value: counter::take(&known).into(),
                ..blank
            },
            &What::Count(by, _) => counted(by),
            &What::Set(to) => {
                let by = distance(&known, to);
                counted(i64::try_from(by).expect("check_known has refused more"))
            }
        };
        Draft {
            sibling,
            takes_held,
            id: self.id,
            actor: match self.what {
                What::Count(_, actor) => actor,
                _ => None,
            },
        }
    }
}

/// How far a counter is from saying something.
fn distance(known: &Object, to: i64) -> i128 {
    i128::from(to) - counter::value(known).unwrap_or(0)
}

fn counted(by: i64) -> Sibling {
    let value = counter::count(&Object::new(), UNNAMED.dot.incarnation, 0, by);
    Sibling {
        kind: Kind::Counted,
        value: value.expect("nothing was counted before").into(),
        ..Sibling::tombstone(UNNAMED, Past::new())
    }
}

/// What someone has read of a set who has read these elements: each version by itself, for one that stands for all
/// before it would claim other elements' too. `None`: they are more than a context names.
pub(crate) fn context_of_set<'a>(elements: impl Iterator<Item = &'a Object>) -> Option<Past> {
    let mut context = Past::new();
    for one in elements.flat_map(|element| element.siblings()) {
        if context.len() == Past::DOTS_MAX {
            return None;
        }
        context.add_single(one.dot());
    }
    Some(context)
}

/// The same as entries, and the context of all that is known of the key.
pub(crate) fn entries(
    secret: &Secret,
    (namespace, partition): (&Namespace, PartitionId),
    key: &[u8],
    object: &Object,
    now: UnixMillis,
) -> (ContextToken, Vec<Entry>) {
    let context = context_token::give_out(secret, namespace, partition, key, object.context());
    let place = (namespace.id(), partition);
    let siblings = shown(object, now);
    let entry = |one: &Sibling| Entry::of_sibling(place, one, context.clone());
    let entries = siblings.iter().map(entry).collect();
    (context, entries)
}

/// The values that whoever reads a key is shown, the latest first. What says the same is shown once; a counter is the
/// text of its number.
pub(crate) fn shown(object: &Object, now: UnixMillis) -> Vec<Sibling> {
    if let Some(value) = counter::value(object) {
        let latest = object.latest().expect("somebody has counted");
        return vec![Sibling {
            kind: Kind::Live,
            value: value.to_string().into(),
            ..Sibling::tombstone(latest.version, Past::new())
        }];
    }
    let mut siblings: Vec<Sibling> = Vec::new();
    let mut all: Vec<&Sibling> = object.siblings().iter().collect();
    all.sort_unstable_by_key(|one| std::cmp::Reverse(one.version));
    for one in all.into_iter().filter(|one| !one.is_dead(now)) {
        let says = |other: &Sibling| {
            (&other.value, &other.content_type) == (&one.value, &one.content_type)
        };
        if !siblings.iter().any(says) {
            siblings.push(one.clone());
        }
    }
    siblings
}
