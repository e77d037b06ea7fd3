//! [`Obstacles`]: tells the user of a waiting command why it does not finish.

use std::time::{Duration, Instant};

use ringwood_api::json::BlockedRow;

use super::output::{self, Format};

/// Obstacles are printed once they have stayed the same for this long. An election takes less.
const PATIENCE: Duration = Duration::from_secs(3);

/// Prints the lasting obstacles of a command as warnings, and again whenever they have changed.
pub struct Obstacles {
    format: Format,
    present: Vec<String>,
    since: Instant,
    printed: Vec<String>,
}

impl Obstacles {
    /// Starts a wait that has no obstacles yet.
    pub fn new(format: Format) -> Self {
        Self {
            format,
            present: Vec::new(),
            since: Instant::now(),
            printed: Vec::new(),
        }
    }

    /// Takes the blocked work of the latest poll, for a command that waits for moves. With a `namespace`, only
    /// its shards count.
    pub fn update_moves(&mut self, blocked: &[BlockedRow], namespace: Option<&str>) {
        let relevant = blocked.iter().filter(|row| {
            !matches!(&*row.work, "split" | "merge" | "rebalance")
                && (namespace.is_none() || row.namespace.as_deref() == namespace)
        });
        self.update(
            relevant
                .map(|row| format!("{}. {}", row.message, row.action))
                .collect(),
        );
    }

    /// Takes the obstacles of the latest poll.
    pub fn update(&mut self, present: Vec<String>) {
        if present != self.present {
            (self.present, self.since) = (present, Instant::now());
        } else if self.since.elapsed() >= PATIENCE {
            for obstacle in present.iter().filter(|one| !self.printed.contains(one)) {
                output::warn(self.format, &output::printable(obstacle.as_bytes()));
            }
            self.printed = present;
        }
    }
}
