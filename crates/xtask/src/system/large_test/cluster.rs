//! The nodes of the tests of large values, with their memory and disk space.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::Result;
use ringwood_testkit::{start_cluster, usage};

use super::transfer::MIB;
use crate::server::Server;
use crate::system::ring_test::Urls;
use crate::{http, process};

/// The `storage.memory_budget` of each node.
pub(super) const MEMORY_BUDGET: u64 = 128 * MIB;

pub(super) struct Cluster {
    nodes: Vec<Server>,
    urls: Urls,
    /// The highest resident memory of the processes that have ended, in bytes.
    peak: u64,
}

impl Cluster {
    /// Starts `count` nodes, and waits until the partitions are spread over all of them.
    pub(super) fn start(
        binary: &Path,
        directory: &Path,
        count: u16,
        encrypt: bool,
    ) -> Result<Self> {
        let key_file = directory.join("master.key");
        fs::write(&key_file, "5c".repeat(32))?;
        fs::set_permissions(&key_file, fs::Permissions::from_mode(0o600))?;
        let mut settings = vec![
            "storage.chunk_reclaim_delay=1s".to_owned(),
            format!("storage.memory_budget={}MiB", MEMORY_BUDGET / MIB),
        ];
        settings.extend(encrypt.then(|| format!("encryption_key_file={}", key_file.display())));
        let nodes = start_cluster(binary, directory, count, &settings)?;
        let urls = Urls::of(&nodes);
        urls.until_whole()?;
        nodes[0].client(&["cluster", "rebalance", "--wait"])?;
        urls.until_whole()?;
        Ok(Self {
            nodes,
            urls,
            peak: 0,
        })
    }

    /// Returns the URL of the first node.
    pub(super) fn url(&self) -> &str {
        self.nodes[0].url()
    }

    pub(super) fn urls(&self) -> &Urls {
        &self.urls
    }

    /// Returns the size of the data directories of all nodes.
    pub(super) fn stored_bytes(&self) -> u64 {
        let directories = self.nodes.iter().map(Server::data_dir);
        directories.map(process::bytes_below).sum()
    }

    /// Returns the sum over all nodes of a counter without labels.
    pub(super) fn sum_of(&self, counter: &str) -> Result<u64> {
        let read = |node: &Server| http::metric::<u64>(node.url(), counter);
        self.nodes.iter().map(read).sum()
    }

    pub(super) fn kill(&mut self, index: usize) -> Result<()> {
        self.record_peak(index)?;
        self.nodes[index].kill()
    }

    pub(super) fn restart(&mut self, index: usize) -> Result<()> {
        self.nodes[index].restart()
    }

    /// Stops all nodes, and returns the highest resident memory that any process had, in bytes.
    pub(super) fn stop(mut self) -> Result<u64> {
        (0..self.nodes.len()).try_for_each(|index| self.kill(index))?;
        Ok(self.peak)
    }

    fn record_peak(&mut self, index: usize) -> Result<()> {
        let peak = usage::peak_rss_kib(self.nodes[index].pid())? << 10;
        self.peak = self.peak.max(peak);
        Ok(())
    }
}
