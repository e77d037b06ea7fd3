//! Watches: streams of the changes of a key or a prefix, which continue from their cursor on another
//! node when a connection ends.

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use ringwood_api::error::ProblemBody;
use serde::Deserialize;
use tokio::time::{sleep, timeout};

use crate::error::{Error, ErrorKind, Result};
use crate::executor::Liveness;
use crate::model::{Entry, JsonEntry, number};
use crate::routing::{Place, Target};
use crate::scope::Scope;
use crate::time::backoff;
use crate::transport::{BODY_LEN_MAX, Body, Expected, Response};

/// A server sends a line every five seconds. After this long without a byte, the watch moves on.
const SILENCE_MAX: Duration = Duration::from_secs(7);
const PAUSE_FIRST: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// A request for a watch. It yields a [`Watcher`] once the watch is established, so the watcher
/// sees every write that starts afterwards.
#[derive(Clone)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Watch {
    scope: Scope,
    place: Place,
    cursor: Option<String>,
    start_revision: Option<u64>,
    wants_previous: bool,
    wants_progress: bool,
    wants_utf8: bool,
}

awaitable!(Watch => Watcher);

/// The changes up to a cursor. The changes of one revision are never split.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Changes {
    /// The events, in order within each shard. An empty list reports only progress.
    pub events: Vec<Event>,
    /// The position after these events, for [`Watch::after`].
    pub cursor: String,
    /// For each event, with [`Watch::previous`]: the entry before it, unless the key did not exist.
    pub previous: Vec<Option<Entry>>,
    /// If the watch covers one shard: the revision up to which all events are delivered.
    pub revision: Option<u64>,
    /// Whether this item answers [`Watcher::request_progress`].
    pub is_progress: bool,
    json: Bytes,
}

impl Changes {
    /// Returns the line of JSON that the server sent, without its line break.
    #[must_use]
    pub fn json(&self) -> &[u8] {
        &self.json
    }
}

/// The change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[expect(
    clippy::large_enum_variant,
    reason = "a box would change the public API"
)]
pub enum Event {
    /// The key was created or overwritten.
    Put(Entry),
    /// The key was deleted.
    #[non_exhaustive]
    Delete {
        /// The key.
        key: Bytes,
        /// The revision of the delete.
        revision: u64,
        /// The reason.
        cause: DeleteCause,
    },
}

/// The reason why a key was deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum DeleteCause {
    /// A client deleted the key.
    Requested,
    /// The key's time to live passed.
    Expired,
    /// The key's lease expired or was revoked.
    LeaseEnded,
    /// A reason that only a newer server has.
    #[serde(other)]
    Other,
}

impl Watch {
    pub(crate) fn new(scope: Scope, place: Place) -> Self {
        Self {
            scope,
            place,
            cursor: None,
            start_revision: None,
            wants_previous: false,
            wants_progress: false,
            wants_utf8: false,
        }
    }

    /// Starts after the cursor of an earlier watch of the same keys, or after the watch cursor of a
    /// scan. The default is the present.
    pub fn after(mut self, cursor: impl Into<String>) -> Self {
        self.cursor = Some(cursor.into());
        self
    }

    /// Starts with the changes of this revision, unless the watch has a cursor. The keys must be in one shard.
    pub fn start_revision(mut self, revision: u64) -> Self {
        self.start_revision = Some(revision);
        self
    }

    /// Fills [`Changes::previous`]. The namespace must keep versions.
    pub fn previous(mut self) -> Self {
        self.wants_previous = true;
        self
    }

    /// Starts the watch with a [request for progress](Watcher::request_progress).
    pub fn progress(mut self) -> Self {
        self.wants_progress = true;
        self
    }

    /// Transfers UTF-8 values as text instead of base64. Only [`Changes::json`] shows a difference.
    pub fn utf8(mut self) -> Self {
        self.wants_utf8 = true;
        self
    }

