//! Connects the commands of a client with `CLIENT TRACKING` to the node's table of tracked keys.

use std::sync::Arc;

use bytes::Bytes;
use ringwood_redis::command::{Command, Id, Scope};
use ringwood_redis::resp::{Output, Protocol, Reply};
use ringwood_redis::script;
use ringwood_redis::session::{self, Tracking};
use ringwood_strong::model::Revision;
use tokio::time::Instant;

use super::{Connection, PORTION_LEN};
use crate::auth::{Extent, Operation, Principal, Target, policy};
use crate::context::{Caller, RequestContext};
use crate::data::redis::database::Database;
use crate::data::redis::notify::feeds::{self, Broadcast};
use crate::data::redis::{Redis, access};
use crate::error::Result;
use crate::runtime::tracking::{Inbox, Options};

/// The state of the session that the table has.
pub(super) struct Tracker {
    options: Arc<Tracking>,
    owner: Principal,
    database: session::Database,
    /// The memory of the prefixes, in bytes.
    pub(super) len: usize,
    /// Whether `CLIENT CACHING` applied to the latest command, which may still be blocked.
    was_marked: bool,
}

/// The way in which commands run, which determines the reach of `CLIENT CACHING`.
#[derive(Clone, Copy)]
pub(super) enum Run {
    Pipeline,
    Transaction,
    Blocked,
}

/// Delivers the invalidations of a connection while it waits for a slow command.
pub struct Relay<'a> {
    redis: Redis<'a>,
    id: u64,
    inbox: Arc<Inbox>,
    protocol: Protocol,
}

impl Relay<'_> {
    /// Appends some of the waiting invalidations to `output`.
    pub fn take(&self, output: &mut Output) {
        self.redis.hub().tracking().release_early(self.id);
        if self.protocol == Protocol::Resp3 {
            output.push_frames(self.inbox.take(PORTION_LEN, self.protocol).into());
        }
    }
}

impl<'a> Connection<'a> {
    /// Returns whether `CLIENT TRACKING` is on.
    #[inline]
    #[must_use]
    pub fn is_tracking(&self) -> bool {
        self.tracker.is_some()
    }

    /// Returns whether [`Connection::take_messages`] has invalidations. See also
    /// [`Control::invalidated`](crate::data::redis::Control::invalidated).
    #[inline]
    #[must_use]
    pub fn has_invalidations(&self) -> bool {
        self.control.inbox.is_ready()
    }

