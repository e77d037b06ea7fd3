//! The change feed: pages with the current state of each changed key, in a namespace of either mode.
//!
//! Each mode has a function that reads one page after a position: `eventual` asks the replicas, and
//! `strong` joins a scan and a watch. This module adds what they share: the long poll, the lag,
//! and the `cursor` that carries the position and its `witness`. The service keeps nothing between two
//! requests, so a consumer that stops reading uses no memory.

mod cursor;
mod eventual;
mod strong;
mod witness;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ringwood_api::error::Code;
use ringwood_api::json::FeedPart;
use ringwood_env::UnixMillis;
use ringwood_node::{Entry, Namespace, NodeError, Scan};
use ringwood_strong::model::{EventRows, Record, Revision};
use tokio::time::{Instant, sleep_until};

use self::cursor::FeedCursor;
use self::witness::Witness;
use super::strong::Strong;
use crate::admin::Namespaces;
use crate::admission::{Reservation, Waiters};
use crate::backend::Backend;
use crate::context::RequestContext;
use crate::error::{Result, ServiceError};

/// The longest wait for an event.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// The time between two reads of a waiting consumer that has caught up with an eventual namespace. Each read
/// can scan a memtable on several nodes, so a follower must not start one for every write.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A wait ends this long before a deadline that the client has set, so that the last read has time.
const LAST_READ_TIME: Duration = Duration::from_secs(1);

/// A request for one page of the change feed.
#[derive(Clone, Debug)]
pub struct ChangesRequest {
    /// The prefix, the cursor, the size of the page and `keys_only`. The other fields are not used.
    pub page: Scan,
    /// Without a cursor: whether to start with all keys that exist.
    pub from_all: bool,
    /// The part of the keys.
    pub part: FeedPart,
    /// How long to wait for an event.
    pub wait: Duration,
    /// Whether the events of collections should have their changed rows.
    pub wants_rows: bool,
}

impl ChangesRequest {
    /// Decodes a part such as `2/4`. Without one, the request is for all keys.
    ///
    /// # Errors
    /// `PARAMETER_INVALID`.
    pub fn parse_part(text: Option<&str>) -> Result<FeedPart> {
        let part = text.map_or(Ok(FeedPart::WHOLE), str::parse);
        part.map_err(|why| ServiceError::new(Code::ParameterInvalid, why).with_parameter("part"))
    }
}

/// Reserves the memory for a response before each read, or shrinks the page. A wait holds no reservation.
pub type ReservePage<'a> = &'a (dyn Fn(&mut Scan) -> Option<Reservation> + Sync);

/// One page of the change feed.
pub struct ChangePage {
    /// The states of the changed keys, in the order in which to apply them.
    pub events: Vec<KeyChange>,
    /// The position after the events.
    pub cursor: String,
    /// Whether some keys that existed at the start are still to come.
    pub is_first_pass: bool,
    /// Whether the feed has now delivered every write that was acknowledged before the request.
    pub is_caught_up: bool,
    /// The feed has delivered all writes that are older than this many milliseconds.
    pub lag_ms: Option<u64>,
    /// The node's time, for computing remaining TTLs.
    pub now: UnixMillis,
    /// The memory that was reserved for the response.
    pub reservation: Option<Reservation>,
}

/// The state of a key that has changed.
#[derive(Clone, Debug)]
pub struct KeyChange {
    /// The key, or the key of the set.
    pub key: Bytes,
    /// In a namespace of sets: the element that was added or removed.
    pub element: Option<String>,
    /// In a namespace of counters: the sum, in decimal.
    pub counter: Option<String>,
    /// The values.
    pub state: ChangedState,
    /// If the request wants them: the rows that the write of a collection has changed. A key of the first
    /// pass has none.
    pub rows: Option<Box<EventRows>>,
}

/// The values of a key that has changed.
#[derive(Clone, Debug)]
pub enum ChangedState {
    /// The key does not exist. A strong namespace has the revision of the delete.
    Deleted(Revision),
    /// The values in an eventual namespace, newest first. A read of keys only has none.
    Eventual(Vec<Entry>),
    /// The record in a strong namespace. It has no value in a read of keys only.
    Strong(Record),
}

