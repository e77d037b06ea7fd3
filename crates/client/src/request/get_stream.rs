//! Reads of a value, or of a range of it, that deliver the bytes as they arrive.

use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use ringwood_api::error::Code;
use tokio::io::{AsyncRead, ReadBuf};

use super::download::Download;
use super::get;
use crate::error::{Error, Result};
use crate::model::Entry;
use crate::scope::Scope;

/// A read of a value of any size. It yields `None` for a missing key.
///
/// The timeout limits each wait for the server, and not the whole transfer. A key with siblings
/// fails with [`Code::Siblings`], unless the request selects a [version](GetStream::version).
#[must_use = "a request does nothing until it is awaited"]
pub struct GetStream {
    scope: Scope,
    key: Bytes,
    /// The `Range` header, or the error of an empty range.
    range: Option<Result<String>>,
    version: Option<String>,
    revision: Option<u64>,
    max_stale: Option<Duration>,
    /// The query parameter that selects a moment in the past.
    moment: Option<(&'static str, String)>,
}

awaitable!(GetStream => Option<ValueStream>);

impl GetStream {
    pub(crate) fn new(scope: Scope, key: Bytes) -> Self {
        Self {
            scope,
            key,
            range: None,
            version: None,
            revision: None,
            max_stale: None,
            moment: None,
        }
    }

    options!(consistency, past);

    /// Reads only these byte positions. A range may end beyond the value. One that selects no byte
    /// fails with `RANGE_NOT_SATISFIABLE`, unless the value is empty.
    pub fn range(mut self, range: impl RangeBounds<u64>) -> Self {
        let first = match range.start_bound() {
            Bound::Included(&first) => Some(first),
            Bound::Excluded(before) => before.checked_add(1),
            Bound::Unbounded => Some(0),
        };
        let last = match range.end_bound() {
            Bound::Included(&last) => Some(last),
            Bound::Excluded(end) => end.checked_sub(1),
            Bound::Unbounded => Some(u64::MAX),
        };
        self.range = Some(match first.zip(last) {
            Some((first, u64::MAX)) => Ok(format!("bytes={first}-")),
            Some((first, last)) if first <= last => Ok(format!("bytes={first}-{last}")),
            _ => Err(Error::new(Code::RangeNotSatisfiable, "the range is empty")),
        });
        self
    }

    /// Reads only the last `len` bytes, or all of a shorter value.
    pub fn last(mut self, len: u64) -> Self {
        self.range = Some(Ok(format!("bytes=-{len}")));
        self
    }

    /// In an eventual namespace: reads the value with this [version](Entry::version), which may be
    /// one of several siblings. The read yields `None` if the key no longer has that version.
    pub fn version(mut self, version: impl Into<String>) -> Self {
        self.version = Some(version.into());
        self
    }

    /// In a strong namespace: fails with `PRECONDITION_FAILED` unless the key's latest write has
    /// this revision.
    pub fn if_revision(mut self, revision: u64) -> Self {
        self.revision = Some(revision);
        self
    }

    /// Accepts a result that misses the writes of the last `max_stale`, like
    /// [`Get::max_stale`](super::Get::max_stale).
    pub fn max_stale(mut self, max_stale: Duration) -> Self {
        self.max_stale = Some(max_stale);
        self
    }

    async fn send(self) -> Result<Option<ValueStream>> {
        let mut call = get::call(&self.scope, &self.key);
        if let Some(range) = self.range.clone().transpose()? {
            call.header("range", &range);
        }
        if let Some((name, value)) = &self.moment {
            call.query(name, value);
        }
        if let Some(version) = &self.version {
            call.query("version", version);
        }
        if let Some(revision) = self.revision {
            call.header("if-match", &format!("\"{revision}\""));
        }
        // A download that resumes must not meet an older value, so only its first call may be stale.
        let mut first = call.clone();
        if let Some(time) = self.max_stale {
            get::accept_stale(&mut first, time);
        }
        let executor = &self.scope.executor;
        let mut received = executor.run(first, self.scope.timeout).await?;
        match received.response.status() {
            200 | 206 => {}
            404 => return Ok(None),
            _ => return Err(received.response.to_error()),
        }
        let download = Download::new(self.scope, call, &mut received)?;
        if self.range.is_some() && received.response.status() == 200 && download.size > 0 {
            return Err((received.response).unexpected("the whole value instead of the range"));
        }
        Ok(Some(ValueStream {
            entry: Entry {
                omitted_size: Some(download.size),
                ..Entry::of_response(self.key, &received.response)
            },
            range: download.remaining.clone(),
            unread: Bytes::new(),
            next: Ok(next_piece(download)),
        }))
    }
}

type NextPiece = BoxFuture<'static, (Download, Result<Option<Bytes>>)>;

/// The bytes of one version of a value. It is both a stream of pieces and an [`AsyncRead`].
///
/// If the connection breaks, the stream continues where it stopped, on any node. After a
/// [transient](Error::is_transient) error, the next poll tries that again. If the value has been
/// replaced or deleted by then, the stream ends with `PRECONDITION_FAILED`. It never mixes versions.
#[must_use = "a stream does nothing until it is polled"]
pub struct ValueStream {
    entry: Entry,
    range: Range<u64>,
    /// The rest of a piece that did not fit into the buffer of a read.
    unread: Bytes,
    /// `Err` once the stream has ended, with the error that ended it.
    next: Result<NextPiece, Option<Error>>,
}

stream!(ValueStream => Bytes);

impl ValueStream {
    /// Returns the version, the content type and the expiry of the value, without its bytes.
    #[must_use]
    pub const fn entry(&self) -> &Entry {
        &self.entry
    }

    /// Returns the size of the whole value, in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.entry.size()
    }

    /// Returns the byte positions that the stream delivers from its start to its end.
    #[must_use]
    pub fn range(&self) -> Range<u64> {
        self.range.clone()
    }

    fn poll_item(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes>>> {
        if !self.unread.is_empty() {
            return Poll::Ready(Some(Ok(std::mem::take(&mut self.unread))));
        }
        let Ok(next) = &mut self.next else {
            return Poll::Ready(None);
        };
        let (download, piece) = ready!(next.as_mut().poll(context));
        self.next = match &piece {
            Ok(None) => Err(None),
            Err(error) if !error.is_transient() => Err(Some(error.clone())),
            _ => Ok(next_piece(download)),
        };
        Poll::Ready(piece.transpose())
    }
}

/// The [`io::Error`] of a failed read wraps an [`Error`].
impl AsyncRead for ValueStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // A failed download must not look like the end of the value to a later read.
        if let Err(Some(error)) = &self.next {
            return Poll::Ready(Err(io::Error::other(error.clone())));
        }
        let piece = ready!(self.poll_item(context)).transpose();
        let mut piece = piece.map_err(io::Error::other)?.unwrap_or_default();
        self.unread = piece.split_off(piece.len().min(buffer.remaining()));
        buffer.put_slice(&piece);
        Poll::Ready(Ok(()))
    }
}

fn next_piece(mut download: Download) -> NextPiece {
    Box::pin(async move {
        let piece = download.next().await;
        (download, piece)
    })
}
