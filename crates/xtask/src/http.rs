//! The HTTP client of the trials: it shares nothing with the binary.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::Value;
use ureq::Agent;

/// A client that asks nobody in between, and does not wait for ever. Whoever asks looks at the status.
pub(crate) fn agent() -> Agent {
    Agent::config_builder()
        .http_status_as_error(false)
        .proxy(None)
        .timeout_global(Some(Duration::from_secs(60)))
        .build()
        .into()
}

/// What a server answers to a `GET`, as JSON.
pub(crate) fn ask(url: &str, path: &str) -> Result<Value> {
    let mut answer = agent().get(format!("{url}{path}")).call()?;
    let body = answer.body_mut().read_to_string()?;
    ensure!(answer.status().is_success(), "{path}: {body}");
    Ok(serde_json::from_str(&body)?)
}