    async fn send(self) -> Result<Watcher> {
        let mut reader = Reader {
            watch: self,
            lines: None,
            failures: 0,
        };
        let first = reader.next().await?;
        Ok(Watcher {
            cursor: reader.watch.cursor.clone().unwrap_or_default(),
            first: Some(first),
            watch: reader.watch.clone(),
            next: Some(reader.into_next()),
        })
    }
}

/// The stream of a watch. It delivers every change once, across connections and nodes.
///
/// The first item comes at once, and an item without events follows about every five seconds. If no
/// node can continue the watch within the timeout, the stream yields a
/// [transient](Error::is_transient) error, and the next poll tries again without a gap. Any other
/// error ends the stream. After `HISTORY_COMPACTED`, scan the keys and watch from the scan.
#[must_use = "a stream does nothing until it is polled"]
pub struct Watcher {
    watch: Watch,
    first: Option<Changes>,
    next: Option<BoxFuture<'static, (Reader, Result<Changes>)>>,
    cursor: String,
}

stream!(Watcher => Changes);

impl Watcher {
    /// Returns the cursor of the latest item. Before the first poll, it is that of the first item.
    #[must_use]
    pub fn cursor(&self) -> &str {
        &self.cursor
    }

    /// Requests an item with [`Changes::is_progress`]. It comes as soon as the stream has delivered every
    /// write that was acknowledged before this call.
    pub fn request_progress(&mut self) {
        if let Some(first) = &mut self.first {
            first.is_progress = false;
        }
        if let Some(next) = &mut self.next {
            let reader = Reader {
                watch: self.watch.clone().after(&self.cursor).progress(),
                lines: None,
                failures: 0,
            };
            *next = reader.into_next();
        }
    }

    fn poll_item(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Changes>>> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(Some(Ok(first)));
        }
        let Some(next) = &mut self.next else {
            return Poll::Ready(None);
        };
        let (reader, result) = ready!(next.as_mut().poll(context));
        let continues = result.as_ref().err().is_none_or(Error::is_transient);
        self.next = continues.then(|| reader.into_next());
        if let Ok(changes) = &result {
            self.cursor.clone_from(&changes.cursor);
        }
        Poll::Ready(Some(result))
    }
}

/// Reads the lines of a watch from one connection after another.
struct Reader {
    watch: Watch,
    lines: Option<Lines>,
    /// The connections in a row that have ended before their second line.
    failures: u32,
}

impl Reader {
    fn into_next(mut self) -> BoxFuture<'static, (Self, Result<Changes>)> {
        Box::pin(async move {
            let changes = self.next().await;
            (self, changes)
        })
    }

    async fn next(&mut self) -> Result<Changes> {
        if let Some(lines) = self.lines.take() {
            match self.read(lines).await {
                Ok(changes) => {
                    self.failures = 0;
                    return Ok(changes);
                }
                Err(error) if !error.is_transient() => return Err(error),
                Err(_) => self.failures += 1,
            }
        }
        if let Some(earlier) = self.failures.checked_sub(1) {
            // All watchers of a node lose their connections together.
            sleep(backoff(PAUSE_FIRST, PAUSE_MAX, earlier)).await;
        }
        let first = match self.connect().await {
            Ok(lines) => self.read(lines).await,
            Err(error) => Err(error),
        };
        first.inspect_err(|_| self.failures += 1)
    }

    async fn connect(&mut self) -> Result<Lines> {
        let Watch { scope, place, .. } = &self.watch;
        let mut call = scope.read("watch", place.clone());
        call.expected = Expected::Lines;
        match place {
            Place::Key(key) => call.query("key", key),
            Place::Prefix(prefix) => call.query("prefix", prefix),
            Place::Anywhere | Place::Lease(_) => {}
        }
        if self.watch.wants_utf8 {
            call.query("encoding", "utf8");
        }
        if let Some(cursor) = &self.watch.cursor {
            call.query("cursor", cursor);
        } else if let Some(revision) = self.watch.start_revision {
            call.query("start_revision", revision.to_string());
        }
        if self.watch.wants_previous {
            call.query("previous", "true");
        }
        if self.watch.wants_progress {
            call.query("progress", "true");
        }
        let received = scope.executor.run(call, scope.timeout).await?;
        Ok(Lines {
            body: received.stream.expect("the call expects a stream"),
            response: received.response,
            buffer: BytesMut::new(),
        })
    }

    /// Reads one line, and keeps the connection unless it has failed.
    async fn read(&mut self, mut lines: Lines) -> Result<Changes> {
        let endpoint = Arc::clone(&lines.response.endpoint);
        let liveness = Liveness {
            executor: &self.watch.scope.executor,
            endpoint: &endpoint,
            target: &Target::default(),
            earlier: &[],
        };
        let line = liveness
            .unless_frozen(ErrorKind::TimedOut, lines.next())
            .await;
        let changes = line.and_then(|line| decode(line, &lines.response));
        let changes = changes.map_err(|error| {
            let router = &self.watch.scope.executor.router;
            match error.kind() {
                // A healthy node is silent too while a shard has no leader.
                ErrorKind::TimedOut => router.report_slow(&endpoint),
                _ if error.is_node_failure() => router.report_down(&endpoint),
                _ => {}
            }
            error.at(&endpoint.address.url)
        })?;
        self.watch.wants_progress &= !changes.is_progress;
        (self.watch.cursor, self.lines) = (Some(changes.cursor.clone()), Some(lines));
        Ok(changes)
    }
}

