//! The configuration of a run whose strong namespace keeps past versions.

use super::Mix;

/// The past versions of a run.
#[derive(Clone, Copy, Debug)]
pub struct PastMix {
    /// The namespace's `keep_versions_seconds`.
    pub keep_seconds: u64,
    /// Whether a disk can become full. A delete then does not keep the value.
    pub has_full_disks: bool,
    /// Number of clients that use nested transactions and feeds.
    pub etcd_clients: usize,
}

impl Mix {
    /// Like [`with_past`](Self::with_past), with one shard and with clients that behave like those of etcd.
    #[must_use]
    pub fn with_etcd(self) -> Self {
        let mut mix = self.with_past();
        if let Some(strong) = &mut mix.strong
            && let Some(past) = &mut strong.past
        {
            past.etcd_clients = 3;
            strong.shards = 1;
        }
        mix
    }

    /// Returns this configuration with past versions, and with clients that read them. Call this last.
    #[must_use]
    pub fn with_past(mut self) -> Self {
        let keep_seconds = *self.random_stream("past").pick(&[1, 2, 4, 8]);
        if let Some(strong) = &mut self.strong {
            let has_full_disks =
                self.fill_every > 0 || strong.splits.is_some_and(|splits| splits.full_disk > 0.0);
            strong.past = Some(PastMix {
                keep_seconds,
                has_full_disks,
                etcd_clients: 0,
            });
            // The clients build their model from a watch.
            strong.history_seconds = 300;
            // Versions that are dated in the future keep their shard from merging.
            if let Some(merges) = strong
                .splits
                .as_mut()
                .and_then(|splits| splits.merges.as_mut())
            {
                merges.is_required &= self.leap_every == 0;
            }
        }
        self
    }
}
