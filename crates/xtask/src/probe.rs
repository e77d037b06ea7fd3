//! A client that measures the latency of a cluster while the cluster does other work.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use serde_json::{Value, json};

use crate::http;

/// The delay between two requests of the client.
const PAUSE: Duration = Duration::from_millis(5);

/// Runs one part of a test while a client sends requests to `url`, and prints the figures of both
/// as a line of JSON.
pub(crate) fn measure(name: &str, url: &str, part: impl FnOnce() -> Result<Value>) -> Result<()> {
    let is_over = AtomicBool::new(false);
    let (figures, client) = thread::scope(|scope| {
        let client = scope.spawn(|| client(url, &is_over));
        let figures = part();
        is_over.store(true, Relaxed);
        (figures, client.join().expect("it does not panic"))
    });
    println!(
        "{}",
        json!({ "part": name, "figures": figures?, "client": client })
    );
    Ok(())
}

/// Alternates puts and gets, one at a time, until `is_over` is set. Returns the statistics.
fn client(url: &str, is_over: &AtomicBool) -> Value {
    let (agent, mut times, mut failed) = (http::agent(), Vec::new(), 0);
    while times.is_empty() || !is_over.load(Relaxed) {
        let (key, began) = (
            format!("{url}/kv/client-{}", times.len() / 2),
            Instant::now(),
        );
        let answer = match times.len() % 2 {
            0 => agent.put(key).send(&[7; 1000]),
            _ => agent.get(key).call(),
        };
        let is_done = answer.is_ok_and(|mut answer| {
            answer.status().is_success() && answer.body_mut().read_to_vec().is_ok()
        });
        failed += u64::from(!is_done);
        times.push(began.elapsed());
        thread::sleep(PAUSE);
    }
    times.sort_unstable();
    let p99 = times[times.len() * 99 / 100];
    json!({ "requests": times.len(), "failed": failed, "p99_ms": p99.as_secs_f64() * 1000.0 })
}
