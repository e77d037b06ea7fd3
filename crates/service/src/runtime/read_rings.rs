//! Reads the blocks that requests have missed through `io_uring`, so that no thread waits for them.
//!
//! Each ring belongs to a task, which submits the reads of all ready requests with one system call. Fewer
//! rings make larger submissions, so a request takes the first ring that is not busy.
//!
//! # Invariants
//! - `read-rings-1`: the blocks count against the memory of their ring until the kernel has read them, even
//!   if their request has ended. Requests with several blocks leave half of that memory to the others.

use std::future::poll_fn;
use std::io;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use ringwood_env::{FileRead, ReadRing};
use ringwood_lsm::Fetch;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;
use tokio::time::{Instant, timeout_at};

use crate::threads::{MovableDescriptor, movable};

/// The limit on the blocks of the requests that wait for one ring, in bytes.
const LEN_MAX: usize = 4 << 20;
/// A ring is busy from this many bytes on, which are 40 to 80 data blocks.
const BUSY_LEN: usize = 160 << 10;
/// A full ring counts as hung if it completes no read for this long. New reads then use threads.
const HUNG_AFTER: Duration = Duration::from_millis(100);
/// After a ring has failed, its requests use threads for this long.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// The rings of a node. Their tasks start on first use, and end with this value.
#[derive(Default)]
pub(crate) struct ReadRings {
    rings: OnceLock<Box<[RingHandle]>>,
    /// The runtime of the tasks. If it is unset, they run on that of the first read.
    runtime: OnceLock<Handle>,
}

/// Yields the reads once they have ended, or an error if the ring has failed.
pub(crate) type StartedReads = oneshot::Receiver<Vec<FileRead>>;

struct RingHandle {
    requests: mpsc::UnboundedSender<(Vec<FileRead>, Waiter)>,
    len: Arc<AtomicUsize>,
}

struct Waiter {
    reply: oneshot::Sender<Vec<FileRead>>,
    _memory: Charge,
}

/// A part of the memory of a ring.
struct Charge {
    ring_len: Arc<AtomicUsize>,
    len: usize,
}

impl ReadRings {
    /// Makes the tasks run on the current runtime, even if the first read comes from another one.
    pub(crate) fn bind_to_current_runtime(&self) {
        self.runtime.get_or_init(Handle::current);
    }

    /// Takes the reads of `fetch` and starts them. Returns `None`, and takes nothing, if they need a thread.
    pub(crate) fn start(&self, fetch: &mut Fetch) -> Option<StartedReads> {
        let limit = match fetch.reads() {
            [first, ..] if !first.suits_ring() => return None,
            [] => return None,
            [_] => LEN_MAX,
            _ => LEN_MAX / 2,
        };
        let rings = self.rings();
        let len_of = |ring: &&RingHandle| ring.len.load(Relaxed);
        let free = rings.iter().find(|ring| len_of(ring) < BUSY_LEN);
        let ring = free.or_else(|| rings.iter().min_by_key(len_of))?;
        // INVARIANT read-rings-1
        let _memory = Charge::take(&ring.len, fetch.memory_needed(), limit)?;
        let (reply, started) = oneshot::channel();
        let request = (fetch.take_reads(), Waiter { reply, _memory });
        // If the runtime has ended, this drops the request, which wakes the receiver.
        let _ = ring.requests.send(request);
        Some(started)
    }

    fn rings(&self) -> &[RingHandle] {
        self.rings.get_or_init(|| {
            let _entered = self.runtime.get().map(Handle::enter);
            start_tasks()
        })
    }

    /// Starts the tasks, as the first read does, and returns their number.
    #[cfg(test)]
    pub(crate) fn start_without_read(&self) -> usize {
        self.rings().len()
    }
}

impl Charge {
    fn take(ring_len: &Arc<AtomicUsize>, len: usize, limit: usize) -> Option<Self> {
        let total = ring_len.fetch_add(len, Relaxed) + len;
        let ring_len = Arc::clone(ring_len);
        // Dropping a charge that exceeds the limit subtracts it again.
        let charge = Self { ring_len, len };
        (total <= limit).then_some(charge)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.ring_len.fetch_sub(self.len, Relaxed);
    }
}

type Requests = mpsc::UnboundedReceiver<(Vec<FileRead>, Waiter)>;

/// Starts a task for every second worker. The others stay responsive even if a submission blocks.
fn start_tasks() -> Box<[RingHandle]> {
    let start = |_| {
        let (requests, receiver) = mpsc::unbounded_channel();
        tokio::spawn(movable(supervise(receiver)));
        let len = Arc::default();
        RingHandle { requests, len }
    };
    let workers = Handle::current().metrics().num_workers();
    (0..workers.div_ceil(2)).map(start).collect()
}

