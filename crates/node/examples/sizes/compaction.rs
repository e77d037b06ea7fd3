//! Measures gets and synced puts on a simulated rotating disk, at rest and during a compaction.
//!
//! Requests arrive at random times, each on its own thread, so a slow request delays no later one.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use ringwood_env::SeededRandom;
use ringwood_node::{Durability, NodeConfig};
use serde_json::{Value, json};

use crate::Result;
use crate::overwrite::{put_all, random_key, value};
use crate::rotating_disk::RotatingDisk;
use crate::store::Store;

/// The longest pause between two requests. The mean of half that gives 40 requests a second.
const PAUSE_MICROS_MAX: u64 = 50_000;
const REST: Duration = Duration::from_secs(30);

/// Prints the figures as JSON. `rate` limits the compaction in MiB/s, unless it is 0.
pub(crate) fn run(mut config: NodeConfig, keys: u32, rate: u32) -> Result<()> {
    let disk = RotatingDisk::default();
    config.engine.disk = Arc::new(disk.clone());
    config.engine.memory_budget = 4 << 30;
    // The cache holds the indexes and few data blocks, as it would beside terabytes of data.
    config.engine.cache_len_max = Some(16 << 20);
    let store = Store::open(config)?;
    let (engine, random) = (store.node.engine(), SeededRandom::new(1));
    put_all(&store, keys)?;
    put_all(&store, keys / 10)?;
    for _ in 0..keys / 20 {
        store.contains(random_key(&random, keys))?;
    }
    store.settle();
    engine.set_background_rate((rate > 0).then(|| u64::from(rate) << 20));
    disk.start();

    let began = Instant::now();
    let at_rest = measure(&store, &random, keys, || began.elapsed() > REST)?;
    let (began, before) = (Instant::now(), engine.statistics());
    let data = engine.keyspace("data")?;
    let compaction = thread::spawn(move || data.compact());
    let in_compaction = measure(&store, &random, keys, || compaction.is_finished())?;
    compaction.join().expect("the compaction panicked")?;
    let written = engine.statistics().compaction_written_bytes - before.compaction_written_bytes;
    let figures = json!({
        "background_rate_mib": rate,
        "at_rest": at_rest,
        "in_compaction": in_compaction,
        "compaction_mib_per_second": (written >> 20) as f64 / began.elapsed().as_secs_f64(),
    });
    println!("{figures}");
    Ok(store.node.close()?)
}

/// Sends gets and puts in turn until `is_over`, and returns their latencies.
fn measure(
    store: &Store,
    random: &SeededRandom,
    keys: u32,
    is_over: impl Fn() -> bool,
) -> Result<Value> {
    let get = |key| match store.contains(key)? {
        true => Ok(()),
        false => Err(format!("key {key} is missing").into()),
    };
    let put = |key| store.put(&[key], |_| value(random), Durability::Synced);
    let requests: [&(dyn Fn(u32) -> Result<()> + Sync); 2] = [&get, &put];
    thread::scope(|scope| {
        let mut threads = [Vec::new(), Vec::new()];
        while !is_over() {
            for (request, threads) in requests.into_iter().zip(&mut threads) {
                thread::sleep(Duration::from_micros(random.below(PAUSE_MICROS_MAX)));
                let (key, began) = (random_key(random, keys), Instant::now());
                threads.push(scope.spawn(move || request(key).map(|()| began.elapsed())));
            }
        }
        let [gets, puts] = threads.map(summarize);
        Ok(json!({ "get": gets?, "put": puts? }))
    })
}

fn summarize(requests: Vec<thread::ScopedJoinHandle<'_, Result<Duration>>>) -> Result<Value> {
    let latencies = (requests.into_iter()).map(|one| one.join().expect("a request panicked"));
    let mut latencies = latencies.collect::<Result<Vec<_>>>()?;
    latencies.sort_unstable();
    let count = latencies.len();
    let millis = |percent: usize| (latencies.get(count * percent / 100)).map(Duration::as_millis);
    Ok(json!({ "count": count, "p50_ms": millis(50), "p99_ms": millis(99) }))
}
