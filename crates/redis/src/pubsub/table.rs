//! [`Table`]: the number of subscribers that one node has for each topic.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::topic::{Family, Message, Realm, Topic};
use crate::command::Glob;

/// The topics that have at least one subscriber.
#[derive(Debug, Default)]
pub(super) struct Table(BTreeMap<Topic, Entry>);

#[derive(Debug)]
struct Entry {
    count: u64,
    /// `None` for a channel, and for an invalid pattern, which matches nothing.
    glob: Option<Box<Glob>>,
}

impl Table {
    pub(super) fn count(&self, topic: &Topic) -> u64 {
        self.0.get(topic).map_or(0, |entry| entry.count)
    }

    pub(super) fn set(&mut self, topic: Topic, count: u64) {
        if count == 0 {
            self.0.remove(&topic);
            return;
        }
        let compile = |topic: &Topic| Entry {
            count,
            glob: match topic.family {
                Family::Pattern => Glob::new(&topic.name).ok().map(Box::new),
                _ => None,
            },
        };
        self.0.entry(topic).or_insert_with_key(compile).count = count;
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (&Topic, u64)> {
        self.0.iter().map(|(topic, entry)| (topic, entry.count))
    }

    /// Returns the topics of `family` whose names start with `prefix`.
    pub(super) fn with_prefix(
        &self,
        family: Family,
        prefix: Bytes,
    ) -> impl Iterator<Item = &Topic> {
        let topics = self
            .starting_at(family, prefix.clone())
            .map(|(topic, _)| topic);
        topics.take_while(move |topic| topic.name.starts_with(&prefix))
    }

    /// Returns the subscriptions to exactly this name that `realm` reaches.
    pub(super) fn named<'a>(
        &'a self,
        family: Family,
        name: &'a Bytes,
        realm: &'a Realm,
    ) -> impl Iterator<Item = (&'a Topic, u64)> {
        self.starting_at(family, name.clone())
            .take_while(move |(topic, _)| topic.name == *name)
            .filter(move |(topic, _)| topic.realm.reaches(realm))
            .map(|(topic, entry)| (topic, entry.count))
    }

    /// Returns the subscriptions that receive `message`: channels first, then patterns.
    pub(super) fn matching<'a>(
        &'a self,
        message: &'a Message,
    ) -> impl Iterator<Item = (&'a Topic, u64)> {
        let family = match message.is_sharded {
            true => Family::Sharded,
            false => Family::Channel,
        };
        let patterns = self
            .starting_at(Family::Pattern, Bytes::new())
            .take_while(move |_| !message.is_sharded)
            .filter(move |(topic, entry)| {
                topic.realm.reaches(&message.realm)
                    && (entry.glob.as_ref()).is_some_and(|glob| glob.matches(&message.channel))
            })
            .map(|(topic, entry)| (topic, entry.count));
        self.named(family, &message.channel, &message.realm)
            .chain(patterns)
    }

    fn starting_at(&self, family: Family, name: Bytes) -> impl Iterator<Item = (&Topic, &Entry)> {
        let first = Topic {
            family,
            name,
            realm: Realm::default(),
        };
        self.0
            .range(first..)
            .take_while(move |(topic, _)| topic.family == family)
    }
}
