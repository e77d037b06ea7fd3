//! [`Connection`]: runs the requests of one Redis client, in order.
//!
//! Consecutive data commands run as one program, so a pipeline costs one log entry and one sync.
//! Every other request goes through the [`Session`], which says what remains to be done.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use ringwood_api::error::{Code, Outcome};
use ringwood_node::Creator;
use ringwood_redis::command::args::{Keyword, SYNTAX};
use ringwood_redis::command::{Command, Id, Scope};
use ringwood_redis::resp::{Output, Protocol, Reply};
use ringwood_redis::session::{self, ClientInfo, DatabaseSize, Host, Request, Session, Step};
use tokio::time::Instant;

use super::blocking::{Attempt, Blocked};
use super::database::{Database, Watches};
use super::{Redis, errors, scan};
use crate::admission::Deadline;
use crate::auth::Credentials;
use crate::context::RequestContext;
use crate::error::{Result, ServiceError};

/// How long `INFO` waits for the sizes of the databases. Clients send `INFO` to check that the
/// server is ready, so an unavailable shard must not hold it up.
const INFO_TIMEOUT: Duration = Duration::from_millis(250);

/// A connection keeps room for this many requests between two batches.
const REQUESTS_KEPT: usize = 64;

/// The state of one client.
pub struct Connection<'a> {
    redis: Redis<'a>,
    session: Session,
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
    pub(super) fn new(redis: Redis<'a>, client: ClientInfo, transaction_len_max: usize) -> Self {
        Self {
            redis,
            session: Session::new(client, transaction_len_max),
            watches: Watches::default(),
            batch: Vec::new(),
            window: usize::MAX,
            alone: 0,
        }
    }

    /// Returns the credentials that the client has sent with `AUTH` or `HELLO`.
    #[must_use]
    pub fn credentials(&self) -> Credentials<'_> {
        (self.session.token()).map_or(Credentials::Missing, Credentials::Token)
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
    /// Call it until `requests` is empty. `context` is `None` if the client is not authenticated.
    pub async fn execute(
        &mut self,
        context: Option<&RequestContext<'_>>,
        requests: &mut VecDeque<Request>,
        output: &mut Output,
    ) -> Flow<'a> {
        let (started, waiting) = (Instant::now(), requests.len());
        let is_plain = |request: &mut Request| self.session.can_pipeline(request);
        while context.is_some()
            && self.batch.len() < self.window
            && let Some(Ok(command)) = requests.pop_front_if(is_plain)
        {
            self.batch.push(command);
        }
        let is_data = !self.batch.is_empty();
        let mut flow = Flow::Continue;
        if let Some(context) = context.filter(|_| is_data) {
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
        context: Option<&RequestContext<'_>>,
        blocked: &mut Blocked<'a>,
        output: &mut Output,
    ) -> bool {
        let reply = match context {
            Some(context) => blocked.retry(context).await.transpose(),
            None => Some(Ok(session::NOT_AUTHENTICATED.into())),
        };
        let reply = reply.map(|reply| reply.unwrap_or_else(|error| self.failure(&error, true)));
        (reply.map(|reply| output.push(reply, self.protocol()))).is_some()
    }

    /// Runs the first commands of the batch, and returns how many have a reply.
    async fn pipeline(&mut self, context: &RequestContext<'_>, output: &mut Output) -> usize {
        let protocol = self.protocol();
        let mut commands = match self.alone {
            0 => &self.batch[..],
            _ => &self.batch[..1],
        };
        self.alone = self.alone.saturating_sub(1);
        let ran = async {
            let _permit = self.redis.backend.admission.admit()?;
            let database = Database::open(self.redis, context, self.session.database()).await?;
            commands = database.first_program(commands);
            database.pipeline(context, commands, protocol, output).await
        };
        match ran.await {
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
                for _ in commands {
                    output.push(reply.clone(), protocol);
                }
                commands.len()
            }
        }
    }

    /// Handles a request that is not a part of a pipeline.
    async fn step(
        &mut self,
        context: Option<&RequestContext<'_>>,
        request: Request,
        output: &mut Output,
    ) -> Flow<'a> {
        let may_change_client = request.as_ref().is_ok_and(changes_client);
        let step = self.session.handle(request, context.is_some(), &self.redis);
        let mut flow = Flow::Continue;
        let reply = match (step, context) {
            (Step::Reply(reply), _) => reply,
            (Step::Unwatch(reply), _) => {
                self.watches = Watches::default();
                reply
            }
            (Step::Quit, _) => {
                flow = Flow::Quit;
                Reply::OK
            }
            (Step::Run(_) | Step::Exec(_), None) => session::NOT_AUTHENTICATED.into(),
            (Step::Run(command), Some(context)) => match self.run(context, &command).await {
                Ok(Attempt::Done(reply)) => reply,
                Ok(Attempt::Blocked(blocked)) => return Flow::Blocked(blocked),
                Err(error) => {
                    // The client may have sent its transaction already, and counts on the watch.
                    self.watches.is_broken |= command.spec().id == Id::Watch;
                    self.failure(&error, command.spec().writes())
                }
            },
            (Step::Exec(commands), Some(context)) => {
                let reply = self.exec(context, &commands).await;
                reply.unwrap_or_else(|error| self.failure(&error, writes(&commands)))
            }
        };
        if may_change_client {
            self.redis.state.clients.update(self.session.client());
        }
        output.push(reply, self.protocol());
        flow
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
    async fn exec(&mut self, context: &RequestContext<'_>, commands: &[Command]) -> Result<Reply> {
        let watches = std::mem::take(&mut self.watches);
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
            match (database.transaction(context, &data, &watches, self.protocol())).await? {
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
                _ => self.session.answer(command, &self.redis),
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
        if session::info_lists_databases(sections) {
            let context = RequestContext {
                deadline: Deadline::after(INFO_TIMEOUT),
                ..*context
            };
            for namespace in self.redis.backend.node.namespace_admin().all() {
                let name = namespace.name().to_owned();
                if let Some(number) = session::Database::number_of(&name)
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
        session::info(sections, &self.redis.facts(), &sizes)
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