    /// Returns the relay for the next command, if tracking is on.
    #[must_use]
    pub fn relay(&self) -> Option<Relay<'a>> {
        self.is_tracking().then(|| Relay {
            redis: self.redis,
            id: self.session.client().id(),
            inbox: Arc::clone(&self.control.inbox),
            protocol: self.protocol(),
        })
    }

    /// Appends about `len_max` bytes of invalidations to `output`. In RESP2, only a subscriber can tell them
    /// from replies, so they are dropped for any other client.
    pub(super) fn take_invalidations(&self, len_max: usize, output: &mut Output) {
        let frames = self.control.inbox.take(len_max, self.protocol());
        if self.protocol() == Protocol::Resp3 || self.session.is_listening() {
            output.push_frames(frames.into());
        }
    }

    /// Checks that a client that asks for `BCAST` may read the keys with its prefixes.
    pub(super) fn authorize_broadcast(
        &self,
        context: &RequestContext<'_>,
        command: &Command,
    ) -> Result<()> {
        let Some(prefixes) = Tracking::requested_prefixes(command) else {
            return Ok(());
        };
        let prefixes: Vec<_> = prefixes
            .iter()
            .map(|prefix| narrow(context.principal(), prefix))
            .collect();
        let target = Target {
            namespace: Some(self.broadcast_namespace(context.principal())),
            ..access::named(command.spec())
        };
        let target = target.extents(prefixes.iter().map(|prefix| Extent::Prefix(prefix)));
        self.redis
            .gate
            .authorize(context, Operation::RedisRead, &target)
    }

    /// Updates the table after the command `id`, which was not part of a pipeline.
    pub(super) async fn review_tracking(
        &mut self,
        context: &RequestContext<'_>,
        id: Option<Id>,
        reply: &Reply,
    ) {
        let client_id = self.session.client().id();
        let Some(options) = self.session.client().tracking().cloned() else {
            return self.stop_tracking();
        };
        if matches!(id, Some(Id::FlushAll | Id::FlushDb)) && *reply == Reply::OK {
            let name = self.session.database().namespace();
            self.redis.hub().tracking().flush(client_id, name);
        }
        let caller = self.caller();
        if let Some(old) = &self.tracker {
            if reach(&old.owner) != reach(&caller.principal) {
                // The client may no longer learn of changes to the keys that it has cached.
                self.redis.hub().tracking().reset(client_id);
                self.stop_tracking();
            } else if Arc::ptr_eq(&old.options, &options)
                && old.owner == caller.principal
                && old.database == *self.session.database()
            {
                return;
            }
        }
        let context = RequestContext {
            caller: &caller,
            ..*context
        };
        Box::pin(self.start_tracking(&context, options)).await;
    }

    pub(super) fn stop_tracking(&mut self) {
        if self.tracker.take().is_some() {
            let id = self.session.client().id();
            feeds::set_broadcast(self.redis, id, None);
            self.redis.hub().tracking().remove(id);
        }
    }

    /// Registers the keys that `commands` will read. [`Connection::finish_tracked`] must follow.
    pub(super) async fn begin_tracked(
        &self,
        context: &RequestContext<'_>,
        commands: &[Command],
        run: Run,
    ) {
        let Some(tracker) = &self.tracker else {
            return;
        };
        let has_mark = self.session.client().has_caching_mark();
        // A queued `CLIENT CACHING` runs only after the reads of its transaction.
        let has_queued_mark = commands
            .iter()
            .any(|command| command.spec().id == Id::Client);
        let mut reads = Vec::new();
        for (at, command) in commands.iter().enumerate() {
            let is_tracked = tracker.options.tracks_read(match run {
                Run::Pipeline => has_mark && at == 0,
                Run::Transaction => has_mark,
                Run::Blocked => tracker.was_marked,
            }) || has_queued_mark && tracker.options.tracks_read(true);
            let is_read = command.spec().scope == Scope::Keys && !command.spec().writes();
            if is_tracked && (is_read || script::is_call(command)) {
                reads.extend(command.keys());
            }
        }
        let id = self.session.client().id();
        let database = self.session.database();
        let name = database.namespace();
        let needs_feed =
            !reads.is_empty() && self.redis.hub().tracking().has_started(name) != Some(true);
        if needs_feed && Database::open(self.redis, context, database).await.is_ok() {
            feeds::join(self.redis, id, &[name.to_owned()]).await;
        }
        self.redis.hub().tracking().begin(id, name, &reads);
    }

    /// Releases the invalidations that have waited for the replies to `commands`.
    #[cold]
    pub(super) fn finish_tracked(&self, caller: &Caller, commands: &[Command]) {
        let revision = caller.program_revision();
        // Without a revision, a script may have written its declared keys and returned no trail.
        let has_trails = revision.is_some();
        let id = self.session.client().id();
        let name = self.session.database().namespace();
        let mut table = self.redis.hub().tracking();
        let script_writes = table.take_script_writes(id);
        let mut keys = Vec::<&Bytes>::new();
        if revision != Some(Revision::NONE) {
            keys.extend(&script_writes);
            for command in commands.iter().filter(|command| command.spec().writes()) {
                if command.spec().id == Id::FlushDb {
                    table.flush(id, name);
                }
                if !has_trails || !script::is_call(command) {
                    keys.extend(command.keys());
                }
            }
        }
        let entry = caller.namespace().zip(revision);
        table.finish(Instant::now(), id, name, &keys, entry);
    }

    /// Ends a batch that began with the command `first`, and appends its invalidations to its replies.
    #[cold]
    pub(super) fn end_tracked_batch(&mut self, first: Option<Id>, output: &mut Output) {
        if let Some(tracker) = &mut self.tracker {
            tracker.was_marked = self.session.client().has_caching_mark();
        }
        if first != Some(Id::Client) {
            self.session.end_caching_mark();
        }
        if self.has_invalidations() && self.is_authenticated() {
            self.take_invalidations(usize::MAX, output);
        }
    }

    async fn start_tracking(&mut self, context: &RequestContext<'_>, options: Arc<Tracking>) {
        let id = self.session.client().id();
        let owner = context.principal();
        let name = self.broadcast_namespace(owner).to_owned();
        let mut prefixes: Vec<_> = options
            .prefixes
            .iter()
            .map(|prefix| narrow(owner, prefix))
            .collect();
        // The client may have changed its token since it named the prefixes.
        prefixes.retain(|prefix| {
            let target = Target::namespace(&name).extents(std::iter::once(Extent::Prefix(prefix)));
            policy::decide(owner, Operation::RedisRead, &target).is_ok()
        });
        let has_prefixes = !prefixes.is_empty();
        let settings = Options {
            inbox: Arc::clone(&self.control.inbox),
            redirect: options
                .redirect
                .map(|other| (other, self.redis.state.controls.inbox(other))),
            no_loop: options.no_loop,
            prefixes: options.is_broadcast().then_some(prefixes),
        };
        self.redis.hub().tracking().configure(id, settings);
        let database = self.session.database();
        self.tracker = Some(Box::new(Tracker {
            len: options.memory(),
            options,
            owner: owner.clone(),
            database: database.clone(),
            was_marked: false,
        }));
        if !has_prefixes {
            return;
        }
        // As in Redis, the number of the database does not limit a broadcast.
        let covers_databases = owner.scope().is_none() && database.number().is_some();
        let mut names = Vec::new();
        if !covers_databases || Database::open(self.redis, context, database).await.is_ok() {
            names.push(name);
        }
        if covers_databases {
            names.extend(feeds::databases(self.redis));
        }
        feeds::join(self.redis, id, &names).await;
        let broadcast = Broadcast {
            owner: owner.clone(),
            covers_databases,
        };
        feeds::set_broadcast(self.redis, id, Some(broadcast));
    }

    /// A scope takes precedence, because some libraries send `SELECT` after `CLIENT TRACKING`.
    fn broadcast_namespace<'s>(&'s self, principal: &'s Principal) -> &'s str {
        principal
            .scope()
            .map_or(self.session.database().namespace(), |scope| scope.namespace)
    }
}

fn narrow(principal: &Principal, prefix: &Bytes) -> Bytes {
    principal
        .scope()
        .map_or_else(|| prefix.clone(), |scope| scope.narrow(prefix.clone()))
}

/// Returns the properties of a token that determine which keys it may read.
fn reach(principal: &Principal) -> (bool, Option<(&str, &str)>) {
    let may_read = policy::decide_by_role(principal, Operation::RedisRead).is_ok();
    (
        may_read,
        principal
            .scope()
            .map(|scope| (scope.namespace, scope.prefix)),
    )
}
