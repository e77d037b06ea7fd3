//! [`Status`]: the state of the source, as `INFO` reports it.

use anyhow::{Context, Result, ensure};
use ringwood_redis::migration::Response;

use crate::import_export::redis::redis_connection::Connection;
use crate::import_export::remote::Broken;

/// A replica counts as cut off after this many seconds without data. By default, its primary sends a
/// ping every 10 seconds.
pub(super) const PRIMARY_SILENCE_MAX: u64 = 30;

/// A reply to `INFO` that has the section `replication`.
pub(super) struct Status(pub(super) Response);

impl Status {
    pub(super) fn read(source: &mut Connection) -> Result<Self> {
        source.call(&["info"]).map(Self)
    }

    pub(super) fn is(&self, name: &str, value: &str) -> bool {
        self.0.field(name) == Some(value)
    }

    pub(super) fn number(&self, name: &str) -> Option<u64> {
        self.0.field(name)?.parse().ok()
    }

    pub(super) fn is_replica(&self) -> bool {
        self.is("role", "slave")
    }

    /// Returns the offset after the latest command of the replication stream.
    pub(super) fn offset(&self) -> Result<u64> {
        self.number("master_repl_offset").context(
            "the source reports no replication offset; it must be a Redis or Valkey server",
        )
    }

    /// Returns the numbers of the databases that have keys.
    pub(super) fn databases(&self) -> impl Iterator<Item = u64> {
        self.0
            .fields()
            .filter_map(|(name, _)| name.strip_prefix("db")?.parse().ok())
    }

    /// Returns the offset up to which the source has the commands of `history`, if it knows that id.
    pub(super) fn reach(&self, history: &str) -> Option<u64> {
        if self.is("master_replid", history) {
            return self.offset().ok();
        }
        // A promoted replica remembers one earlier history, and the first offset that is not part of it.
        let end = self.number("second_repl_offset")?.checked_sub(1)?;
        self.is("master_replid2", history).then_some(end)
    }

    /// Returns the descriptions of the connected imports. Unlike a server, they announce no usable port.
    pub(super) fn imports(&self) -> impl Iterator<Item = &str> {
        let values = self.0.fields().map(|(_, value)| value);
        values.filter(|value| value.contains(",port=0,state=") || value.contains(",port=-1,state="))
    }

    pub(super) fn has_real_replicas(&self) -> bool {
        self.number("connected_slaves") > Some(self.imports().count() as u64)
    }

    /// Fails if the source is a replica that is cut off from its primary.
    pub(super) fn check_current(&self) -> Result<()> {
        let is_linked = self.is("master_link_status", "up")
            && self.number("master_last_io_seconds_ago") <= Some(PRIMARY_SILENCE_MAX);
        ensure!(is_linked || !self.is_replica(), cut_off());
        Ok(())
    }
}

pub(super) fn cut_off() -> Broken {
    Broken(
        "the source is a replica that has lost its primary, so its data may be out of date; import from \
         the primary or, if that is gone for good, promote the source with REPLICAOF NO ONE"
            .to_owned(),
    )
}