/// Splits the body of a response into lines.
struct Lines {
    response: Response,
    body: Body,
    buffer: BytesMut,
}

impl Lines {
    async fn next(&mut self) -> Result<Bytes> {
        let mut searched = 0;
        loop {
            if let Some(end) = self.buffer[searched..].iter().position(|&one| one == b'\n') {
                let line = self.buffer.split_to(searched + end + 1).freeze();
                return Ok(line.slice(..line.len() - 1));
            }
            searched = self.buffer.len();
            if searched > BODY_LEN_MAX {
                return Err(self.response.unexpected("a line of more than 1 GiB"));
            }
            let chunk = timeout(SILENCE_MAX, self.body.chunk()).await;
            let chunk = chunk.map_err(|_| Error::of_kind(ErrorKind::TimedOut, "timed out"))??;
            let ended = || Error::of_kind(ErrorKind::ConnectionLost, "the stream ended");
            self.buffer.extend_from_slice(&chunk.ok_or_else(ended)?);
        }
    }
}

#[derive(Deserialize)]
struct Line {
    events: Vec<JsonEvent>,
    cursor: String,
    revision: Option<String>,
    progress: Option<bool>,
    error: Option<ProblemBody>,
}

#[derive(Deserialize)]
struct JsonEvent {
    op: String,
    cause: Option<DeleteCause>,
    previous: Option<JsonEntry>,
    #[serde(flatten)]
    entry: JsonEntry,
}

fn decode(json: Bytes, response: &Response) -> Result<Changes> {
    let line: Line = serde_json::from_slice(&json)
        .map_err(|error| response.unexpected(format_args!("unexpected JSON ({error})")))?;
    if let Some(problem) = line.error {
        return Err(Error::rejected(problem));
    }
    let mut previous = Vec::new();
    let event = |event: JsonEvent| {
        previous.push(match event.previous {
            Some(entry) => Some(entry.decode_one()?),
            None => None,
        });
        let entry = event.entry.decode_one()?;
        match event.op.as_str() {
            "put" => Some(Event::Put(entry)),
            "delete" => Some(Event::Delete {
                revision: entry.revision?,
                key: entry.key,
                cause: event.cause.unwrap_or(DeleteCause::Other),
            }),
            // Skipping a change that the client cannot describe would hide it.
            _ => None,
        }
    };
    let events: Option<_> = line.events.into_iter().map(event).collect();
    Ok(Changes {
        events: events.ok_or_else(|| response.unexpected("an invalid event"))?,
        cursor: line.cursor,
        previous,
        revision: number(line.revision.as_deref()),
        is_progress: line.progress == Some(true),
        json,
    })
}
