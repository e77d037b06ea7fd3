//! The pub/sub commands of a connection, and the delivery of its messages.

use std::collections::{BTreeMap, BTreeSet};
use std::future::{pending, poll_fn};
use std::task::Poll;

use bytes::Bytes;
use ringwood_api::error::Code;
use ringwood_node::PolicyChange;
use ringwood_redis::command::{Command, Group, Id};
use ringwood_redis::discovery::sentinel;
use ringwood_redis::pubsub::{
    EventFilter, Family, INVALIDATION_CHANNEL, Message, Query, Realm, Topic, check_message,
    encode_confirmation,
};
use ringwood_redis::resp::{ErrorReply, Output, Reply};

use super::{Connection, PORTION_LEN};
use crate::admin::Namespaces;
use crate::auth::{Operation, Principal, Target};
use crate::context::RequestContext;
use crate::data::redis::database::Database;
use crate::data::redis::notify::{self, expiry};
use crate::data::redis::{access, errors};
use crate::error::{Result, ServiceError};

/// Bounds the time for which one command locks the hub.
const NAMES_MAX: usize = 65_536;
/// The estimated memory of a subscription apart from its name.
const SUBSCRIPTION_OVERHEAD: usize = 256;

/// The subscriptions of one connection.
#[derive(Default)]
pub(super) struct Subscriptions {
    /// The topics of each family, by name.
    topics: [BTreeMap<Bytes, Topic>; 3],
    /// Their memory, in bytes.
    pub(super) len: usize,
    /// The client that has subscribed. The subscriptions end with its token.
    owner: Option<Principal>,
    /// Whether the client has sent `MONITOR`, which counts as a subscription.
    is_monitor: bool,
}

impl Subscriptions {
    fn counts(&self) -> [usize; 3] {
        self.topics.each_ref().map(BTreeMap::len)
    }
}

/// Returns whether [`Connection::run_pubsub`] runs `command`.
pub(super) fn handles(command: &Command) -> bool {
    command.spec().group == Group::PubSub || EventFilter::is_set_by(command)
}

