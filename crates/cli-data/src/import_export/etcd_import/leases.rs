//! Grants the leases of the source, and keeps them alive during the import. Their holders cannot do that
//! before the switch, and a lease may be shorter than the import.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use ringwood_api::error::Code;
use ringwood_api::well_known::LEASE_SECONDS_MAX;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_client::LeaseId;
use ringwood_client::blocking::Wait;
use ringwood_client::request::Lease;

use super::target::Target;

const THREADS: usize = 32;

/// Runs `work` while `leases`, which maps ids to TTLs, are alive. Each has its full TTL afterwards.
pub(super) fn hold<T>(
    target: &Target<'_>,
    leases: &BTreeMap<i64, i64>,
    format: Format,
    work: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let longest = u64::from(LEASE_SECONDS_MAX);
    if leases.values().any(|ttl| ttl.unsigned_abs() > longest) {
        output::warn(format, "leases of more than a year are shortened to a year");
    }
    let mut leases = Vec::from_iter(
        leases
            .iter()
            .map(|(&id, ttl)| (id, ttl.unsigned_abs().min(longest))),
    );
    // The short leases come last, so that they need the fewest renewals.
    leases.sort_by_key(|&(_, ttl)| Reverse(ttl));
    thread::scope(|scope| {
        let (ready, granted) = mpsc::channel();
        let mut stops = Vec::new();
        let mut threads = Vec::new();
        for first in 0..THREADS.min(leases.len()) {
            let share = Vec::from_iter(leases[first..].iter().copied().step_by(THREADS));
            let (stop, stopped) = mpsc::channel();
            let ready = ready.clone();
            stops.push(stop);
            threads.push(scope.spawn(move || keep(target, &share, ready, &stopped)));
        }
        drop(ready);
        let result = (granted.iter().count() == threads.len()).then(work);
        drop(stops);
        for one in threads {
            one.join().expect("the thread does not panic")?;
        }
        result.expect("a thread that was not ready has failed")
    })
}

/// Ends a lease that has ended on the source.
pub(super) fn revoke(target: &Target<'_>, id: i64) -> Result<()> {
    match target.retry.run(|| handle(target, id).revoke().wait()) {
        Err(error) if !error.is(Code::LeaseNotFound) => Err(error.into()),
        _ => Ok(()),
    }
}

/// Grants `leases`, reports that to `ready`, and renews them until `stopped` is disconnected.
fn keep(
    target: &Target<'_>,
    leases: &[(i64, u64)],
    ready: Sender<()>,
    stopped: &Receiver<()>,
) -> Result<()> {
    let mut schedule = Schedule {
        target,
        due: BinaryHeap::new(),
    };
    for &(id, ttl) in leases {
        schedule.add(id, ttl);
        target
            .grant(id, ttl)
            .with_context(|| format!("cannot grant the lease {id:x}"))?;
        schedule.renew_due()?;
    }
    ready.send(())?;
    drop(ready);
    while stopped.recv_timeout(schedule.renew_due()?) == Err(RecvTimeoutError::Timeout) {}
    for &(id, _) in leases {
        renew(target, id)?;
        schedule.renew_due()?;
    }
    Ok(())
}

struct Schedule<'a> {
    target: &'a Target<'a>,
    /// The time of the next renewal, the id and the TTL of each lease.
    due: BinaryHeap<Reverse<(Instant, i64, u64)>>,
}

impl Schedule<'_> {
    fn add(&mut self, id: i64, ttl: u64) {
        self.due.push(Reverse((
            Instant::now() + Duration::from_secs(ttl) / 3,
            id,
            ttl,
        )));
    }

    /// Renews the leases that are due now, and returns the time until the next one is.
    fn renew_due(&mut self) -> Result<Duration> {
        let began = Instant::now();
        while let Some(&Reverse((at, id, ttl))) = self.due.peek() {
            if at > began {
                return Ok(at.saturating_duration_since(Instant::now()));
            }
            self.due.pop();
            self.add(id, ttl);
            renew(self.target, id)?;
        }
        Ok(Duration::MAX)
    }
}

fn renew(target: &Target<'_>, id: i64) -> Result<()> {
    let renewed = target.retry.run(|| handle(target, id).keep_alive().wait());
    renewed
        .map(drop)
        .with_context(|| format!("cannot keep the lease {id:x} alive"))
}

fn handle(target: &Target<'_>, id: i64) -> Lease {
    target
        .client
        .data_without_options()
        .lease(LeaseId::new(id.cast_unsigned()))
}
