//! Blocking HTTP clients that ignore the proxy settings of the environment.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use ureq::http::{Request, Response};
use ureq::{Agent, Body};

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

/// Returns the body of a response, which may have 10 MB. Fails on an error status.
fn body(mut response: Response<Body>) -> Result<Vec<u8>> {
    let status = response.status();
    let body = response.body_mut().read_to_vec()?;
    ensure!(status.is_success(), "{status}: {}", body.escape_ascii());
    Ok(body)
}

/// Stores a value through the connections of `agent`. Fails on an error status.
pub fn put(agent: &Agent, url: &str, value: &[u8]) -> Result<()> {
    body(agent.put(url).send(value)?).map(drop)
}

/// Reads a value through the connections of `agent`. Fails on an error status.
pub fn get(agent: &Agent, url: &str) -> Result<Vec<u8>> {
    body(agent.get(url).call()?)
}

/// Reads a metric. `name` includes its labels, if it has any.
pub fn metric<T: std::str::FromStr>(url: &str, name: &str) -> Result<T> {
    let page = call("GET", url, "/metrics", "")?;
    let value = |line: &str| line.strip_prefix(name)?.trim().parse().ok();
    (page.lines().find_map(value)).with_context(|| format!("the metric {name} is missing"))
}

/// Opens a socket whose reads and writes fail after `timeout`.
pub fn connect(address: SocketAddr, timeout: Duration) -> Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, timeout)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    Ok(stream)
}

/// One HTTP/1.1 connection, for benchmarks. It adds less time to a request than an [`agent`].
pub struct Connection {
    stream: BufReader<TcpStream>,
    headers: String,
}

impl Connection {
    /// Opens a connection whose reads and writes fail after `timeout`.
    pub fn open(address: SocketAddr, timeout: Duration) -> Result<Self> {
        Ok(Self {
            stream: BufReader::with_capacity(256 << 10, connect(address, timeout)?),
            headers: "Host: localhost\r\n".to_owned(),
        })
    }

    /// Adds a header to every request.
    pub fn with_header(mut self, name: &str, value: &str) -> Self {
        self.headers += &format!("{name}: {value}\r\n");
        self
    }

    /// Sends a request, and returns the body of the response. Fails on an error status.
    pub fn ask(&mut self, method: &str, path: &str, body: &[u8]) -> Result<Vec<u8>> {
        let headers = &self.headers;
        let len = body.len();
        let head = format!("{method} {path} HTTP/1.1\r\n{headers}Content-Length: {len}\r\n\r\n");
        let request = [head.as_bytes(), body].concat();
        self.stream.get_mut().write_all(&request)?;
        let status = self.line()?;
        let mut body = Vec::new();
        while let Some((name, value)) = self.line()?.split_once(':') {
            let is_chunked = name.eq_ignore_ascii_case("transfer-encoding");
            ensure!(!is_chunked, "the response is chunked");
            if name.eq_ignore_ascii_case("content-length") {
                body = vec![0; value.trim().parse()?];
            }
        }
        self.stream.read_exact(&mut body)?;
        let is_success = status.starts_with("HTTP/1.1 2");
        ensure!(is_success, "{status}: {}", String::from_utf8_lossy(&body));
        Ok(body)
    }

    fn line(&mut self) -> Result<String> {
        let line = (&mut self.stream).lines().next();
        Ok(line.context("the server closed the connection")??)
    }
}
