//! What this node says of itself, gathered from all that it does.

use std::time::Duration;

use ringwood_protocol::{Time, transfer};
use ringwood_types::PartitionId;

use super::{Cluster, stream_progress};
use crate::report::{Backlog, Fill, Report};

impl Cluster {
    /// How this node is, for whoever asks.
    #[must_use]
    pub fn report(&self, now: Time) -> Report {
        let fill = |(partition, progress): (PartitionId, transfer::Progress)| Fill {
            partition,
            len: progress.len,
            rate: stream_progress::rate(progress.len, now.since(progress.since)),
            left: progress.left,
        };
        Report {
            trouble: self.trouble(),
            fills: self.moves.progress().map(fill).collect(),
            usage: self.node.usage(),
            data_len: self.node.data_len(),
            backlog: self.backlog(now),
            filled: self.moves.meter.read(now),
            epoch: self.node.view().map(|view| view.epoch()),
        }
    }

    /// What is left for this node to do until replicas are the same.
    #[must_use]
    pub fn backlog(&self, now: Time) -> Backlog {
        let (hints, seconds) = (self.node.hints_waiting(), |age: Duration| age.as_secs());
        Backlog {
            hints: hints.count,
            hint_len: hints.len,
            hints_dropped: hints.dropped,
            keys_disputed: self.keys_disputed(),
            hint_age: hints.age(self.node.now()).map(seconds),
            repair_age: self.repair_age(now).map(seconds),
            audit_age: self.audit_age(now).map(seconds),
        }
    }
}
