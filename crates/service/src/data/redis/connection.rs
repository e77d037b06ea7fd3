//! [`Connection`]: runs the requests of one Redis client, in order.
//!
//! Consecutive data commands run as one program, so a pipeline costs one log entry and one sync.
//! Every other request goes through the [`Session`], which says what remains to be done.
//!
//! No command reaches the session or a database before the gate has allowed it, except those that
//! need no token. A queued command is logged when its transaction runs.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ringwood_api::error::{Code, Outcome};
use ringwood_node::Creator;
use ringwood_redis::command::args::{Keyword, SYNTAX};
use ringwood_redis::command::{Command, Id, Scope};
use ringwood_redis::resp::{Output, Protocol, Reply};
use ringwood_redis::session::{self, ClientInfo, DatabaseSize, Host, Request, Session, Step};
use tokio::time::Instant;

use super::access::{self, ClientView};
use super::blocking::{Attempt, Blocked};
use super::database::{Database, Watches};
use super::{Redis, errors, scan};
use crate::admission::Deadline;
use crate::auth::{Credentials, Extent, Operation, Principal, Target, TokenCache, policy};
use crate::context::{self, Caller, RequestContext};
use crate::error::{Result, ServiceError};
use crate::gate::Pass;

/// How long `INFO` waits for the sizes of the databases. Clients send `INFO` to check that the
/// server is ready, so an unavailable shard must not hold it up.
const INFO_TIMEOUT: Duration = Duration::from_millis(250);

/// A connection keeps room for this many requests between two batches.
const REQUESTS_KEPT: usize = 64;

/// The state of one client.
pub struct Connection<'a> {
    redis: Redis<'a>,
    session: Session,
    address: IpAddr,
    /// Identifies the connection in logs.
    request_id: Arc<str>,
    token_cache: TokenCache,
    watches: Watches,
    /// The commands of the running pipeline. Kept for its allocation.
    batch: Vec<Command>,
    /// The maximum length of the next batch. It follows the length of recent programs, so that few
    /// commands move to the batch and back.
    window: usize,
    /// The number of following commands that run alone, because their program has failed.
    alone: usize,
}

/// What the adapter does after [`Connection::execute`].
pub enum Flow<'a> {
    /// It continues with the next request.
    Continue,
    /// It calls [`Blocked::changed`] and [`Connection::retry`] in turn, until the command ends.
    Blocked(Box<Blocked<'a>>),
    /// It sends the replies and closes the connection.
    Quit,
}

impl<'a> Connection<'a> {
    pub(super) fn new(
        redis: Redis<'a>,
        client: ClientInfo,
        address: IpAddr,
        transaction_len_max: usize,
    ) -> Self {
        Self {
            redis,
            address,
            request_id: format!("redis-{}", client.id()).into(),
            token_cache: TokenCache::default(),
            session: Session::new(client, transaction_len_max),
            watches: Watches::default(),
            batch: Vec::new(),
            window: usize::MAX,
            alone: 0,
        }
    }

    /// Returns whether the client has a valid token, or needs none.
    #[must_use]
    pub fn is_authenticated(&self) -> bool {
        self.authenticate().is_ok()
    }

    /// Returns the protocol version for replies.
    #[must_use]
    pub fn protocol(&self) -> Protocol {
        self.session.protocol()
    }

    /// Returns the memory of the queued commands and the watched keys, in bytes.
    #[must_use]
    pub fn retained_len(&self) -> usize {
        self.session.queued_len() + self.watches.len()
    }