/// The result of one read, in either mode.
struct ModePage {
    events: Vec<KeyChange>,
    /// The position after the events, in the mode's own encoding.
    position: Bytes,
    is_first_pass: bool,
    /// Whether the position includes every write that was acknowledged before the read.
    is_caught_up: bool,
    /// A time before which the position includes every acknowledged write, if this read has found one.
    complete_at: Option<UnixMillis>,
}

/// The change feeds of all namespaces.
#[derive(Clone, Copy)]
pub(crate) struct ChangeFeeds<'a> {
    pub(crate) backend: &'a Backend,
    pub(crate) waiters: &'a Waiters,
}

impl ChangeFeeds<'_> {
    /// Reads the next page. If the consumer has caught up, it waits for an event.
    ///
    /// # Errors
    /// `CHANGES_NOT_KEPT`, `CHANGES_EXPIRED`, `CHANGES_RESET`, `CURSOR_INVALID`, or the errors of a scan.
    pub(crate) async fn read(
        self,
        context: &RequestContext<'_>,
        namespace: &Namespace,
        mut request: ChangesRequest,
        reserve: ReservePage<'_>,
    ) -> Result<ChangePage> {
        self.check_limits(&request)?;
        let node = &self.backend.node;
        let secret = node.identity().cursor_secret();
        let mut cursor = match request.page.cursor.take() {
            Some(text) => FeedCursor::open(secret, &text, namespace, &request)?,
            None => {
                request.wait = Duration::ZERO;
                FeedCursor::new(namespace, &request)
            }
        };
        cursor.check_origin(namespace)?;
        check_window(namespace, cursor.age(node.now()))?;
        let Some(witness) = cursor.witness.take() else {
            return self.poll(context, &request, cursor, reserve).await;
        };
        witness.check(self.backend, context, namespace).await?;
        let page = self.poll(context, &request, cursor, reserve).await;
        page.map_err(|error| witness.explain(self.backend, namespace, error))
    }

    /// Reads after a valid `cursor` until there is an event or the wait has ended.
    async fn poll(
        self,
        context: &RequestContext<'_>,
        request: &ChangesRequest,
        mut cursor: FeedCursor,
        reserve: ReservePage<'_>,
    ) -> Result<ChangePage> {
        let node = &self.backend.node;
        let mut context = *context;
        let margin = LAST_READ_TIME.min(context.deadline.timeout() / 2);
        let latest = context.deadline.extended(request.wait).expires_at() - margin;
        let wait_until = latest.min(Instant::now() + request.wait);
        loop {
            let mut may_wait = Instant::now() < wait_until;
            let mut events = Vec::new();
            if may_wait && cursor.is_caught_up {
                context.deadline = context.deadline.extended(Duration::ZERO);
                let awaited = self
                    .wait(&context, request, &mut cursor, wait_until)
                    .await?;
                may_wait = awaited.is_some();
                events = awaited.unwrap_or_default();
                context.deadline = context.deadline.restarted();
            }
            let mut sized = request.clone();
            let reservation = reserve(&mut sized.page);
            sized.page.limit = sized.page.limit.saturating_sub(events.len());
            let now = node.now();
            let page = self.read_once(&context, &sized, &cursor).await?;
            // The first read of an eventual namespace only finds the position from which to copy.
            let has_only_started = cursor.position.is_none() && page.is_first_pass;
            cursor.advance(&page, now);
            events.extend(page.events);
            let continues = has_only_started || may_wait && page.is_caught_up;
            if !(continues && events.is_empty()) {
                let witness = Witness::of_page(self.backend, &context, !events.is_empty());
                cursor.witness = Some(witness.await?);
                return Ok(ChangePage {
                    events,
                    cursor: cursor.seal(node.identity().cursor_secret())?,
                    is_first_pass: page.is_first_pass,
                    is_caught_up: page.is_caught_up,
                    lag_ms: cursor.complete_at.map(|at| node.now().saturating_sub(at)),
                    now,
                    reservation,
                });
            }
        }
    }

    fn check_limits(self, request: &ChangesRequest) -> Result<()> {
        let limit = request.page.limit;
        let limit_max = self.backend.node.page_entries_max();
        if !(1..=limit_max).contains(&limit) {
            return Err(NodeError::InvalidLimit { limit, limit_max }.into());
        }
        if request.wait > WAIT_MAX {
            let detail = format!("wait_ms must be at most {}", WAIT_MAX.as_millis());
            return Err(ServiceError::new(Code::ParameterInvalid, detail).with_parameter("wait_ms"));
        }
        Ok(())
    }

    /// Looks the namespace up again, because a wait can outlast its policy or the namespace itself.
    fn namespace_of(self, cursor: &FeedCursor) -> Result<Arc<Namespace>> {
        let namespace = Namespaces::new(self.backend).resolve(Some(&cursor.name))?;
        cursor.check_origin(&namespace)?;
        Ok(namespace)
    }

    async fn read_once(
        self,
        context: &RequestContext<'_>,
        request: &ChangesRequest,
        cursor: &FeedCursor,
    ) -> Result<ModePage> {
        let namespace = self.namespace_of(cursor)?;
        let position = cursor.position.as_deref();
        let page = match Strong::of(self.backend, self.waiters, &namespace) {
            Some(strong) => strong.changes(context, request, position).await,
            None => eventual::read(self.backend, context, &namespace, request, position).await,
        };
        // A restore or a drop during the read explains any error, and voids any result.
        self.namespace_of(cursor)?;
        page
    }

    /// Waits until another read is worthwhile, and returns the events that have arrived meanwhile. Returns
    /// `None` if the wait has used up its time.
    async fn wait(
        self,
        context: &RequestContext<'_>,
        request: &ChangesRequest,
        cursor: &mut FeedCursor,
        until: Instant,
    ) -> Result<Option<Vec<KeyChange>>> {
        let namespace = self.namespace_of(cursor)?;
        if let Some(strong) = Strong::of(self.backend, self.waiters, &namespace) {
            let position = cursor.position.as_deref().unwrap_or_default();
            let wait = until.saturating_duration_since(Instant::now());
            let awaited = strong.await_changes(context, request, position, wait).await;
            self.namespace_of(cursor)?;
            let (position, events) = awaited?;
            cursor.position = Some(position);
            return Ok(events);
        }
        let age = cursor.age(self.backend.node.now());
        let next_poll = Instant::now() + POLL_INTERVAL.saturating_sub(Duration::from_millis(age));
        let pause = sleep_until(next_poll.min(until));
        self.waiters.unless_stopping(pause).await?;
        Ok((next_poll < until).then(Vec::new))
    }
}

