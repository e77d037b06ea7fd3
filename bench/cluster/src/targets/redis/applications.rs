//! The loads of typical Redis applications: collections, streams, a script, fan-out and a job queue.

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use ringwood_bench_report::cluster::{Row, Sample};
use ringwood_testkit::generator::{self, Pace, Tally};

use super::{Arguments, Load, Server};
use crate::http::connect;
use crate::load::PATIENCE;
use crate::targets::rounds::Contender;
use crate::valkey::Valkey;

/// Counts a client's requests in a window of one minute.
const RATE_LIMITER: &str = "local count = redis.call('incr', KEYS[1]) \
    if count == 1 then redis.call('pexpire', KEYS[1], 60000) end return count";
/// The size of each of the two sorted sets of a union. They share half of their members.
const UNION_MEMBERS: u64 = 100_000;
const SUBSCRIBERS: usize = 100;
const MESSAGES: u64 = 10_000;
const JOBS: u64 = 5000;

/// Runs a load on one server, and returns its sample and its number of operations.
type Custom<'a> = &'a dyn Fn(SocketAddr, Duration) -> Result<(Sample, u64)>;

pub(super) fn measure(arguments: &Arguments, servers: &[Server]) -> Result<Vec<Row>> {
    let mut script = Vec::new();
    for (_, address) in servers {
        let mut connection = Valkey::connect(*address, PATIENCE)?;
        script = connection.call(&[b"SCRIPT", b"LOAD", RATE_LIMITER.as_bytes()])?;
        fill_sorted_sets(&mut connection)?;
    }
    let limiter = format!(
        "evalsha {} 1 limit:__rand_int__",
        String::from_utf8(script)?
    );
    let mut rows = Vec::new();
    for (name, command) in [
        ("hset", "hset hash field:__rand_int__ value"),
        ("lpush", "lpush list job:__rand_int__"),
        ("zadd", "zadd scores __rand_int__ member:__rand_int__"),
        ("xadd", "xadd stream * field __rand_int__"),
        ("rate-limiter", limiter.as_str()),
    ] {
        rows.extend(arguments.compare_load(Load::new(name, command, arguments.keys), servers)?);
    }
    let mut compare = |name: &str, load: Custom<'_>| {
        let contenders = servers.iter().map(|(system, at)| Contender {
            load: format!("redis-{name}"),
            system,
            run: Box::new(move |duration| system.with_cpu_time(|| load(*at, duration))),
        });
        (arguments.rounds.compare(&Vec::from_iter(contenders))).map(|new| rows.extend(new))
    };
    compare("zunionstore", &unite)?;
    compare("fan-out", &|at, _| fan_out(arguments, at))?;
    if let Some(directory) = &arguments.bullmq {
        compare("bullmq", &|at, _| {
            run_jobs(directory, at).map(|tally| sample_of(&tally))
        })?;
    }
    Ok(rows)
}

fn fill_sorted_sets(connection: &mut Valkey) -> Result<()> {
    const MEMBERS_PER_COMMAND: usize = 1000;
    for (key, first) in [("left", 0), ("right", UNION_MEMBERS / 2)] {
        let pair = |n: u64| {
            [
                (n * 7919 % UNION_MEMBERS).to_string(),
                format!("member:{n}"),
            ]
        };
        for pairs in
            Vec::from_iter((first..first + UNION_MEMBERS).map(pair)).chunks(MEMBERS_PER_COMMAND)
        {
            let mut words: Vec<&[u8]> = vec![b"ZADD", key.as_bytes()];
            words.extend(pairs.iter().flatten().map(String::as_bytes));
            connection.call(&words)?;
        }
    }
    Ok(())
}

/// Stores one union after another.
fn unite(server: SocketAddr, duration: Duration) -> Result<(Sample, u64)> {
    let clients = [Valkey::connect(server, PATIENCE)?];
    let tally = generator::run(clients, Pace::Saturate(duration), |connection, _| {
        let members = connection.call(&[b"ZUNIONSTORE", b"union", b"2", b"left", b"right"])?;
        ensure!(members == (UNION_MEMBERS * 3 / 2).to_string().as_bytes());
        Ok(())
    })?;
    Ok(sample_of(&tally))
}

/// Publishes messages. The rate counts the time until every subscriber has them all, and the latencies
/// are those of `PUBLISH`.
fn fan_out(arguments: &Arguments, server: SocketAddr) -> Result<(Sample, u64)> {
    const SUBSCRIBED: &[u8] = b"*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n";
    let mut message = Vec::new();
    ringwood_testkit::resp::encode(&["message", "news", "hello"], &mut message);
    let (expected, mut readers) = (MESSAGES * message.len() as u64, Vec::new());
    for _ in 0..SUBSCRIBERS {
        let (mut stream, mut reply) = (connect(server, PATIENCE)?, [0; SUBSCRIBED.len()]);
        stream.write_all(b"SUBSCRIBE news\r\n")?;
        stream.read_exact(&mut reply)?;
        ensure!(reply == SUBSCRIBED, "the server refused SUBSCRIBE");
        readers.push(thread::spawn(move || {
            io::copy(&mut stream.take(expected), &mut io::sink())
        }));
    }
    let start = Instant::now();
    let mut sample = arguments.generate(
        Load::new("fan-out", "publish news hello", 1),
        server,
        MESSAGES,
    )?;
    for reader in readers {
        let received = reader.join().expect("a subscriber does not panic")?;
        ensure!(received == expected, "a subscriber was disconnected");
    }
    sample.per_second = MESSAGES as f64 / start.elapsed().as_secs_f64();
    Ok((sample, MESSAGES))
}

/// Adds and completes jobs with the BullMQ that is installed in `directory`.
pub(crate) fn run_jobs(directory: &Path, server: SocketAddr) -> Result<Tally> {
    let output = Command::new("node")
        .current_dir(directory)
        .args(["-e", include_str!("bullmq.js")])
        .args([
            server.ip().to_string(),
            server.port().to_string(),
            JOBS.to_string(),
        ])
        .output()
        .context("Node.js does not start")?;
    ensure!(
        output.status.success(),
        "BullMQ: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    let (seconds, latencies_ms): (f64, Vec<f64>) = serde_json::from_slice(&output.stdout)?;
    let latency = |ms: f64| Duration::from_secs_f64(ms / 1e3);
    let latencies = latencies_ms.into_iter().map(latency).collect();
    Ok(Tally::new(latencies, Duration::from_secs_f64(seconds)))
}

fn sample_of(tally: &Tally) -> (Sample, u64) {
    let sample = Sample {
        per_second: tally.rate(),
        p50_ms: tally.percentile_ms(50),
        p99_ms: tally.percentile_ms(99),
        ..Sample::default()
    };
    (sample, tally.latencies.len() as u64)
}
