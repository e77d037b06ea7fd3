//! [`Link`]: the replication stream of the source.
//!
//! A source drops a replica that reads too slowly or stops acknowledging. A thread therefore moves the
//! stream into a temporary file as it arrives, also while the snapshot is being loaded.
//!
//! The acknowledgements only keep the link alive. They carry an offset that the source can never have.

use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use ringwood_redis::migration::{Reader, SyncStart, copy_snapshot};

use super::guard::{self, Guard};
use crate::import_export::redis::redis_connection::{Connection, SILENCE_MAX, explain, words};

/// The time between two acknowledgements, and the longest wait for new commands.
const TICK: Duration = Duration::from_millis(100);
const UNPOISONED: &str = "the lock is not poisoned";

pub(super) struct Link {
    /// The id of the source's history.
    pub(super) history: String,
    address: String,
    reader: Reader<BufReader<SpoolReader>>,
    spool: Arc<Spool>,
    guard: Guard,
}

/// The bytes that have arrived and are not read yet.
struct Spool {
    file: File,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// The range of the file that has those bytes.
    start: u64,
    end: u64,
    /// The offset in the stream up to which commands have arrived.
    received: u64,
    /// The reason why nothing more arrives.
    failure: Option<String>,
}

struct SpoolReader(Arc<Spool>);

impl Link {
    /// Asks for the stream after `position`, which is a history and an offset. Also returns the snapshot
    /// if the source cannot continue there.
    pub(super) fn open(
        mut connection: Connection,
        guard: Guard,
        position: Option<(&str, u64)>,
    ) -> Result<(Self, Option<File>)> {
        let address = connection.address.clone();
        guard::hide_from_sentinels(&mut connection)?;
        // Valkey chooses the format of the snapshot by the version. Redis rejects that option.
        connection.pipeline(&[
            words(&["replconf", "capa", "eof", "capa", "psync2"]),
            words(&["replconf", "version", "9.1.0"]),
        ])?;
        let (history, next) = position.map_or(("?", "-1".to_owned()), |(id, offset)| {
            (id, (offset + 1).to_string())
        });
        let status = connection
            .call(&["psync", history, &next])
            .map_err(|error| guard.explain(error))?;
        let temporary = || tempfile::tempfile().context("cannot create a temporary file");
        let (history, offset, snapshot) = match (
            status.bytes().and_then(|text| SyncStart::parse(text)),
            position,
        ) {
            (Some(SyncStart::Continue(new)), Some((old, offset))) => {
                (new.unwrap_or_else(|| old.to_owned()), offset, None)
            }
            (Some(SyncStart::Full(history, offset)), _) => {
                let mut file = temporary()?;
                copy_snapshot(&mut connection.reader, &mut file)
                    .map_err(|error| guard.explain(explain(&address, error)))?;
                (history, offset, Some(file))
            }
            _ => bail!("{address} sent an invalid reply to PSYNC"),
        };
        let state = Mutex::new(State {
            received: offset,
            ..State::default()
        });
        let spool = Arc::new(Spool {
            file: temporary()?,
            state,
            changed: Condvar::new(),
        });
        let filled = Arc::clone(&spool);
        thread::spawn(move || {
            if let Err(error) = filled.receive(connection) {
                filled.lock().failure = Some(error.to_string());
                filled.changed.notify_all();
            }
        });
        let reader = Reader {
            input: BufReader::new(SpoolReader(Arc::clone(&spool))),
            offset,
        };
        Ok((
            Self {
                history,
                address,
                reader,
                spool,
                guard,
            },
            snapshot,
        ))
    }

    /// Returns the offset after the latest command that was read.
    pub(super) const fn offset(&self) -> u64 {
        self.reader.offset
    }

    /// Returns the latest sample of the source's own offset.
    pub(super) fn sample(&self) -> Option<guard::Sample> {
        self.guard.sample()
    }

    /// Returns the number of bytes that have arrived after [`Self::offset`].
    pub(super) fn lag(&self) -> u64 {
        self.spool.lock().received - self.offset()
    }

    /// Returns whether a command has begun to arrive, or the stream has ended.
    pub(super) fn is_ready(&self) -> bool {
        self.spool.lock().is_ready(self.offset())
    }

    /// Waits briefly for [`is_ready`](Self::is_ready).
    pub(super) fn wait(&self) {
        drop(
            self.spool
                .changed
                .wait_timeout_while(self.spool.lock(), TICK, |state| {
                    !state.is_ready(self.offset())
                }),
        );
    }

    /// Waits for the next command.
    pub(super) fn command(&mut self) -> Result<Vec<Bytes>> {
        self.reader
            .command()
            .map_err(|error| self.guard.explain(explain(&self.address, error)))
    }
}

impl State {
    const fn is_ready(&self, offset: u64) -> bool {
        self.received > offset || self.failure.is_some()
    }
}

impl Spool {
    /// Fills the file until the connection fails or the link is dropped.
    fn receive(self: &Arc<Self>, mut connection: Connection) -> Result<()> {
        connection.socket.set_read_timeout(Some(TICK))?;
        let (mut heard_at, mut acknowledge_at) = (Instant::now(), Instant::now());
        // INVARIANT follow-3: a new source has the offset 0, and no command is shorter than three bytes.
        let impossible = if self.lock().received == 1 { "2" } else { "1" };
        while Arc::strong_count(self) > 1 {
            if Instant::now() >= acknowledge_at {
                // A failure shows in the read, after the commands that have still arrived.
                _ = connection.send(&[words(&["replconf", "ack", impossible])]);
                acknowledge_at = Instant::now() + TICK;
            }
            let len = match connection.reader.input.fill_buf() {
                Ok([]) => bail!("the source closed the connection"),
                Ok(bytes) => self.append(bytes)?,
                Err(_) if heard_at.elapsed() > SILENCE_MAX => bail!("the source has fallen silent"),
                Err(error)
                    if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
                {
                    continue;
                }
                Err(error) => return Err(error.into()),
            };
            connection.reader.input.consume(len);
            heard_at = Instant::now();
        }
        Ok(())
    }

    fn append(&self, bytes: &[u8]) -> io::Result<usize> {
        let mut state = self.lock();
        if state.start == state.end {
            (state.start, state.end) = (0, 0);
        }
        self.file.write_all_at(bytes, state.end)?;
        state.end += bytes.len() as u64;
        state.received += bytes.len() as u64;
        self.changed.notify_all();
        Ok(bytes.len())
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect(UNPOISONED)
    }
}

impl Read for SpoolReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let must_wait = |state: &mut State| state.start == state.end && state.failure.is_none();
        let mut state = self
            .0
            .changed
            .wait_while(self.0.lock(), must_wait)
            .expect(UNPOISONED);
        let len = match usize::try_from(state.end - state.start) {
            Ok(0) => return Err(io::Error::other(state.failure.clone().unwrap_or_default())),
            waiting => buffer.len().min(waiting.unwrap_or(usize::MAX)),
        };
        self.0.file.read_exact_at(&mut buffer[..len], state.start)?;
        state.start += len as u64;
        Ok(len)
    }
}
