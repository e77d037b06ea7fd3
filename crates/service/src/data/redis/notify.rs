//! Publishes the messages and keyspace events that programs return.
//!
//! The output of a program reaches this node once, after the commit, however often the program has
//! run. `expiry` announces the keys that expire, because no program deletes them. `feeds` reports changed
//! keys to the clients that track them.

pub(super) mod expiry;
pub(super) mod feeds;

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use ringwood_node::Namespace;
use ringwood_redis::program::report_events;
use ringwood_redis::pubsub::{Emission, EventFilter, Message, Realm, revealed_prefix};
use ringwood_redis::session::Database;
use ringwood_strong::model::Program;
use tokio::time::Instant;

use crate::auth::{Extent, Principal};
use crate::context::RequestContext;
use crate::data::strong::Strong;

/// Returns whether the namespace has keyspace notifications.
#[inline]
pub(super) fn reports_events(strong: Strong<'_>) -> bool {
    strong.namespace().policy().keyspace_events.is_some()
}

/// Makes `program` return its keyspace events, if the namespace publishes them.
#[inline]
pub(super) fn prepare(strong: Strong<'_>, program: &mut Program) {
    if reports_events(strong) && !program.is_read_only {
        report_events(program);
    }
}

/// Removes the emissions from the output of a committed program, and publishes them.
#[inline]
pub(super) fn publish(strong: Strong<'_>, context: &RequestContext<'_>, output: &mut Vec<Bytes>) {
    if let Some(emissions) = Emission::take_from(output) {
        emit(strong, context.principal(), emissions);
    }
}

/// Publishes the emissions of commands that `principal` has sent.
pub(super) fn emit(strong: Strong<'_>, principal: &Principal, emissions: Vec<Emission>) {
    let source = Source::of(strong.namespace());
    let realm = realm_of(strong.namespace().name(), principal);
    let mut messages = Vec::new();
    for emission in emissions {
        if let Some((key, delay)) = emission.as_field_expiry() {
            if strong.hub().feeds.load(Relaxed) > 0
                && let Some(time) = Instant::now().checked_add(delay)
            {
                strong
                    .hub()
                    .tracking()
                    .invalidate_at(strong.namespace().name(), key, time);
            }
            continue;
        }
        match emission {
            Emission::Event { class, name, key } => {
                messages.extend(source.messages(class, &name, &key))
            }
            Emission::Message {
                is_sharded,
                channel,
                payload,
            } => {
                let extent = Extent::Prefix(revealed_prefix(&channel, false));
                if principal.scope().is_none_or(|scope| scope.contains(extent)) {
                    messages.push(Message {
                        realm: realm.clone(),
                        is_sharded,
                        channel,
                        payload,
                    });
                }
            }
        }
    }
    if !messages.is_empty() {
        strong.hub().emit(&messages);
    }
}

/// Returns the realm of a client that has selected `namespace`.
pub(super) fn realm_of(namespace: &str, principal: &Principal) -> Realm {
    Realm {
        namespace: Bytes::copy_from_slice(namespace.as_bytes()),
        is_shared: principal.scope().is_none() && Database::number_of(namespace).is_some(),
    }
}

/// A namespace as the publisher of its keyspace events.
struct Source {
    filter: EventFilter,
    realm: Realm,
    /// The number of the database, or else its name.
    label: String,
}

impl Source {
    fn of(namespace: &Namespace) -> Self {
        let (name, letters) = (
            namespace.name(),
            namespace.policy().keyspace_events.as_deref(),
        );
        Self {
            filter: EventFilter::parse(letters.unwrap_or_default().as_bytes()).unwrap_or_default(),
            realm: realm_of(name, &Principal::Anonymous),
            label: Database::number_of(name)
                .map_or_else(|| name.to_owned(), |number| number.to_string()),
        }
    }

    fn messages(&self, class: u8, name: &Bytes, key: &Bytes) -> Vec<Message> {
        self.filter
            .messages(&self.realm, &self.label, class, name, key)
    }
}
