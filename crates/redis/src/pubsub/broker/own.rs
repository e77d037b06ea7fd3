//! [`OwnTable`]: this node's subscriptions, with their limits and their recent changes.

use std::collections::{BTreeMap, VecDeque};

use ringwood_wire::frame::Frame;

use super::packet::Update;
use crate::command::Glob;
use crate::pubsub::table::Table;
use crate::pubsub::topic::{Family, PAYLOAD_LEN_MAX, Realm, Topic, check_name};
use crate::resp::ErrorReply;

/// The maximum size of the table, in bytes.
const TABLE_LEN_MAX: usize = 16 << 20;
/// The part of the table that a tenant can fill.
const TENANT_LEN_MAX: usize = TABLE_LEN_MAX / 4;
/// A peer that is more changes behind gets the whole table. Tests reach that case early.
const CHANGES_KEPT: usize = if cfg!(test) { 4 } else { 1024 };

// One request can carry the whole table and the largest message.
const _: () = assert!(TABLE_LEN_MAX + PAYLOAD_LEN_MAX < Frame::PAYLOAD_LEN_MAX);

#[derive(Debug, Default)]
pub(super) struct OwnTable {
    pub(super) table: Table,
    /// The number of changes so far.
    pub(super) version: u64,
    changes: VecDeque<Topic>,
    /// The size of the topics of each realm.
    lens: BTreeMap<Realm, usize>,
}

impl OwnTable {
    pub(super) fn add(&mut self, topics: &[Topic]) -> Result<(), ErrorReply> {
        let Some(realm) = topics.first().map(|topic| &topic.realm) else {
            return Ok(());
        };
        let new = topics.iter().filter(|topic| self.table.count(topic) == 0);
        let added: usize = new.clone().map(Topic::size).sum();
        let realm_len = self.lens.get(realm).unwrap_or(&0) + added;
        // INVARIANT pubsub-3
        if self.lens.values().sum::<usize>() + added > TABLE_LEN_MAX
            || (!realm.is_shared && realm_len > TENANT_LEN_MAX)
        {
            return Err(ErrorReply::constant(
                "OOM this node has too many different channels and patterns; unsubscribe from \
                 some, or connect to another node",
            ));
        }
        for topic in new {
            check_name(&topic.name)?;
            if topic.family == Family::Pattern {
                Glob::new(&topic.name)?;
            }
        }
        self.lens.insert(realm.clone(), realm_len);
        for topic in topics {
            self.change(topic, self.table.count(topic) + 1);
        }
        Ok(())
    }

    pub(super) fn remove(&mut self, topic: &Topic) {
        let count = self.table.count(topic);
        self.change(topic, count.saturating_sub(1));
        if count == 1
            && let Some(len) = self.lens.get_mut(&topic.realm)
        {
            *len -= topic.size();
            if *len == 0 {
                self.lens.remove(&topic.realm);
            }
        }
    }

    /// Returns the update for a peer whose copy has the version `base`.
    pub(super) fn since(&self, base: u64) -> Update {
        let missed = self
            .version
            .checked_sub(base)
            .and_then(|count| usize::try_from(count).ok());
        let (base, counts) = match missed.and_then(|count| self.changes.len().checked_sub(count)) {
            Some(first) => {
                let changed = self.changes.range(first..);
                (
                    base,
                    changed
                        .map(|topic| (topic.clone(), self.table.count(topic)))
                        .collect(),
                )
            }
            None => (
                0,
                self.table
                    .all()
                    .map(|(topic, count)| (topic.clone(), count))
                    .collect(),
            ),
        };
        Update {
            base,
            version: self.version,
            counts,
        }
    }

    fn change(&mut self, topic: &Topic, count: u64) {
        self.table.set(topic.clone(), count);
        self.version += 1;
        if self.changes.len() == CHANGES_KEPT {
            self.changes.pop_front();
        }
        self.changes.push_back(topic.clone());
    }
}
