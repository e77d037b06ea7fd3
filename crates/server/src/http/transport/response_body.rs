//! A response body that carries its memory accounting with it.
//!
//! `hyper` drops the bytes when they are sent or the connection ends. The reservation is released
//! by the same drop, so it cannot leak or end early.

mod stream;

use std::mem::{replace, take};
use std::ops::Deref;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use hyper::HeaderMap;
use hyper::body::{Body, Frame, SizeHint};
use ringwood_lsm::Slice;

use crate::http::transport::response_budget::SMALL_LEN_MAX;
use crate::http::transport::timeouts::ConnectionMonitor;
use ringwood_service::admission::{ChunkReservation, Reservation};

pub(crate) use stream::NextPart;
use stream::Rest;

/// A response body that is complete in memory, or the current part of a streamed one.
#[derive(Debug, Default)]
pub struct ResponseBody {
    bytes: Content,
    hold: Hold,
    tail: Option<Box<Tail>>,
}

/// The part of a response that follows its bytes.
#[derive(Debug)]
enum Tail {
    Stream(Rest),
    Trailers(HeaderMap),
    /// Resets the HTTP/2 stream, or closes the HTTP/1 connection.
    Abort,
}

/// The bytes of a response.
#[derive(Debug)]
enum Content {
    Made(Bytes),
    /// A value that is still in the engine's memory. Converting it to [`Bytes`] would allocate.
    Found(Slice),
}

impl Default for Content {
    fn default() -> Self {
        Self::Made(Bytes::new())
    }
}

impl Deref for Content {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Made(bytes) => bytes,
            Self::Found(slice) => slice,
        }
    }
}

impl Content {
    /// Skips the first `count` bytes.
    fn advance(&mut self, count: usize) {
        match self {
            Self::Made(bytes) => bytes.advance(count),
            Self::Found(slice) => *slice = replace(slice, Slice::empty()).skip(count),
        }
    }
}

/// The accounting that is released when the response is dropped.
#[derive(Debug, Default)]
struct Hold {
    reservation: Option<Reservation>,
    unsent: Option<Unsent>,
}

/// Bytes that a connection has not sent yet.
#[derive(Debug)]
struct Unsent {
    monitor: Arc<ConnectionMonitor>,
    len: usize,
    /// The slot of this response among the large responses of the connection.
    slot: Option<usize>,
}

impl Drop for Unsent {
    fn drop(&mut self) {
        // INVARIANT answers-2
        self.monitor.response_dropped(self.len, self.slot);
    }
}

impl From<Content> for ResponseBody {
    fn from(bytes: Content) -> Self {
        Self {
            bytes,
            hold: Hold::default(),
            tail: None,
        }
    }
}

impl From<Bytes> for ResponseBody {
    fn from(bytes: Bytes) -> Self {
        Content::Made(bytes).into()
    }
}

impl From<Slice> for ResponseBody {
    fn from(value: Slice) -> Self {
        Content::Found(value).into()
    }
}

impl ResponseBody {
    /// Returns a part of a download, which keeps its `memory` until it has been sent.
    pub(crate) fn of_chunk(bytes: Bytes, memory: ChunkReservation) -> Self {
        let (bytes, reservation) = memory.attach(bytes);
        let mut body = Self::from(bytes);
        body.hold.reservation = Some(reservation);
        body
    }

