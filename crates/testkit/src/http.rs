//! A blocking HTTP client that ignores the proxy settings of the environment.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use ureq::Agent;
use ureq::http::Request;

/// Returns a client with a 60 s timeout. The caller must check the status code.
pub fn agent() -> Agent {
    agent_with(Duration::from_secs(60))
}

/// Like [`agent`], with another timeout.
pub fn agent_with(timeout: Duration) -> Agent {
    let config = Agent::config_builder().http_status_as_error(false);
    let config = config.proxy(None).timeout_global(Some(timeout));
    config.build().into()
}

/// Sends a request on a new connection, and returns the status and the body.
pub fn send(method: &str, url: &str, path: &str, body: &[u8]) -> Result<(u16, Vec<u8>)> {
    let request = Request::builder().uri(format!("{url}{path}"));
    let mut response = match (method, body) {
        ("GET" | "DELETE", []) => agent().run(request.method(method).body(())?)?,
        _ => agent().run(request.method(method).body(body)?)?,
    };
    let body = response.body_mut().with_config().read_to_vec()?;
    Ok((response.status().as_u16(), body))
}

/// Like [`send`] for text, but fails on an error status.
pub fn call(method: &str, url: &str, path: &str, body: &str) -> Result<String> {
    let (status, body) = send(method, url, path, body.as_bytes())?;
    let body = String::from_utf8(body)?;
    ensure!(status / 100 == 2, "{method} {path}: {status} {body}");
    Ok(body)
}

/// Sends a `GET` request and parses the JSON response. Fails on an error status.
pub fn ask(url: &str, path: &str) -> Result<Value> {
    Ok(serde_json::from_str(&call("GET", url, path, "")?)?)
}

/// Reads a metric. `name` includes its labels, if it has any.
pub fn metric<T: std::str::FromStr>(url: &str, name: &str) -> Result<T> {
    let page = call("GET", url, "/metrics", "")?;
    let value = |line: &str| line.strip_prefix(name)?.trim().parse().ok();
    (page.lines().find_map(value)).with_context(|| format!("the metric {name} is missing"))
}
