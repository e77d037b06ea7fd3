//! The slow-client test: clients request large responses without reading them, or announce large
//! bodies without sending them.
//!
//! The server's memory must stay bounded, and the latency of a normal client must barely rise. The
//! slow clients use raw sockets, because HTTP libraries do not behave this way.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ringwood_testkit::{generator, http, threads, usage};
use serde_json::{Value, json};
use ureq::Agent;

use crate::binary;
use crate::server::Server;

/// The number of rows in a scan page, and the size of each in bytes.
const PAGE_ROWS: usize = 100;
const ROW_LEN: usize = 100_000;
/// The size of the normal client's value, in bytes.
const OTHERS_LEN: usize = 100_000;
/// The memory allowed in addition to the budget, in KiB.
const BEYOND_BUDGET_KIB: u64 = 64 << 10;
/// The server's memory budget for responses, and that for request bodies, in KiB.
const BUDGET_KIB: u64 = 128 << 10;
/// The lower bound for the baseline latency. Smaller differences are machine noise.
const NOISE: Duration = Duration::from_millis(10);

/// Options of `cargo xtask attack-test`.
#[derive(clap::Args, Debug)]
pub(crate) struct Arguments {
    /// Duration of each attack, in seconds.
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// Maximum ratio of the normal client's p99 latency during an attack to its baseline.
    #[arg(long, default_value_t = 2.0)]
    ratio: f64,
    /// The profile to build the binary with.
    #[arg(long, default_value = "release")]
    profile: String,
}

/// Opens the connections of an attack to an address.
type Begin = fn(&str) -> Result<Vec<TcpStream>>;
/// Continues an attack on one connection. Called about ten times per second.
type GoOn = fn(&mut TcpStream);

const ATTACKS: [(&str, Begin, GoOn); 3] = [
    ("HTTP/2 without a window", pages_without_window, |_| {}),
    ("pages read slowly", pages_read_slowly, read_a_little),
    ("bodies that trickle", bodies_that_trickle, send_a_little),
];

/// Runs the test, and prints its figures as JSON.
pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    let binary = binary::build(root, &arguments.profile)?;
    let directory = tempfile::tempdir()?;
    let server = Server::start(&binary, directory.path())?;
    let others = Others::new(server.url());
    others.fill_pages()?;
    let time = Duration::from_secs(arguments.seconds);
    let (alone, rest_kib) = (others.p99(time)?, usage::rss_kib(server.pid())?);
    let mut figures = vec![json!({
        "attack": "none",
        "others_p99_ms": alone.as_secs_f64() * 1000.0,
        "rss_mib": rest_kib >> 10,
    })];
    let mut failures = Vec::new();
    for (name, begin, go_on) in ATTACKS {
        let streams =
            begin(server.url().trim_start_matches("http://")).with_context(|| name.to_owned())?;
        let count = streams.len();
        let pid = server.pid();
        let (cut, (peak_kib, p99)) = threads::beside(
            |is_over| keep_open(streams, go_on, is_over),
            || threads::beside(|is_over| peak_rss_kib(pid, is_over), || others.p99(time)),
        )?;
        figures.push(json!({
            "attack": name,
            "connections": count,
            "cut": cut,
            "others_p99_ms": p99.as_secs_f64() * 1000.0,
            "rss_mib": peak_kib >> 10,
        }));
        if peak_kib > rest_kib + BUDGET_KIB + BEYOND_BUDGET_KIB {
            failures.push(format!("{name}: {peak_kib} KiB, from {rest_kib} at rest"));
        }
        if p99 > alone.max(NOISE).mul_f64(arguments.ratio) {
            failures.push(format!("{name}: others wait {p99:?}, and {alone:?} alone"));
        }
    }
    println!("{:#}", Value::from(figures));
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

/// A well-behaved client, whose latency is measured.
struct Others {
    agent: Agent,
    url: String,
}

impl Others {
    fn new(url: &str) -> Self {
        Self {
            agent: http::agent(),
            url: url.to_owned(),
        }
    }

    fn fill_pages(&self) -> Result<()> {
        for row in 0..PAGE_ROWS {
            let url = format!("{}/kv/page%2F{row:04}", self.url);
            http::put(&self.agent, &url, &vec![b'x'; ROW_LEN])?;
        }
        Ok(())
    }