    /// Returns the end of a stream that has failed. The client sees an incomplete response.
    pub(crate) fn aborted() -> Self {
        Self {
            tail: Some(Box::new(Tail::Abort)),
            ..Self::default()
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns whether the body is large and has no reservation yet.
    pub(crate) fn needs_reservation(&self) -> bool {
        self.len() > SMALL_LEN_MAX && self.hold.reservation.is_none()
    }

    /// Attaches a reservation and shrinks it to the size of the body.
    pub(crate) fn hold(&mut self, mut reservation: Reservation) {
        reservation.shrink_to(self.len());
        self.hold.reservation = Some(reservation);
    }

    /// Makes this body, which must not be empty, the first part of a stream. `next` produces the
    /// following part once this one has been sent.
    pub(crate) fn followed_by(self, next: NextPart) -> Self {
        let bytes = match self.bytes {
            Content::Made(bytes) => bytes,
            Content::Found(value) => Bytes::from_owner(value),
        };
        let (bytes, rest) = Rest::after(bytes, next);
        Self {
            bytes: Content::Made(bytes),
            hold: self.hold,
            tail: Some(Box::new(Tail::Stream(rest))),
        }
    }

    /// Ends this body, which may be empty, with `trailers`.
    pub(crate) fn with_trailers(mut self, trailers: HeaderMap) -> Self {
        self.tail = Some(Box::new(Tail::Trailers(trailers)));
        self
    }

    /// Registers the body as unsent on a connection.
    pub(crate) fn track(&mut self, monitor: &Arc<ConnectionMonitor>) {
        let len = self.len();
        if len == 0 {
            return;
        }
        let is_large = self.hold.reservation.is_some();
        if let Some(Tail::Stream(rest)) = self.tail.as_deref_mut() {
            rest.track(monitor);
        } else if self.tail.is_none() && !is_large && monitor.is_multiplexed() {
            // Copy the value, because a stream that the client does not read would pin its block or
            // memtable.
            self.bytes = Content::Made(Bytes::copy_from_slice(&self.bytes));
        }
        self.hold.unsent = Some(Unsent {
            slot: monitor.response_queued(len, is_large),
            monitor: Arc::clone(monitor),
            len,
        });
    }
}

impl Body for ResponseBody {
    type Data = Chunk;
    /// Resets a stream that has failed, or that the client does not read.
    type Error = h2::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Chunk>, h2::Error>>> {
        let this = &mut *self;
        if let Some(Tail::Stream(rest)) = this.tail.as_deref_mut()
            && this.bytes.is_empty()
        {
            *this = ready!(rest.poll_next(context))?;
        }
        if this.bytes.is_empty() {
            return Poll::Ready(match this.tail.take().map(|tail| *tail) {
                Some(Tail::Trailers(trailers)) => Some(Ok(Frame::trailers(trailers))),
                Some(Tail::Abort) => Some(Err(h2::Reason::INTERNAL_ERROR.into())),
                _ => None,
            });
        }
        let (bytes, hold) = (take(&mut this.bytes), take(&mut this.hold));
        Poll::Ready(Some(Ok(Frame::data(Chunk { bytes, hold }))))
    }

    fn is_end_stream(&self) -> bool {
        self.tail.is_none() && self.bytes.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        match self.tail {
            None => SizeHint::with_exact(self.bytes.len() as u64),
            Some(_) => SizeHint::new(),
        }
    }
}

/// The bytes of a response while `hyper` is sending them.
#[derive(Debug)]
pub struct Chunk {
    bytes: Content,
    hold: Hold,
}

impl Buf for Chunk {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
        if let Some(unsent) = &self.hold.unsent {
            unsent.monitor.bytes_sent(count);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::limits::Limits;
    use crate::http::transport::response_budget::ResponseBudget;

    fn answer(len: usize) -> ResponseBody {
        ResponseBody::from(Bytes::from(vec![7; len]))
    }

    fn portion(body: ResponseBody) -> Chunk {
        let mut body = std::pin::pin!(body);
        let mut context = Context::from_waker(std::task::Waker::noop());
        match body.as_mut().poll_frame(&mut context) {
            Poll::Ready(Some(Ok(frame))) => frame.into_data().unwrap(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn value_is_sent_without_a_copy() {
        let value = Slice::from(b"hello world".to_vec());
        let at = value.as_ptr();
        let mut portion = portion(ResponseBody::from(value));
        assert_eq!(portion.chunk().as_ptr(), at, "no copy");
        portion.advance(6);
        assert_eq!((portion.chunk(), portion.remaining()), (&b"world"[..], 5));
        portion.advance(5);
        assert!(!portion.has_remaining());
        assert!(ResponseBody::from(Slice::empty()).is_end_stream());
    }

    #[test]
    fn answers_3_stream_produces_a_part_only_after_the_previous_one_is_sent() {
        let mut body = answer(1).followed_by(Box::pin(async { answer(2) }));
        let mut context = Context::from_waker(std::task::Waker::noop());
        let mut poll = || {
            let frame = Pin::new(&mut body).poll_frame(&mut context);
            frame.map(|frame| frame.map(|frame| frame.unwrap().into_data().unwrap()))
        };
        let first = poll();
        assert!(matches!(&first, Poll::Ready(Some(part)) if part.remaining() == 1));
        assert!(poll().is_pending());
        drop(first);
        assert!(matches!(poll(), Poll::Ready(Some(part)) if part.remaining() == 2));
        assert!(matches!(poll(), Poll::Ready(None)));
    }

    #[tokio::test]
    async fn answers_2_charge_is_released_with_the_last_byte() {
        let responses = Arc::new(ResponseBudget::new(4 << 20));
        let monitor = Arc::new(ConnectionMonitor::new(&Limits::default(), &responses));
        let mut long = answer(1 << 20);
        assert!(long.needs_reservation());
        long.hold(responses.large.try_take(2 << 20).unwrap());
        assert_eq!(responses.held(), 1 << 20);
        let mut short = [answer(4 << 10), answer(1000)];
        long.track(&monitor);
        short.iter_mut().for_each(|short| short.track(&monitor));
        assert_eq!(responses.held(), (1 << 20) + 1000);
        let mut long = portion(long);
        long.advance(1000);
        assert_eq!(
            responses.held(),
            (1 << 20) + 1000,
            "it is one piece of memory"
        );
        long.advance(long.remaining());
        drop(long);
        assert_eq!(responses.held(), 1000);
        let [first, second] = short;
        drop(portion(first));
        assert_eq!(responses.held(), 0, "what is left is free");
        drop(second);
        assert_eq!(responses.held(), 0);
    }
}
