//! Ends a waiting HTTP/1 request when its client closes the connection.
//!
//! A client may close its sending side and still expect the response, so `hyper` does not read while
//! a request runs. A request for a lock would then acquire it long after its client has left. Such a
//! handler runs inside [`ends_with_client`], and the socket meanwhile reads ahead to find the end of
//! the stream. HTTP/2 needs none of this, because a reset stream drops its handler.

use std::cell::Cell;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::task::Context;

use tokio::io::{AsyncRead, ReadBuf};

/// The socket stops reading ahead once it holds this many bytes of pipelined requests.
const AHEAD_LEN_MAX: usize = 16 << 10;

tokio::task_local! {
    /// Whether the request in flight ends with its client. It runs on the connection's task.
    static IS_WATCHED: Cell<bool>;
}

/// Runs `wait`. If the client closes the connection meanwhile, the whole handler is dropped.
pub(crate) async fn ends_with_client<F: Future>(wait: F) -> F::Output {
    // An HTTP/2 handler has a task of its own, without the variable.
    let _ = IS_WATCHED.try_with(|is_watched| is_watched.set(true));
    let output = wait.await;
    let _ = IS_WATCHED.try_with(|is_watched| is_watched.set(false));
    output
}

/// Lets the handlers of `connection` use [`ends_with_client`].
pub(super) fn scope<F: Future>(connection: F) -> impl Future<Output = F::Output> {
    IS_WATCHED.scope(Cell::new(false), connection)
}

/// The bytes that the socket has read before `hyper` asked for them.
#[derive(Default)]
pub(super) struct ReadAhead(Vec<u8>);

impl ReadAhead {
    /// Fails if the request in flight ends with its client, and `stream` has ended.
    pub(super) fn check(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
        context: &mut Context<'_>,
    ) -> io::Result<()> {
        while IS_WATCHED.try_with(Cell::get).unwrap_or(false) && self.0.len() < AHEAD_LEN_MAX {
            let mut bytes = [0; 512];
            let mut buffer = ReadBuf::new(&mut bytes);
            let polled = Pin::new(&mut *stream).poll_read(context, &mut buffer)?;
            match buffer.filled() {
                _ if polled.is_pending() => break,
                [] => return Err(io::ErrorKind::ConnectionAborted.into()),
                read => self.0.extend_from_slice(read),
            }
        }
        Ok(())
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Moves as many bytes as fit to `buffer`.
    pub(super) fn take(&mut self, buffer: &mut ReadBuf<'_>) {
        let len = self.0.len().min(buffer.remaining());
        buffer.put_slice(self.0.drain(..len).as_slice());
    }
}
