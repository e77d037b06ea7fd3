//! [`Guard`]: keeps the source from relying on the import as on a real replica.
//!
//! The link never acknowledges a real offset, so `FAILOVER` does not choose it and `WAIT` does not count
//! it. The source cannot be told about the remaining cases, so a thread polls its status:
//!
//! | The source would | The guard |
//! |---|---|
//! | accept writes only because `min-replicas-to-write` counts the import | closes the link |
//! | delay its shutdown until the import acknowledges | closes the link |
//! | pause writes without end for a `FAILOVER` that it accepted only because of the import | aborts it |
//!
//! The guard also closes the link to a replica that has lost its primary, and samples the source's offset,
//! from which the lag follows.

use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use ringwood_cli_core::ui::output::{self, Format};

use super::status::Status;
use crate::import_export::redis::redis_connection::{Connection, Endpoint};
use crate::import_export::remote::Broken;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const UNPOISONED: &str = "the lock is not poisoned";

/// Watches the source until it is dropped, which also closes the link.
pub(super) struct Guard(Arc<Shared>);

struct Shared {
    link: TcpStream,
    /// The reason for which the guard has closed the link.
    reason: OnceLock<String>,
    sample: Mutex<Option<Sample>>,
}

/// An offset that covers every command which the source had run at a moment.
#[derive(Clone, Copy)]
pub(super) struct Sample {
    pub(super) offset: u64,
    pub(super) at: Instant,
}

struct Watcher {
    source: Endpoint,
    connection: Option<Connection>,
    format: Format,
    /// Whether the source had a real replica when it was last seen without a failover.
    had_real_replicas: bool,
}

impl Guard {
    /// Starts to watch `source`, which has `status`, on behalf of the replication connection `link`.
    pub(super) fn start(
        source: &Endpoint,
        status: &Status,
        link: TcpStream,
        format: Format,
    ) -> Self {
        let shared = Arc::new(Shared {
            link,
            reason: OnceLock::new(),
            sample: Mutex::new(None),
        });
        let guard = Self(Arc::clone(&shared));
        let mut watcher = Watcher {
            source: source.clone(),
            connection: None,
            format,
            had_real_replicas: status.has_real_replicas(),
        };
        thread::spawn(move || {
            while Arc::strong_count(&shared) > 1 {
                // The link detects an unavailable source by itself.
                if let Ok(Some(reason)) = watcher.poll(&shared) {
                    _ = shared.reason.set(reason);
                    _ = shared.link.shutdown(Shutdown::Both);
                    return;
                }
                thread::sleep(POLL_INTERVAL);
            }
        });
        guard
    }

    /// Returns the latest sample of the source's offset.
    pub(super) fn sample(&self) -> Option<Sample> {
        *self.0.sample.lock().expect(UNPOISONED)
    }

    /// Replaces an `error` of the link if the guard has caused it.
    pub(super) fn explain(&self, error: anyhow::Error) -> anyhow::Error {
        match self.0.reason.get() {
            Some(reason) if error.is::<Broken>() => Broken(reason.clone()).into(),
            _ => error,
        }
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        // The socket may be closed already.
        _ = self.0.link.shutdown(Shutdown::Both);
    }
}

impl Watcher {
    /// Returns the reason to close the link, if there is one.
    fn poll(&mut self, shared: &Shared) -> Result<Option<String>> {
        let mut source = (self.connection.take()).map_or_else(|| self.source.connect(), Ok)?;
        let at = Instant::now();
        let status = Status::read(&mut source)?;
        let offset = status.offset()?;
        *shared.sample.lock().expect(UNPOISONED) = Some(Sample { offset, at });
        if !status.is("master_failover_state", "waiting-for-sync") {
            self.had_real_replicas = status.has_real_replicas();
        } else if !self.had_real_replicas && !status.has_real_replicas() {
            let remedy = match source.optional(&["failover", "abort"])? {
                Some(_) => "the import has aborted it",
                None => "run FAILOVER ABORT there, or its writes stay paused",
            };
            let warning = format!("the source began a FAILOVER without a real replica; {remedy}");
            output::warn(self.format, &warning);
            // Act only once on each failover.
            self.had_real_replicas = true;
        }
        if is_shutting_down(&status) {
            // The source has paused its writes. Let the last ones arrive.
            thread::sleep(POLL_INTERVAL);
        }
        let checked = check_link(&mut source, &status, 0);
        self.connection = Some(source);
        Ok(checked.err().map(|error| error.to_string()))
    }
}

/// Fails if the source must not have its present imports and `added` further ones as replicas.
pub(super) fn check_link(source: &mut Connection, status: &Status, added: u64) -> Result<()> {
    status.check_current()?;
    ensure!(
        !is_shutting_down(status),
        Broken("the source is shutting down".to_owned())
    );
    // The field exists only while the setting is on.
    let Some(good) = status
        .number("min_slaves_good_slaves")
        .filter(|_| !status.is_replica())
    else {
        return Ok(());
    };
    let setting = source.setting("min-replicas-to-write")?;
    let needed = setting.and_then(|text| text.parse().ok()).unwrap_or(1);
    let imports = status.imports().filter(|one| one.contains("state=online"));
    let real = good.saturating_sub(imports.count() as u64);
    ensure!(
        real >= needed || good + added < needed,
        Broken(format!(
            "the source has {real} of the {needed} replicas that min-replicas-to-write demands, and would \
             count the import as one; restore its replicas, or change that setting"
        ))
    );
    Ok(())
}

/// Returns whether the snapshot would leave an RDB file on a source that otherwise writes none.
pub(super) fn leaves_file(source: &mut Connection, status: &Status) -> Result<bool> {
    let mut leaves_file = !status.is_replica() && !status.has_real_replicas();
    for (name, value) in [
        ("repl-diskless-sync", "no"),
        ("save", ""),
        ("appendonly", "no"),
        ("rdb-del-sync-files", "no"),
    ] {
        leaves_file = leaves_file && source.setting(name)?.as_deref() == Some(value);
    }
    Ok(leaves_file)
}

/// Keeps Sentinels from adding the import to their configuration, where it would stay as a dead replica.
/// They ignore an invalid port. Other tools fail on one, so it is announced only if Sentinels are present.
pub(super) fn hide_from_sentinels(link: &mut Connection) -> Result<()> {
    let reply = link.optional(&["pubsub", "numsub", "__sentinel__:hello"])?;
    if reply.and_then(|reply| reply.items().get(1)?.integer()) > Some(0) {
        link.optional(&["replconf", "listening-port", "-1"])?;
    }
    Ok(())
}

fn is_shutting_down(status: &Status) -> bool {
    status.0.field("shutdown_in_milliseconds").is_some()
}
