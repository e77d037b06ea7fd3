//! A client that measures the latency of a cluster while the cluster does other work.

use std::time::Duration;

use anyhow::Result;
use ringwood_testkit::generator;
use serde_json::{Value, json};

use crate::http;

/// The delay between two requests of the client.
const PAUSE: Duration = Duration::from_millis(5);

/// Runs one part of a test while a client alternates puts and gets at `url`, and prints the figures
/// of both as a line of JSON.
pub(crate) fn measure(name: &str, url: &str, part: impl FnOnce() -> Result<Value>) -> Result<()> {
    let agent = http::agent();
    let mut failed = 0;
    let request = |number: u64| {
        let url = format!("{url}/kv/client-{}", number / 2);
        let result = match number % 2 {
            0 => http::put(&agent, &url, &[7; 1000]),
            _ => http::get(&agent, &url).map(drop),
        };
        failed += u64::from(result.is_err());
        Ok(())
    };
    let (tally, figures) = generator::probe(PAUSE, request, part)?;
    let requests = tally.latencies.len();
    let client =
        json!({ "requests": requests, "failed": failed, "p99_ms": tally.percentile_ms(99) });
    let line = json!({ "part": name, "figures": figures, "client": client });
    println!("{line}");
    Ok(())
}
