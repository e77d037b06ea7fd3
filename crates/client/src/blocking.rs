//! Use of the client from code that is not async.
//!
//! Call [`Wait::wait`] wherever async code would use `.await`, and [`iter`] for a stream. The first
//! call starts a runtime with one thread, which all blocking clients of the process share. That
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

use std::sync::LazyLock;

use futures_util::{Stream, StreamExt};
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