    /// Puts and gets a large value repeatedly for `time`, and returns the p99 latency of a pair.
    fn p99(&self, time: Duration) -> Result<Duration> {
        let value = vec![7; OTHERS_LEN];
        let url = format!("{}/kv/others", self.url);
        let pair = |_| {
            http::put(&self.agent, &url, &value)?;
            ensure!(http::get(&self.agent, &url)? == value, "another value");
            Ok(())
        };
        let (tally, ()) = generator::probe(Duration::from_millis(2), pair, || {
            thread::sleep(time);
            Ok(())
        })?;
        Ok(tally.percentile(99))
    }
}

/// Requests scan pages on many HTTP/2 streams with a flow control window of zero.
fn pages_without_window(address: &str) -> Result<Vec<TcpStream>> {
    let connections = (0..3).map(|_| {
        let mut stream = TcpStream::connect(address)?;
        let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        // SETTINGS: INITIAL_WINDOW_SIZE is 0.
        bytes.extend(frame(4, 0, 0, &[0, 4, 0, 0, 0, 0]));
        let path = page_path();
        let mut head = vec![0x82, 0x86]; // GET, http
        for (name, value) in [(4, path.as_str()), (1, address)] {
            head.extend([name, u8::try_from(value.len())?]);
            head.extend(value.as_bytes());
        }
        for at in 0..60 {
            bytes.extend(frame(1, 5, 2 * at + 1, &head)); // ends the stream and the headers
        }
        stream.write_all(&bytes)?;
        Ok(stream)
    });
    connections.collect()
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let len = u32::try_from(payload.len()).expect("a short frame");
    let mut frame = len.to_be_bytes()[1..].to_vec();
    frame.extend([kind, flags]);
    frame.extend(stream.to_be_bytes());
    frame.extend(payload);
    frame
}

fn page_path() -> String {
    format!("/v1/kv?prefix=page/&limit={PAGE_ROWS}")
}

fn pages_read_slowly(address: &str) -> Result<Vec<TcpStream>> {
    many(address, 60, &format!("GET {} HTTP/1.1\r\n", page_path()))
}

fn bodies_that_trickle(address: &str) -> Result<Vec<TcpStream>> {
    let head = "PUT /kv/trickle HTTP/1.1\r\nContent-Length: 1048576\r\n";
    many(address, 128, head)
}

/// Opens `count` connections and sends the same request head on each.
fn many(address: &str, count: usize, head: &str) -> Result<Vec<TcpStream>> {
    let connections = (0..count).map(|_| {
        let mut stream = TcpStream::connect(address)?;
        write!(stream, "{head}Host: {address}\r\n\r\n")?;
        Ok(stream)
    });
    connections.collect()
}

fn read_a_little(stream: &mut TcpStream) {
    let _ = stream.read(&mut [0; 100]);
}

fn send_a_little(stream: &mut TcpStream) {
    let _ = stream.write(b"x");
}

/// Keeps the slow connections open until `is_over` is set. Returns how many the server has closed.
fn keep_open(mut streams: Vec<TcpStream>, go_on: GoOn, is_over: &AtomicBool) -> Result<usize> {
    for stream in &streams {
        stream.set_nonblocking(true)?;
    }
    while !is_over.load(Ordering::Relaxed) {
        streams.iter_mut().for_each(go_on);
        thread::sleep(Duration::from_millis(100));
    }
    Ok(streams.iter_mut().filter_map(is_cut).count())
}

/// Drains a connection, and returns `Some` if the server has closed it.
fn is_cut(stream: &mut TcpStream) -> Option<()> {
    let mut buffer = [0; 1 << 16];
    loop {
        match stream.read(&mut buffer) {
            Ok(0) => return Some(()),
            Ok(_) => {}
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => return None,
            Err(_) => return Some(()),
        }
    }
}

/// Samples the resident memory of a process until `is_over` is set, and returns the peak.
fn peak_rss_kib(pid: u32, is_over: &AtomicBool) -> Result<u64> {
    let mut peak = 0;
    while !is_over.load(Ordering::Relaxed) {
        peak = peak.max(usage::rss_kib(pid)?);
        thread::sleep(Duration::from_millis(50));
    }
    Ok(peak)
}