/// Fails if an eventual namespace keeps changes for less than `age_ms`. An older cursor could work until the
/// next purge, but a consumer that pauses for too long should fail every time, and not only on some days.
fn check_window(namespace: &Namespace, age_ms: u64) -> Result<()> {
    let policy = namespace.policy();
    match policy.keep_changes() {
        Some(window) if !policy.is_strong() && Duration::from_millis(age_ms) > window => {
            let window = humantime::format_duration(window);
            let cause = format!("keeps changes for {window}, and the cursor is older");
            Err(start_again(Code::ChangesExpired, namespace, &cause))
        }
        _ => Ok(()),
    }
}

/// Returns the error for a namespace whose policy keeps no changes.
fn not_kept(namespace: &Namespace) -> ServiceError {
    let name = namespace.name();
    let detail = format!(
        "namespace {name:?} keeps no changes; set its policy keep_changes_seconds, for example with \
         `ringwood namespace set {name} --keep-changes 24h`"
    );
    ServiceError::new(Code::ChangesNotKept, detail)
}

/// Returns the error for a consumer that must discard its position because of `cause`.
fn start_again(code: Code, namespace: &Namespace, cause: &str) -> ServiceError {
    let detail = format!(
        "namespace {:?} {cause}; start again with all keys, and discard the keys that the first pass lacks",
        namespace.name()
    );
    ServiceError::new(code, detail)
}
