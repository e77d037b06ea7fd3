//! Compares `CLIENT TRACKING`, by playing `tracking.txt`.
//!
//! Ringwood sends the invalidations for other connections shortly after the write. After each line, the
//! test therefore writes a marker, and waits until a further connection has got its invalidation. It then
//! compares the replies, and the set of invalidated keys. The servers group keys into messages differently.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use anyhow::{Result, ensure};
use ringwood_testkit::resp::{Connection, Value};

use super::differences::{Differences, describe};
use super::pubsub::exchange;

const EXCHANGES: &str = include_str!("tracking.txt");
const MARKER: &str = "marker";
/// A stalled machine makes Ringwood invalidate everything. The test then plays the paragraph again.
const ATTEMPTS: usize = 5;

#[derive(Debug, Default, PartialEq)]
struct Observed {
    replies: Vec<Value>,
    /// The receiving connection, the start of the message, and a key or a null.
    invalidations: BTreeSet<(&'static str, Value, Value)>,
}

struct Clients {
    tracker: Connection,
    writer: Connection,
    /// A RESP2 subscriber, and its id.
    listener: Connection,
    listener_id: String,
    /// Tracks only the marker.
    observer: Connection,
    has_stalled: bool,
}

/// Plays each paragraph on new connections. The paragraphs leave database 0 empty.
pub(super) fn check(
    ours: SocketAddr,
    theirs: SocketAddr,
    differences: &mut Differences,
) -> Result<()> {
    for paragraph in EXCHANGES.split("\n\n") {
        let lines: Vec<_> = paragraph
            .lines()
            .filter(|line| !line.starts_with('#'))
            .collect();
        let results = play(ours, &lines)?.into_iter().zip(play(theirs, &lines)?);
        for (line, (ours, theirs)) in lines.iter().zip(results) {
            if ours != theirs {
                differences.add(line, &describe(line, &ours, &theirs));
            }
        }
    }
    Ok(())
}

fn play(address: SocketAddr, lines: &[&str]) -> Result<Vec<Observed>> {
    let mut observed = Vec::new();
    for _ in 0..ATTEMPTS {
        let mut clients = Clients::connect(address)?;
        observed = lines
            .iter()
            .map(|line| clients.play(line))
            .collect::<Result<_>>()?;
        clients.play("flushdb")?;
        if !clients.has_stalled {
            break;
        }
    }
    Ok(observed)
}

impl Clients {
    fn connect(address: SocketAddr) -> Result<Self> {
        let open = |line: &str| {
            let mut client = Connection::open(address)?;
            let replies = exchange(&mut client, line)?;
            let error = replies.iter().find(|reply| reply.is_error());
            ensure!(error.is_none(), "{line:?} gave {error:?}");
            Ok((client, replies[0].text()))
        };
        let (listener, listener_id) = open("client id; subscribe __redis__:invalidate")?;
        let mut clients = Self {
            tracker: open("hello 3")?.0,
            writer: open("hello 2")?.0,
            observer: open(&format!(
                "hello 3; client tracking on bcast prefix {MARKER}"
            ))?
            .0,
            listener,
            listener_id,
            has_stalled: false,
        };
        clients.settle("")?;
        Ok(clients)
    }

    fn play(&mut self, line: &str) -> Result<Observed> {
        let line = line.replace("LISTENER", &self.listener_id);
        let mut observed = Observed::default();
        match line.strip_prefix("> ") {
            Some(line) => observed.add("tracker", exchange(&mut self.tracker, line)?),
            None => observed.add("writer", exchange(&mut self.writer, &line)?),
        }
        self.settle(&line)?;
        // An invalidation may follow the reply to the first `PING`.
        for _ in 0..2 {
            observed.add("tracker", exchange(&mut self.tracker, "")?);
            observed.add("listener", exchange(&mut self.listener, "")?);
        }
        Ok(observed)
    }

    /// Waits until the server has queued the invalidations of `line`.
    fn settle(&mut self, line: &str) -> Result<()> {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        // A null can replace the invalidation of a marker, so each null needs a new marker.
        loop {
            let marker = format!("{MARKER}{}", COUNT.fetch_add(1, Relaxed));
            self.writer.call(&["set", &marker, "1"])?;
            self.writer.call(&["del", &marker])?;
            loop {
                let message = self.observer.read()?.leaves();
                if message.iter().any(|part| part.text() == marker) {
                    return Ok(());
                }
                if matches!(message.last(), Some(Value::Line(..))) {
                    self.has_stalled |= !line.contains("flush");
                    break;
                }
            }
        }
    }
}

impl Observed {
    fn add(&mut self, receiver: &'static str, values: Vec<Value>) {
        for value in values {
            let (Value::List(kind, _), [start @ .., keys]) = (&value, value.items()) else {
                self.replies.push(value);
                continue;
            };
            if !start.iter().any(|part| part.text().ends_with("invalidate")) {
                self.replies.push(value);
                continue;
            }
            for key in keys
                .leaves()
                .into_iter()
                .filter(|key| !key.text().starts_with(MARKER))
            {
                self.invalidations
                    .insert((receiver, Value::List(*kind, start.to_vec()), key));
            }
        }
    }
}