impl Connection<'_> {
    /// Returns whether messages can arrive for the client.
    #[inline]
    #[must_use]
    pub fn is_subscribed(&self) -> bool {
        self.subscriptions.len > 0
    }

    /// Waits until [`Connection::take_messages`] has a message or an error.
    pub async fn message_ready(&self) {
        // `Control::invalidated` wakes the task.
        let invalidated = poll_fn(|_| {
            if self.has_invalidations() {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        });
        tokio::select! {
            () = invalidated => {}
            () = self.publication_ready() => {}
        }
    }

    async fn publication_ready(&self) {
        match &self.subscriptions.owner {
            Some(owner) => drop(
                self.redis
                    .gate
                    .while_valid(owner, self.control.mailbox.ready())
                    .await,
            ),
            None => pending().await,
        }
    }

    /// Appends some of the waiting messages and invalidations to `output`.
    ///
    /// # Errors
    /// If the client's token is no longer valid. The connection must then close.
    pub fn take_messages(&self, output: &mut Output) -> Result<(), ErrorReply> {
        self.check_subscriber()
            .map_err(|error| errors::to_reply(&error, false))?;
        self.control
            .mailbox
            .take(PORTION_LEN, self.protocol(), output);
        if self.has_invalidations() {
            self.authenticate()
                .map_err(|error| errors::to_reply(&error, false))?;
            self.take_invalidations(PORTION_LEN, output);
        }
        Ok(())
    }

    /// Appends all waiting messages if they must precede the reply to the command `id`.
    pub(super) fn flush_messages(&mut self, id: Option<Id>, output: &mut Output) {
        if self.subscriptions.owner.is_none() {
            return;
        }
        if id == Some(Id::Reset) {
            self.unsubscribe_all();
        }
        let (mailbox, protocol) = (&self.control.mailbox, self.protocol());
        let is_barrier = matches!(
            id,
            Some(Id::Ping | Id::Quit | Id::Unsubscribe | Id::PUnsubscribe | Id::SUnsubscribe)
        );
        if is_barrier && self.check_subscriber().is_ok() {
            mailbox.take(usize::MAX, protocol, output);
        }
        if !self.is_subscribed() {
            mailbox.take(usize::MAX, protocol, &mut Output::default());
            self.subscriptions.owner = None;
        }
    }

    /// Runs `MONITOR`.
    pub(super) fn monitor(&mut self, principal: &Principal) -> Reply {
        if self.is_subscribed() {
            return Reply::error("ERR a subscriber or a monitor must send RESET before MONITOR");
        }
        let own = &mut self.subscriptions;
        (own.is_monitor, own.len, own.owner) =
            (true, SUBSCRIPTION_OVERHEAD, Some(principal.clone()));
        self.redis
            .state
            .clients
            .monitors
            .set(&self.control.mailbox, true);
        Reply::OK
    }

    /// Ends all subscriptions without waiting for the other nodes.
    pub(super) fn unsubscribe_all(&mut self) {
        if self.subscriptions.is_monitor {
            self.redis
                .state
                .clients
                .monitors
                .set(&self.control.mailbox, false);
        }
        if self.is_subscribed() {
            let families = std::mem::take(&mut self.subscriptions).topics;
            let topics = Vec::from_iter(families.into_iter().flat_map(BTreeMap::into_values));
            self.redis.hub().unsubscribe(&topics, &self.control.mailbox);
        }
    }

    /// Checks that the pub/sub commands among `commands` can run. A transaction does so before it
    /// writes, so that its messages are not refused after the commit.
    pub(super) async fn admit_pubsub(
        &self,
        context: &RequestContext<'_>,
        commands: &[Command],
    ) -> Result<()> {
        let node = &self.redis.backend.node;
        let publishes = |command: &&Command| handles(command) && command.spec().writes();
        let messages = commands.iter().filter(publishes).count() as u64;
        if messages == 0 {
            return Ok(());
        }
        // A numbered database need not exist to have channels.
        if let Ok(namespace) = node.namespace(self.session.database().namespace()) {
            context.caller.set_namespace(namespace.id());
            node.admit_requests(&namespace, messages)?;
        }
        let detail = "another node is too far behind with published messages; retry later";
        match self
            .redis
            .hub()
            .has_room(context.deadline.expires_at())
            .await
        {
            true => Ok(()),
            false => Err(ServiceError::new(Code::Overloaded, detail)),
        }
    }

    /// Runs a command that [`Connection::admit_pubsub`] has admitted.
    pub(super) async fn run_pubsub(
        &mut self,
        context: &RequestContext<'_>,
        command: &Command,
    ) -> Reply {
        let (principal, args) = (context.principal(), &command.args()[1..]);
        let realm = match access::is_for_sentinel(command, self.mode()) {
            true => sentinel::REALM,
            false => notify::realm_of(self.session.database().namespace(), principal),
        };
        let result = match command.spec().id {
            _ if args.len() > NAMES_MAX => Err(ErrorReply::new(format!(
                "ERR a command can name at most {NAMES_MAX} channels or patterns"
            ))),
            Id::Config => Box::pin(self.set_events(context, &args[2])).await,
            Id::PubSub => self.query(principal, &realm, args).await,
            Id::Publish | Id::SPublish => self.publish(realm, command).await,
            Id::Subscribe | Id::PSubscribe | Id::SSubscribe => {
                Box::pin(self.subscribe(principal, realm, command)).await
            }
            _ => Ok(self.unsubscribe(command).await),
        };
        self.session.set_subscriptions(self.subscriptions.counts());
        result.unwrap_or_else(Reply::Error)
    }

    async fn publish(&self, realm: Realm, command: &Command) -> Result<Reply, ErrorReply> {
        let (channel, payload) = (command.args()[1].clone(), command.args()[2].clone());
        check_message(&channel, &payload)?;
        let message = Message {
            realm,
            is_sharded: command.spec().id == Id::SPublish,
            channel,
            payload,
        };
        // A long pipeline must let the subscribers on this thread write.
        tokio::task::coop::consume_budget().await;
        Ok(Reply::count(self.redis.hub().publish(&message).await))
    }

    async fn subscribe(
        &mut self,
        principal: &Principal,
        realm: Realm,
        command: &Command,
    ) -> Result<Reply, ErrorReply> {
        let (spec, names, protocol) = (command.spec(), &command.args()[1..], self.protocol());
        let (family, own) = (Family::of(spec.id), &mut self.subscriptions);
        if own
            .owner
            .as_ref()
            .is_some_and(|owner| owner.name() != principal.name())
        {
            return Err(ErrorReply::constant(
                "ERR the connection has subscriptions of another token; unsubscribe from them first",
            ));
        }
        let mut counts = own.counts();
        let (mut added, mut seen, mut replies) = (Vec::new(), BTreeSet::new(), Vec::new());
        for name in names {
            if !own.topics[family as usize].contains_key(name) && seen.insert(name) {
                let mut realm = realm.clone();
                if name == INVALIDATION_CHANNEL && principal.prefix_scope().is_some() {
                    // The token may not read what others publish there. No namespace has a space in its name.
                    realm.namespace = [&realm.namespace[..], b" invalidations"].concat().into();
                }
                // The name is a slice of the connection's input buffer, and would keep all of it.
                added.push(Topic {
                    family,
                    name: Bytes::copy_from_slice(name),
                    realm,
                });
                counts[family as usize] += 1;
            }
            encode_confirmation(spec, Some(name), counts, protocol, &mut replies);
        }
        self.redis.hub().subscribe(&added, &self.control.mailbox)?;
        let wants_events = added.iter().any(Topic::may_carry_events);
        own.owner.get_or_insert_with(|| principal.clone());
        for topic in added {
            own.len += SUBSCRIPTION_OVERHEAD + topic.name.len();
            own.topics[family as usize].insert(topic.name.clone(), topic);
        }
        if wants_events {
            expiry::start_watches(self.redis).await;
        }
        // Invalidations come from this node, and are not sent before the reply. A wait for a failed peer
        // would leave the cache of a client stale, unless that client awaits the reply.
        if names.iter().any(|name| name != INVALIDATION_CHANNEL) {
            self.redis.hub().confirm().await;
        }
        Ok(Reply::Encoded(replies.into()))
    }

    async fn unsubscribe(&mut self, command: &Command) -> Reply {
        let (spec, protocol, own) = (command.spec(), self.protocol(), &mut self.subscriptions);
        let family = Family::of(spec.id) as usize;
        let names = match &command.args()[1..] {
            [] => own.topics[family].keys().cloned().collect(),
            names => names.to_vec(),
        };
        let (mut removed, mut replies) = (Vec::new(), Vec::new());
        for name in &names {
            if let Some(topic) = own.topics[family].remove(name) {
                own.len -= SUBSCRIPTION_OVERHEAD + name.len();
                removed.push(topic);
            }
            encode_confirmation(spec, Some(name), own.counts(), protocol, &mut replies);
        }
        if names.is_empty() {
            encode_confirmation(spec, None, own.counts(), protocol, &mut replies);
        }
        if !removed.is_empty() {
            self.redis
                .hub()
                .unsubscribe(&removed, &self.control.mailbox);
            self.redis.hub().confirm().await;
        }
        Reply::Encoded(replies.into())
    }

    async fn query(
        &mut self,
        principal: &Principal,
        realm: &Realm,
        args: &[Bytes],
    ) -> Result<Reply, ErrorReply> {
        let query = Query::parse(args)?;
        let prefix = Bytes::copy_from_slice(
            principal
                .scope()
                .map_or("", |scope| scope.prefix)
                .as_bytes(),
        );
        let found = self
            .redis
            .hub()
            .inspect(|broker, now| query.look_up(broker, now, realm, &prefix))
            .await;
        self.covered(query.reply(found))
            .map_err(|error| errors::to_reply(&error, false))
    }

    /// Stores `notify-keyspace-events` in the policy of the selected database.
    async fn set_events(
        &self,
        context: &RequestContext<'_>,
        letters: &[u8],
    ) -> Result<Reply, ErrorReply> {
        let letters =
            Some(EventFilter::parse(letters)?.to_string()).filter(|text| !text.is_empty());
        let stored = async {
            let target = Target::namespace(self.session.database().namespace());
            self.redis
                .gate
                .authorize(context, Operation::RedisSelect, &target)?;
            let namespace = Database::open(self.redis, context, self.session.database())
                .await?
                .namespace;
            // Libraries repeat the setting at every start, also with a token that cannot change it.
            if namespace.policy().keyspace_events != letters {
                let change = PolicyChange {
                    keyspace_events: Some(letters),
                    ..PolicyChange::default()
                };
                let namespaces = self.redis.gate.guard(Namespaces::new(self.redis.backend));
                namespaces.update(context, namespace.name(), change).await?;
            }
            expiry::start_watches(self.redis).await;
            Ok::<_, ServiceError>(Reply::OK)
        };
        stored.await.map_err(|error| self.describe(&error, true))
    }

    fn check_subscriber(&self) -> Result<()> {
        let owner = self.subscriptions.owner.as_ref();
        owner.map_or(Ok(()), |owner| self.redis.gate.authenticator().check(owner))
    }
}
