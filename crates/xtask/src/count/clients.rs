//! The load of the instruction counts: connections that each send one request at a time.
//!
//! The requests are written by hand, because a library's extra headers would add to the server's count.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use ringwood_testkit::generator::{self, Pace};
use ringwood_testkit::http;
use sha2::{Digest, Sha256};

/// Any run of this many requests uses every key once.
pub(crate) const KEYS: u64 = 2_000;
/// The step between consecutive keys. It is coprime to [`KEYS`].
const STRIDE: u64 = 1_237;
const VALUE_LEN: usize = 1_000;

#[derive(Clone, Copy)]
pub(crate) enum Protocol {
    /// The key is appended to `path`.
    Http {
        path: &'static str,
    },
    Redis,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Get,
    Put,
}

/// Sends `requests` requests over one connection for each of `addresses`. Fails unless all succeed.
pub(crate) fn send(
    addresses: &[SocketAddr],
    protocol: Protocol,
    operation: Operation,
    requests: u64,
) -> Result<()> {
    run(addresses, protocol, operation, requests, Duration::ZERO)
}

/// Like [`send`], with one burst at the start of each `period`. A burst has a request for each connection.
pub(crate) fn send_paced(
    addresses: &[SocketAddr],
    protocol: Protocol,
    operation: Operation,
    (rounds, period): (u32, Duration),
) -> Result<()> {
    let requests = u64::from(rounds) * addresses.len() as u64;
    run(addresses, protocol, operation, requests, period)
}

fn run(
    addresses: &[SocketAddr],
    protocol: Protocol,
    operation: Operation,
    requests: u64,
    period: Duration,
) -> Result<()> {
    let mut clients = Vec::new();
    for &address in addresses {
        let stream = http::connect(address, Duration::from_secs(120))?;
        clients.push((address, BufReader::new(stream)));
    }
    let value = value();
    let began = Instant::now();
    generator::run(
        clients,
        Pace::Count(requests),
        |(address, stream), number| {
            let round = u32::try_from(number / addresses.len() as u64)?;
            thread::sleep((period * round).saturating_sub(began.elapsed()));
            let key = format!("k{:08}", number * STRIDE % KEYS);
            let request = protocol.request(operation, *address, &key, &value);
            stream.get_mut().write_all(request.as_bytes())?;
            let body = protocol.response(stream)?;
            let is_right = operation == Operation::Put || body == value.as_bytes();
            ensure!(is_right, "{key} has the wrong value");
            Ok(())
        },
    )?;
    Ok(())
}

/// Returns a value of which about one half compresses.
fn value() -> String {
    let noise = (0..=u8::MAX).flat_map(|block| Sha256::digest([block]));
    let mut value = "0123456789abcdef".repeat(32);
    value.extend(noise.map(|byte| char::from(b'!' + byte % 94)));
    value.truncate(VALUE_LEN);
    value
}

impl Protocol {
    fn request(self, operation: Operation, host: SocketAddr, key: &str, value: &str) -> String {
        let len = key.len();
        match (self, operation) {
            (Self::Http { path }, Operation::Get) => {
                format!("GET {path}{key} HTTP/1.1\r\nHost: {host}\r\n\r\n")
            }
            (Self::Http { path }, Operation::Put) => format!(
                "PUT {path}{key} HTTP/1.1\r\nHost: {host}\r\nContent-Length: {VALUE_LEN}\r\n\r\n{value}"
            ),
            (Self::Redis, Operation::Get) => format!("*2\r\n$3\r\nGET\r\n${len}\r\n{key}\r\n"),
            (Self::Redis, Operation::Put) => {
                format!("*3\r\n$3\r\nSET\r\n${len}\r\n{key}\r\n${VALUE_LEN}\r\n{value}\r\n")
            }
        }
    }

    /// Reads a successful response, and returns its body.
    fn response(self, from: &mut impl BufRead) -> Result<Vec<u8>> {
        let status = line(from)?;
        let mut body = Vec::new();
        match self {
            Self::Http { .. } => {
                let mut len = 0;
                while let Some((name, value)) = line(from)?.split_once(": ") {
                    if name.eq_ignore_ascii_case("content-length") {
                        len = value.parse()?;
                    }
                }
                from.take(len).read_to_end(&mut body)?;
                ensure!(
                    status.starts_with("HTTP/1.1 2"),
                    "{status}: {}",
                    body.escape_ascii()
                );
            }
            Self::Redis if status == "+OK" => {}
            Self::Redis => {
                let len = status.strip_prefix('$').and_then(|len| len.parse().ok());
                from.take(len.context(status)?).read_to_end(&mut body)?;
                line(from)?;
            }
        }
        Ok(body)
    }
}

fn line(from: &mut impl BufRead) -> Result<String> {
    Ok(from
        .lines()
        .next()
        .context("the server closed the connection")??)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_successful_responses_are_counted() {
        let http = Protocol::Http { path: "/kv/" };
        for (protocol, response, body) in [
            (
                http,
                "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nhi",
                Some("hi"),
            ),
            (http, "HTTP/1.1 204 No Content\r\n\r\n", Some("")),
            (http, "HTTP/1.1 503 Unavailable\r\n\r\n", None),
            (Protocol::Redis, "$2\r\nhi\r\n", Some("hi")),
            (Protocol::Redis, "$-1\r\n", None),
            (Protocol::Redis, "-ERR no\r\n", None),
        ] {
            let mut rest = response.as_bytes();
            let read = protocol.response(&mut rest).ok();
            assert_eq!(read.as_deref(), body.map(str::as_bytes), "{response}");
            assert!(rest.is_empty(), "{response}");
        }
    }
}
