//! `LATENCY`, which shows the Redis commands in this node's slow log as the event `command`.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use ringwood_redis::command::{Command, Id};
use ringwood_redis::resp::Reply;

use super::Redis;
use super::slow_log::is_command;
use crate::auth::Principal;
use crate::trace::SlowLogRequest;

const EVENT: &str = "command";
/// The number of samples that `LATENCY HISTORY` returns, as in Redis.
const HISTORY_LEN: usize = 160;
const HELP: [&str; 6] = [
    "LATENCY DOCTOR",
    "LATENCY HISTOGRAM",
    "LATENCY HISTORY event",
    "LATENCY LATEST",
    "LATENCY RESET [event ...]",
    "LATENCY HELP",
];

/// Runs a subcommand that the gate has allowed.
pub(super) fn run(redis: Redis<'_>, principal: &Principal, command: &Command) -> Reply {
    let (log, first_serial) = (
        &redis.backend.replication.tracer.log,
        &redis.state.latency_from,
    );
    let mut entries = log.newest(SlowLogRequest::new(principal, None, usize::MAX), is_command);
    entries.retain(|entry| entry.serial >= first_serial.load(Relaxed));
    // The longest duration in each second, in milliseconds.
    let mut samples = BTreeMap::<u64, u64>::new();
    for request in entries
        .iter()
        .map(|entry| entry.describe(&redis.backend.node))
    {
        let longest = samples.entry(request.started_at / 1000).or_default();
        *longest = (request.duration_us / 1000).max(*longest);
    }
    let (longest, events) = (
        samples.values().copied().max().unwrap_or(0),
        &command.args()[2..],
    );
    let is_selected = events.is_empty() || events.contains(&Bytes::from(EVENT));
    match command.spec().id {
        Id::LatencyLatest => Reply::from_iter(samples.pop_last().map(|(time, latest)| {
            let figures = [time, latest, longest].map(Reply::count);
            Reply::from_iter([Reply::bulk(EVENT)].into_iter().chain(figures))
        })),
        Id::LatencyHistory => {
            let count = if is_selected { HISTORY_LEN } else { 0 };
            let newest = samples.into_iter().rev().take(count).rev();
            newest
                .map(|(time, took)| Reply::from_iter([time, took].map(Reply::count)))
                .collect()
        }
        Id::LatencyReset => {
            let newest = entries.first().filter(|_| is_selected);
            first_serial.fetch_max(newest.map_or(0, |entry| entry.serial + 1), Relaxed);
            newest.is_some().into()
        }
        Id::LatencyDoctor => Reply::Text(format!(
            "Slow commands: {}. Longest: {longest} ms. `ringwood slowlog` shows their causes.\n",
            entries.len()
        )),
        Id::LatencyHistogram => Reply::Map(Vec::new()),
        _ => HELP.into_iter().map(Reply::Status).collect(),
    }
}
