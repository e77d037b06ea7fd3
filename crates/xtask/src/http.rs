//! The HTTP client of the system tests. It shares no code with the binary under test.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::Value;
use ureq::Agent;

/// Returns a client with no proxy and a 60 s timeout. The caller must check the status code.
pub(crate) fn agent() -> Agent {
    Agent::config_builder()
        .http_status_as_error(false)
        .proxy(None)
        .timeout_global(Some(Duration::from_secs(60)))
        .build()
        .into()
}

/// Sends a `GET` request and parses the JSON response. Fails on an error status.
pub(crate) fn ask(url: &str, path: &str) -> Result<Value> {
    let mut answer = agent().get(format!("{url}{path}")).call()?;
    let body = answer.body_mut().read_to_string()?;
    ensure!(answer.status().is_success(), "{path}: {body}");
    Ok(serde_json::from_str(&body)?)
}
