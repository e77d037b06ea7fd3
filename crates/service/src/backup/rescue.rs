//! Turns the directories of a stopped cluster into a backup.
//!
//! The result is an ordinary full backup. Its cut is the time at which the oldest directory was
//! copied or stopped.

use std::path::Path;
use std::sync::Arc;

use ringwood_api::error::Code;
use ringwood_api::json::BackupRow;
use ringwood_backup::catalog::{self, Entry, State};
use ringwood_backup::{Error, Source, upload_partition};
use ringwood_env::{Clock, SystemClock, UnixMillis};
use ringwood_lsm::Options;
use ringwood_node::{Namespace, Page, StoppedCluster};
use ringwood_types::PartitionId;

use super::new_backup_id;
use super::report::{self, cluster_settings};
use super::target::{Target, TargetUrl};
use crate::error::{Result, ServiceError};

/// The result of a [`rescue`].
#[derive(Clone, Debug)]
pub struct Rescued {
    /// The new backup.
    pub backup: BackupRow,
    /// The number of partitions of the cluster.
    pub partitions: u32,
    /// The number of partitions without a replica. The backup has none of their keys.
    pub missing: usize,
    /// The number of partitions with fewer replicas than a read quorum. They may lack writes and
    /// deletes that had not reached every replica.
    pub below_quorum: usize,
}

/// Reads one directory for each element of `directories`, and writes a backup to `url`.
///
/// `on_progress` receives the number of finished partitions and the total. The future blocks its
/// thread on disk I/O.
///
/// # Errors
/// Fails if the directories are not those of one cluster, or the target cannot be written. Unless
/// `allow_missing` is set, it also fails if a partition has no replica among the directories.
pub async fn rescue(
    directories: &[Options],
    url: &str,
    allow_missing: bool,
    mut on_progress: impl FnMut(u32, u32),
) -> Result<Rescued> {
    let url = TargetUrl::parse(url)?;
    let cluster = StoppedCluster::open(directories)
        .map_err(|error| ServiceError::new(Code::PathInvalid, error.to_string()))?;
    let (ring, now) = (cluster.ring(), SystemClock.wall());
    let partitions = ring.partitions().get();
    let copies = || ring.partitions().iter().map(|one| cluster.copies(one));
    let missing = copies().filter(|copies| copies.found == 0).count();
    let below_quorum = copies()
        .filter(|copies| copies.found < copies.needed)
        .count()
        - missing;
    if missing > 0 && !allow_missing {
        let detail = format!(
            "{missing} of {partitions} partitions have no replica in these directories; add the \
             directories of the other nodes, or accept the loss with --allow-missing"
        );
        return Err(ServiceError::new(Code::LastCopy, detail));
    }
    let paths: Vec<&Path> = directories.iter().map(|one| &*one.path).collect();
    let target = Target::create(&url, &paths)?;
    let cut = cluster.stopped_at().unwrap_or(now).min(now);
    let lost = u32::try_from(missing).unwrap_or(partitions);
    let plan = catalog::begin_offline(&target, new_backup_id(cut), ring, cut, lost).await?;
    let source = Directories { cluster, now };
    for (done, partition) in (1..).zip(ring.partitions().iter()) {
        upload_partition(&target, &source, &plan, partition).await?;
        on_progress(done, partitions);
    }
    let (namespaces, settings) = (
        source.namespaces(),
        source.cluster.topology().map(cluster_settings),
    );
    source.cluster.close()?;
    let manifest =
        catalog::commit(&target, &plan.id, &namespaces, settings, SystemClock.wall()).await?;
    let entry = Entry {
        id: plan.id.clone(),
        state: State::Complete(plan, manifest),
    };
    Ok(Rescued {
        backup: report::backup(&entry),
        partitions,
        missing,
        below_quorum,
    })
}

struct Directories {
    cluster: StoppedCluster,
    /// Values that have expired by this time are left out.
    now: UnixMillis,
}

impl Source for Directories {
    fn namespaces(&self) -> Vec<Arc<Namespace>> {
        self.cluster.namespaces()
    }

    async fn read(
        &self,
        namespace: &Arc<Namespace>,
        partition: PartitionId,
        cursor: Option<String>,
    ) -> Result<Page, Error> {
        let page = (self.cluster).scan_partition(namespace, partition, cursor.as_deref(), self.now);
        page.map_err(|error| Error::Cluster {
            action: format!("read partition {partition} of {:?}", namespace.name()),
            cause: error.to_string(),
            is_transient: false,
        })
    }
}