    /// Takes requests from the front of `requests`, runs them, and appends their replies to `output`.
    /// Call it until `requests` is empty.
    pub async fn execute(
        &mut self,
        deadline: Deadline,
        requests: &mut VecDeque<Request>,
        output: &mut Output,
    ) -> Flow<'a> {
        let (started, waiting) = (Instant::now(), requests.len());
        let (caller, request_id) = (self.caller(), Arc::clone(&self.request_id));
        let context = &RequestContext {
            caller: &caller,
            deadline,
            request_id: &request_id,
        };
        let is_allowed = |command: &Command| {
            let target = access::target(command, self.session.database());
            policy::decide(
                &caller.principal,
                access::operation(command.spec()),
                &target,
            )
            .is_ok()
        };
        let is_plain = |request: &mut Request| {
            self.session.can_pipeline(request) && request.as_ref().is_ok_and(is_allowed)
        };
        while self.batch.len() < self.window
            && let Some(Ok(command)) = requests.pop_front_if(is_plain)
        {
            self.batch.push(command);
        }
        let is_data = !self.batch.is_empty();
        let mut flow = Flow::Continue;
        if is_data {
            let done = self.pipeline(context, output).await;
            self.window = match done < self.batch.len() {
                true => 2 * done + 1,
                false => self.window.saturating_mul(2),
            };
            for command in self.batch.drain(..).skip(done).rev() {
                requests.push_front(Ok(command));
            }
        } else if let Some(request) = requests.pop_front() {
            // The box keeps the future of an ordinary command small.
            flow = Box::pin(self.step(context, request, output)).await;
        }
        let clients = &self.redis.state.clients;
        clients.count_batch(waiting - requests.len(), is_data, started.elapsed());
        if requests.is_empty() {
            requests.shrink_to(REQUESTS_KEPT);
            self.batch.shrink_to(REQUESTS_KEPT);
        }
        flow
    }

    /// Attempts a blocking command again. Returns whether it has ended; `output` then has its reply.
    pub async fn retry(
        &mut self,
        deadline: Deadline,
        blocked: &mut Blocked<'a>,
        output: &mut Output,
    ) -> bool {
        let result = match self.authenticate() {
            Ok(principal) => {
                let context = RequestContext {
                    caller: &self.caller_of(principal),
                    deadline,
                    request_id: &self.request_id,
                };
                blocked.retry(&context).await.transpose()
            }
            Err(error) => Some(Err(error)),
        };
        let reply = result.map(|result| self.conclude(blocked.pass.take(), result, true));
        (reply.map(|reply| output.push(reply, self.protocol()))).is_some()
    }

    /// Identifies the client. The token is checked for every batch, so that a revoked one stops
    /// working on open connections.
    fn authenticate(&self) -> Result<Principal> {
        let credentials = (self.session.token()).map_or(Credentials::Missing, Credentials::Token);
        (self.redis.gate.authenticator()).authenticate(credentials, &self.token_cache)
    }

    fn caller(&self) -> Caller {
        self.caller_of(self.authenticate().unwrap_or(Principal::Unidentified))
    }

    fn caller_of(&self, principal: Principal) -> Caller {
        Caller::new(principal, Some(self.address), context::Protocol::Redis)
    }

    /// Runs the first commands of the batch, and returns how many have a reply.
    async fn pipeline(&mut self, context: &RequestContext<'_>, output: &mut Output) -> usize {
        let (gate, protocol, selected) =
            (self.redis.gate, self.protocol(), self.session.database());
        let mut commands = match self.alone {
            0 => &self.batch[..],
            _ => &self.batch[..1],
        };
        self.alone = self.alone.saturating_sub(1);
        let mut passes = Vec::new().into_iter();
        let ran = async {
            let _permit = self.redis.backend.admission.admit()?;
            let database = Database::open(self.redis, context, selected).await?;
            commands = database.first_program(commands);
            passes = access::begin_all(gate, context, commands, selected)?.into_iter();
            let answer = |reply| {
                if let Some(pass) = passes.next() {
                    access::record(pass, &reply);
                }
                output.push(reply, protocol);
            };
            database.pipeline(context, commands, protocol, answer).await
        };
        let done = match ran.await {
            Ok(done) => done,
            // One bad command must not fail its neighbours.
            Err(error) if commands.len() > 1 && errors::may_concern_one_command(&error) => {
                self.alone = commands.len();
                0
            }
            // All commands get one error. Some clients repeat a whole pipeline if its first reply
            // allows that.
            Err(error) => {
                let reply = self.failure(&error, writes(commands));
                for command in commands {
                    match passes.next() {
                        Some(pass) => pass.record(Some(&error)),
                        None => {
                            let operation = Some(access::operation(command.spec()));
                            gate.log(
                                context,
                                operation,
                                &access::target(command, selected),
                                &error,
                            );
                        }
                    }
                    output.push(reply.clone(), protocol);
                }
                commands.len()
            }
        };
        passes.for_each(Pass::discard);
        done
    }

    /// Handles a request that is not a part of a pipeline.
    async fn step(
        &mut self,
        context: &RequestContext<'_>,
        request: Request,
        output: &mut Output,
    ) -> Flow<'a> {
        let request = request.and_then(|command| match self.authorize(context, &command) {
            Ok(()) => Ok(command),
            Err(error) => {
                // The client may have sent its transaction already, and counts on the watch.
                self.watches.is_broken |= command.spec().id == Id::Watch;
                Err(errors::to_reply(
                    &self.authenticate().err().unwrap_or(error),
                    false,
                ))
            }
        });
        let may_change_client = request.as_ref().is_ok_and(changes_client);
        let mut flow = Flow::Continue;
        let reply = match self.handle(context, request) {
            Step::Reply(reply) => reply,
            Step::Unwatch(reply) => {
                self.watches = Watches::default();
                reply
            }
            Step::Quit => {
                flow = Flow::Quit;
                Reply::OK
            }
            Step::Run(command) => match self.run_logged(context, &command).await {
                Attempt::Done(reply) => reply,
                Attempt::Blocked(blocked) => return Flow::Blocked(blocked),
            },
            Step::Exec(commands) => self.exec_logged(context, &commands).await,
        };
        if may_change_client {
            self.redis.state.clients.update(self.session.client());
        }
        output.push(reply, self.protocol());
        flow
    }

    /// Asks the gate whether the client may send `command`. The gate logs a refusal.
    fn authorize(&self, context: &RequestContext<'_>, command: &Command) -> Result<()> {
        let spec = command.spec();
        if matches!(spec.id, Id::Auth | Id::Hello | Id::Quit | Id::Reset) {
            return Ok(());
        }
        let database = self.database_of(command);
        let target = access::target(command, &database);
        (self.redis.gate).authorize(context, access::operation(spec), &target)
    }

    /// Returns the database that `command` uses or selects.
    fn database_of(&self, command: &Command) -> session::Database {
        let chosen = command
            .args()
            .get(1)
            .filter(|_| command.spec().id == Id::Select);
        let chosen = chosen.and_then(|arg| session::Database::parse(arg).ok());
        chosen.unwrap_or_else(|| self.session.database().clone())
    }

    /// Passes a request to the session, and logs it if the session answers it.
    fn handle(&mut self, context: &RequestContext<'_>, request: Request) -> Step {
        let spec = request.as_ref().ok().map(Command::spec);
        let view = self.view(context);
        let is_authenticated = context.principal().role().is_some();
        let step = self.session.handle(request, is_authenticated, &view);
        let (spec, reply) = match (spec, &step) {
            (None, _) | (_, Step::Run(_) | Step::Exec(_)) => return step,
            (_, Step::Reply(Reply::Status("QUEUED"))) => return step,
            (Some(spec), Step::Reply(reply) | Step::Unwatch(reply)) => (spec, reply),
            (Some(spec), Step::Quit) => (spec, &Reply::OK),
        };
        let (gate, target) = (self.redis.gate, access::named(spec));
        if let Some(refusal) = view.refusal.take() {
            gate.log(context, Some(Operation::RedisSession), &target, &refusal);
            // `WRONGPASS` would be untrue if this node cannot check the token yet.
            return match refusal.code() {
                Code::Unauthorized => step,
                _ => Step::Reply(self.failure(&refusal, false)),
            };
        }
        let mut caller = context.caller.clone();
        if matches!(spec.id, Id::Auth | Id::Hello) {
            self.token_cache = TokenCache::default();
            caller = self.caller();
        }
        let context = RequestContext {
            caller: &caller,
            ..*context
        };
        if let Ok(pass) = gate.begin(&context, access::operation(spec), &target) {
            access::record(pass, reply);
        }
        step
    }

    fn view(&self, context: &RequestContext<'_>) -> ClientView<'a> {
        ClientView::new(self.redis, self.session.client(), context.principal())
    }

    /// Calls [`Connection::run`] and logs the command. One that blocks is logged when it ends.
    async fn run_logged(&mut self, context: &RequestContext<'_>, command: &Command) -> Attempt<'a> {
        let (spec, database) = (command.spec(), self.database_of(command));
        let target = access::target(command, &database);
        let (pass, result) =
            match (self.redis.gate).begin(context, access::operation(spec), &target) {
                Err(error) => (None, Err(error)),
                Ok(pass) => match self.run(context, command).await {
                    Ok(Attempt::Blocked(mut blocked)) => {
                        blocked.pass = Some(pass);
                        return Attempt::Blocked(blocked);
                    }
                    Ok(Attempt::Done(reply)) => (Some(pass), Ok(reply)),
                    Err(error) => (Some(pass), Err(error)),
                },
            };
        self.watches.is_broken |= spec.id == Id::Watch && result.is_err();
        Attempt::Done(self.conclude(pass, result, spec.writes()))
    }

    /// Calls [`Connection::exec`], and logs each command of the transaction and then `EXEC`.
    async fn exec_logged(&mut self, context: &RequestContext<'_>, commands: &[Command]) -> Reply {
        let watches = std::mem::take(&mut self.watches);
        let (pass, passes) = match self.begin_exec(context, commands, &watches) {
            Ok(passes) => passes,
            Err(error) => return self.failure(&error, false),
        };
        let result = self.exec(context, commands, &watches).await;
        let aborted = ServiceError::new(Code::PreconditionFailed, "a watched key has changed");
        for (index, pass) in passes.into_iter().enumerate() {
            match &result {
                Ok(Reply::Array(replies)) => access::record(pass, &replies[index]),
                Ok(_) => pass.record(Some(&aborted)),
                Err(error) => pass.record(Some(error)),
            }
        }
        self.conclude(Some(pass), result, writes(commands))
    }

    /// Returns the passes of `EXEC` and of its commands, which were authorized when they were queued.
    /// `EXEC` reads the watched keys, and the client may have changed its token since `WATCH`.
    fn begin_exec(
        &self,
        context: &RequestContext<'_>,
        commands: &[Command],
        watches: &Watches,
    ) -> Result<(Pass, Vec<Pass>)> {
        let (gate, database) = (self.redis.gate, self.session.database());
        let (operation, namespace) = match watches.is_empty() {
            true => (Operation::RedisSession, None),
            false => (Operation::RedisRead, Some(database.namespace())),
        };
        let target = Target {
            namespace,
            command: Some("exec"),
            ..Target::NONE
        };
        let pass = gate.enter(
            context,
            operation,
            &target.extents(watches.keys().map(Extent::Key)),
        )?;
        match access::begin_all(gate, context, commands, database) {
            Ok(passes) => Ok((pass, passes)),
            Err(error) => pass.finish(Err(error)),
        }
    }

    /// Logs the result of a command, and returns its reply.
    fn conclude(&self, pass: Option<Pass>, result: Result<Reply>, writes: bool) -> Reply {
        match (pass, &result) {
            (Some(pass), Ok(reply)) => access::record(pass, reply),
            (Some(pass), Err(error)) => pass.record(Some(error)),
            (None, _) => {}
        }
        result.unwrap_or_else(|error| self.failure(&error, writes))
    }

    /// Runs a command that the session cannot answer.
    async fn run(
        &mut self,
        context: &RequestContext<'_>,
        command: &Command,
    ) -> Result<Attempt<'a>> {
        let _permit = self.redis.backend.admission.admit()?;
        let (redis, args) = (self.redis, &command.args()[1..]);
        let selected = self.session.database().clone();
        let database = Database::open(redis, context, &selected);
        Ok(Attempt::Done(match command.spec().id {
            Id::Info => self.info(context, args).await,
            Id::Select => self.select(&args[0])?,
            Id::FlushAll => self.flush_all(context, args).await?,
            Id::Scan => scan::scan(&database.await?, context, args).await?,
            Id::Watch => {
                let database = database.await?;
                database.watch(context, args, &mut self.watches).await?;
                Reply::OK
            }
            _ => {
                let database = database.await?;
                return Blocked::attempt(database, context, command, self.protocol()).await;
            }
        }))
    }

    /// Runs the data commands of a transaction atomically, and then its connection commands.
    async fn exec(
        &mut self,
        context: &RequestContext<'_>,
        commands: &[Command],
        watches: &Watches,
    ) -> Result<Reply> {
        let _permit = self.redis.backend.admission.admit()?;
        let is_data = |command: &Command| command.spec().scope != Scope::Connection;
        let data: Vec<_> = commands
            .iter()
            .filter(|one| is_data(one))
            .cloned()
            .collect();
        let mut results = Vec::new().into_iter();
        if !data.is_empty() || !watches.is_empty() {
            let database = Database::open(self.redis, context, self.session.database()).await?;
            match (database.transaction(context, &data, watches, self.protocol())).await? {
                Some(replies) => results = replies.into_iter(),
                None => return Ok(Reply::NullArray),
            }
        }
        let mut replies = Vec::with_capacity(commands.len());
        for command in commands {
            let reply = match command.spec().id {
                _ if is_data(command) => results.next(),
                Id::Info => Some(self.info(context, &command.args()[1..]).await),
                // The session queues it only for the database that is selected already.
                Id::Select => Some(Reply::OK),
                _ => self.session.answer(command, &self.view(context)),
            };
            replies.push(reply.ok_or_else(ServiceError::unexpected_write_reply)?);
        }
        Ok(Reply::Array(replies))
    }

    fn select(&mut self, arg: &[u8]) -> Result<Reply> {
        let database = match session::Database::parse(arg) {
            Ok(database) => database,
            Err(error) => return Ok(error.into()),
        };
        if database.number().is_none() {
            self.redis.backend.node.namespace(database.namespace())?;
        }
        self.session.select(database);
        Ok(Reply::OK)
    }

    /// Clears the namespaces that a Redis listener has created, one after another.
    async fn flush_all(&self, context: &RequestContext<'_>, args: &[Bytes]) -> Result<Reply> {
        match args {
            [] => {}
            [mode] if matches!(&*Keyword::new(mode), b"sync" | b"async") => {}
            _ => return Ok(SYNTAX.into()),
        }
        let namespaces = self.redis.backend.node.namespace_admin().all();
        let own =
            (namespaces.into_iter()).filter(|one| one.policy().created_by == Some(Creator::Redis));
        for (cleared, namespace) in own.enumerate() {
            let context = RequestContext {
                deadline: context.deadline.restarted(),
                ..*context
            };
            match Database::of(self.redis, namespace).flush(&context).await {
                Err(error) if error.code() == Code::NamespaceNotFound => {}
                Err(error) if cleared > 0 => return Err(error.with_outcome(Outcome::Unknown)),
                flushed => flushed?,
            }
        }
        Ok(Reply::OK)
    }

    async fn info(&self, context: &RequestContext<'_>, sections: &[Bytes]) -> Reply {
        let mut sizes = Vec::new();
        let principal = context.principal();
        if session::info_lists_databases(sections) && principal.prefix_scope().is_none() {
            let context = RequestContext {
                deadline: Deadline::after(INFO_TIMEOUT),
                ..*context
            };
            for namespace in self.redis.backend.node.namespace_admin().all() {
                let name = namespace.name().to_owned();
                if let Some(number) = session::Database::number_of(&name)
                    && principal.sees_namespace(&name)
                    && let Some(keys @ 1..) =
                        Database::of(self.redis, namespace).size(&context).await
                {
                    sizes.push(DatabaseSize {
                        number,
                        namespace: name,
                        keys,
                    });
                }
            }
            sizes.sort_by_key(|size| size.number);
        }
        session::info(sections, &self.view(context).facts(), &sizes)
    }

    /// Counts an error of the store and returns its reply.
    fn failure(&self, error: &ServiceError, writes: bool) -> Reply {
        self.redis.state.clients.count_error(error.code());
        errors::to_reply(error, writes).into()
    }
}

impl Drop for Connection<'_> {
    fn drop(&mut self) {
        self.redis.state.clients.remove(self.session.client());
    }
}

fn writes(commands: &[Command]) -> bool {
    commands.iter().any(|command| command.spec().writes())
}

/// Returns whether `command` may change the connection's line in `CLIENT LIST`.
fn changes_client(command: &Command) -> bool {
    let id = command.spec().id;
    matches!(
        id,
        Id::Client | Id::Exec | Id::Hello | Id::Reset | Id::Select
    )
}