async fn supervise(mut requests: Requests) {
    while let Err(error) = serve(&mut requests).await {
        tracing::warn!(%error, "io_uring has failed; disk reads use threads for {RETRY_PAUSE:?}");
        let until = Instant::now() + RETRY_PAUSE;
        while let Ok(request) = timeout_at(until, requests.recv()).await {
            let Some((reads, waiter)) = request else {
                return;
            };
            // The reads count as failed, so the request repeats them on a thread.
            let _ = waiter.reply.send(reads);
        }
    }
}

/// Runs one ring until it fails, or until no further request can arrive.
async fn serve(requests: &mut Requests) -> io::Result<()> {
    let mut ring = ReadRing::<Waiter>::new()?;
    let mut completions = MovableDescriptor::new(ring.as_fd().try_clone_to_owned()?)?;
    let mut received = Vec::new();
    let mut full_since = None;
    let reply = |reads, waiter: Waiter| drop(waiter.reply.send(reads));
    loop {
        let is_open = poll_fn(|context| {
            let has_completions = completions.poll_event(context)?.is_ready();
            if has_completions {
                full_since = None;
            }
            match requests.poll_recv_many(context, &mut received, usize::MAX) {
                Poll::Pending if !has_completions => Poll::Pending,
                count => Poll::Ready(io::Result::Ok(count != Poll::Ready(0))),
            }
        });
        if !is_open.await? {
            return Ok(());
        }
        if !received.is_empty() {
            // Tokio runs a newly woken task next. Let the other ready tasks add their reads.
            yield_now().await;
            received.extend(std::iter::from_fn(|| requests.try_recv().ok()));
        }
        for (reads, waiter) in received.drain(..) {
            if !waiter.reply.is_closed() {
                ring.push(reads, waiter);
            }
        }
        ring.advance(reply)?;
        if !ring.is_full() {
            full_since = None;
        } else if full_since.get_or_insert_with(Instant::now).elapsed() >= HUNG_AFTER {
            ring.fail_backlog(reply);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{PipeReader, Write};
    use std::ops::Range;
    use std::os::fd::BorrowedFd;

    use ringwood_env::{DiskFile, has_io_uring};

    use super::*;

    /// A file whose reads on a ring hang until the test supplies their bytes.
    #[derive(Debug)]
    struct Pipe(PipeReader);

    impl DiskFile for Pipe {
        fn locate(&self, _: u64, len: usize) -> Option<(BorrowedFd<'_>, Range<u64>)> {
            Some((self.0.as_fd(), 0..len as u64))
        }
        fn read_at(&self, _: &mut [u8], _: u64) -> io::Result<usize> {
            unreachable!()
        }
        fn write_at(&self, _: &[u8], _: u64) -> io::Result<()> {
            unreachable!()
        }
        fn sync(&self) -> io::Result<()> {
            unreachable!()
        }
        fn len(&self) -> io::Result<u64> {
            unreachable!()
        }
        fn set_len(&self, _: u64) -> io::Result<()> {
            unreachable!()
        }
    }

    #[tokio::test]
    async fn read_rings_1_hung_reads_keep_their_memory_and_hold_up_no_other_read() {
        let ring = &start_tasks()[0];
        let start = |count: usize| {
            let (reader, writer) = io::pipe().unwrap();
            let reads = vec![FileRead::new(Arc::new(Pipe(reader)), 0, 1); count];
            let (reply, started) = oneshot::channel();
            let _memory = Charge::take(&ring.len, count, 200).unwrap();
            ring.requests
                .send((reads, Waiter { reply, _memory }))
                .unwrap();
            (started, writer)
        };
        let succeeds = async || {
            let (started, mut writer) = start(1);
            writer.write_all(b"x").unwrap();
            started.await.unwrap()[0].bytes() == Some(b"x")
        };
        let (abandoned, _silent) = start(100);
        assert_eq!(succeeds().await, has_io_uring());
        if !has_io_uring() {
            return;
        }
        drop(abandoned);
        assert!(Charge::take(&ring.len, 101, 200).is_none());

        // These fill the ring, so further reads come back unperformed.
        let (hung, writer) = start(28);
        let mut turned_away = Vec::new();
        while !turned_away
            .iter()
            .any(|one: &(StartedReads, _)| !one.0.is_empty())
        {
            tokio::time::sleep(HUNG_AFTER).await;
            turned_away.push(start(1));
        }
        assert!(!succeeds().await);
        drop(writer);
        hung.await.unwrap();
        assert!(succeeds().await);
    }
}
