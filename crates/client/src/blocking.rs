//! Use of the client from code that is not async.
//!
//! Call [`Wait::wait`] wherever async code would use `.await`, and [`iter`] for a stream. [`source`]
//! and [`reader`] connect streamed values to [`std::io`]. The first call starts a runtime with one thread, which all blocking clients of the process share. That
//! thread also keeps leases alive between calls.
//!
//! ```no_run
//! use ringwood_client::Client;
//! use ringwood_client::blocking::{self, Wait};
//!
//! let kv = Client::connect("localhost:7400").wait()?.default_namespace();
//! kv.put("pets/cat", "Tom").wait()?;
//! for entry in blocking::iter(kv.scan().prefix("pets/").stream()) {
//!     println!("{:?}", entry?.key);
//! }
//! # Ok::<(), ringwood_client::Error>(())
//! ```

use std::io::{self, Read};
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll};

use futures_util::{Stream, StreamExt};
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};
use tokio::runtime::{Builder, Runtime};

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(1).thread_name("ringwood-client");
    let runtime = builder.enable_all().build();
    runtime.expect("the operating system provides a thread and an event queue")
});

/// Runs a request or a future on the calling thread.
pub trait Wait: IntoFuture + Sized {
    /// Blocks until the result is ready. Any number of threads may wait at the same time.
    ///
    /// # Panics
    /// If it is called from async code, or if the runtime cannot be started.
    fn wait(self) -> Self::Output {
        RUNTIME.block_on(self.into_future())
    }
}

impl<F: IntoFuture> Wait for F {}

/// Turns a scan or a watch into an iterator that blocks as [`Wait::wait`] does.
pub fn iter<S: Stream + Unpin>(mut stream: S) -> impl Iterator<Item = S::Item> {
    std::iter::from_fn(move || stream.next().wait())
}

/// Adapts a blocking reader for [`Namespace::put_stream`](crate::Namespace::put_stream). Its reads
/// block the thread, so use it only in a request that you [wait](Wait::wait) for.
pub fn source(reader: impl Read + Send + Unpin) -> impl AsyncRead + Send + Unpin {
    Source(reader)
}

/// Turns a [`ValueStream`](crate::request::ValueStream) into a reader that blocks as [`Wait::wait`]
/// does.
pub fn reader(stream: impl AsyncRead + Unpin) -> impl Read {
    Reader(stream)
}

struct Source<R>(R);

impl<R: Read + Unpin> AsyncRead for Source<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            match self.0.read(buffer.initialize_unfilled()) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                read => return Poll::Ready(read.map(|len| buffer.advance(len))),
            }
        }
    }
}

struct Reader<R>(R);

impl<R: AsyncRead + Unpin> Read for Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).wait()
    }
}
