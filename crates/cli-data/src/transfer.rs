//! Streams one value to or from the server, and retries while the transfer makes progress.

use std::io::{self, Read};

use bytes::Bytes;
use ringwood_cli_core::client::ClientError;
use ringwood_cli_core::retry::Retry;
use ringwood_client::blocking::Wait;
use ringwood_client::request::ValueStream;

/// Returns the next piece of a download, or `None` at its end. It waits for a server that restarts.
///
/// # Errors
/// If the value has been replaced, or no server delivers the rest in time.
pub(crate) fn next_piece(
    stream: &mut ValueStream,
    retry: &Retry,
) -> Result<Option<Bytes>, ClientError> {
    let mut fatal = None;
    let piece = retry.run(|| match stream.next().wait().transpose() {
        // Any other error ends the stream, which a retry would take for the end of the value.
        Err(error) if !error.is_transient() => {
            fatal = Some(error);
            Ok(None)
        }
        piece => piece,
    })?;
    fatal.map_or(Ok(piece), Err)
}

/// A reader that reports the bytes that pass through it.
pub(crate) struct Observed<R, F>(pub(crate) R, pub(crate) F);

impl<R: Read, F: FnMut(&[u8])> Read for Observed<R, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.0.read(buffer)?;
        (self.1)(&buffer[..len]);
        Ok(len)
    }
}

/// Counts an upload as progress only where it gets further than its earlier attempts. A long upload
/// can then be retried, and one that always fails at the same point is given up.
pub(crate) struct Furthest<'a> {
    retry: &'a Retry,
    position: u64,
    furthest: u64,
}

impl<'a> Furthest<'a> {
    pub(crate) const fn new(retry: &'a Retry) -> Self {
        Self {
            retry,
            position: 0,
            furthest: 0,
        }
    }

    /// Starts another attempt.
    pub(crate) fn restart(&mut self) {
        self.position = 0;
    }

    /// Records that the attempt has read `len` more bytes.
    pub(crate) fn advance(&mut self, len: usize) {
        self.position += len as u64;
        if self.position > self.furthest.max(UNSENT_LEN) {
            self.furthest = self.position;
            self.retry.note_progress();
        }
    }
}

/// The SDK reads about half this much before it connects, so reading it shows no progress.
const UNSENT_LEN: u64 = 2 << 20;
