//! The simulated link between regions: it delays data and counts its bytes.
//!
//! The delay does not limit the throughput. A reader stamps each chunk with its arrival time and
//! queues it, and a writer forwards it at that time.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::{CHUNK_LEN, Gate};

/// The most chunks in flight in one direction of a connection.
const CHUNKS_MAX: usize = 256;

/// The regions of the nodes, and the link between them. Clones share the link.
#[derive(Clone, Debug, Default)]
pub struct Wan {
    round_trip: Duration,
    /// The region of each node, by node name.
    regions: Arc<Mutex<BTreeMap<String, String>>>,
    bytes: Arc<AtomicU64>,
}

impl Wan {
    /// Creates a link that delays each direction by half of `round_trip`.
    #[must_use]
    pub fn new(round_trip: Duration) -> Self {
        Self {
            round_trip,
            ..Self::default()
        }
    }

    /// Puts a node into a region. This applies to the connections that open afterwards.
    pub fn place(&self, node: &str, region: &str) {
        self.regions().insert(node.to_owned(), region.to_owned());
    }

    /// Returns the bytes that have crossed the link in both directions, without TCP and IP headers.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    pub(super) fn separates(&self, one: &str, other: &str) -> bool {
        let regions = self.regions();
        (regions.get(one).zip(regions.get(other))).is_some_and(|(one, other)| one != other)
    }

    /// Forwards `first` and then all further bytes of one direction with the delay of the link.
    pub(super) async fn forward(
        &self,
        first: Vec<u8>,
        mut from: OwnedReadHalf,
        mut to: OwnedWriteHalf,
        mut gate: Gate,
    ) {
        let (sender, mut in_flight) = mpsc::channel(CHUNKS_MAX);
        let read = async move {
            let (mut chunk, mut buffer) = (first, vec![0; CHUNK_LEN]);
            loop {
                let arrival = Instant::now() + self.round_trip / 2;
                if sender.send((arrival, chunk)).await.is_err() {
                    break;
                }
                match from.read(&mut buffer).await {
                    Ok(len @ 1..) => chunk = buffer[..len].to_vec(),
                    _ => break,
                }
            }
            // The writer ends the connection once it has delivered the queue.
            drop(sender);
            std::future::pending::<()>().await;
        };
        let write = async {
            while let Some((arrival, chunk)) = in_flight.recv().await {
                sleep_until(arrival).await;
                gate.open().await;
                self.bytes.fetch_add(chunk.len() as u64, Relaxed);
                if to.write_all(&chunk).await.is_err() {
                    return;
                }
            }
            gate.open().await;
        };
        tokio::select! {
            () = read => {}
            () = write => {}
        }
    }

    fn regions(&self) -> MutexGuard<'_, BTreeMap<String, String>> {
        self.regions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
