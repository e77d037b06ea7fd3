//! Uploads and downloads of generated values, which are never in memory as a whole.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use serde_json::Value;
use sha2::{Digest, Sha256};
use ureq::{Agent, SendBody};

use crate::noise;

pub(super) const MIB: u64 = 1 << 20;
/// The text that every block of a value starts with.
pub(super) const MARKER: &[u8; 16] = b"PLAIN-TEXT-CHUNK";
const BLOCK_LEN: usize = 64 << 10;

/// The bytes of a value. They do not compress, and no two blocks are equal.
pub(super) struct Content {
    draw: Rng,
    left: u64,
    block: io::Cursor<Vec<u8>>,
}

impl Content {
    pub(super) fn new(len: u64) -> Self {
        Self {
            draw: Rng::with_seed(len),
            left: len,
            block: io::Cursor::default(),
        }
    }
}

impl Read for Content {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.block.position() == self.block.get_ref().len() as u64 {
            let noise = noise::bytes(&mut self.draw, BLOCK_LEN - MARKER.len());
            let mut block = [&MARKER[..], &noise].concat();
            block.truncate(self.left.try_into().unwrap_or(BLOCK_LEN));
            self.left -= block.len() as u64;
            self.block = io::Cursor::new(block);
        }
        self.block.read(buffer)
    }
}

/// Hashes the bytes that pass through it, and runs `fault` after `fault_in` of them.
struct Observed<R, F> {
    reader: R,
    hash: Sha256,
    fault_in: u64,
    fault: Option<F>,
}

impl<R, F> Observed<R, F> {
    fn new(reader: R, len: u64, fault: F) -> Self {
        Self {
            reader,
            hash: Sha256::new(),
            fault_in: len / 3,
            fault: Some(fault),
        }
    }

    fn digest(self) -> String {
        let digest = self.hash.finalize();
        Vec::from_iter(digest.iter().map(|byte| format!("{byte:02x}"))).concat()
    }
}

impl<R: Read, F: FnOnce() -> Result<()>> Read for Observed<R, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.reader.read(buffer)?;
        self.hash.update(&buffer[..len]);
        self.fault_in = self.fault_in.saturating_sub(len as u64);
        if let Some(fault) = self.fault.take_if(|_| self.fault_in == 0) {
            fault().map_err(io::Error::other)?;
        }
        Ok(len)
    }
}

/// Returns a client that allows a transfer half an hour.
pub(super) fn agent() -> Agent {
    crate::http::agent_with(Duration::from_secs(1800))
}

/// Stores `content`, and runs `fault` after a third of it. Returns its SHA-256.
pub(super) fn upload(
    url: &str,
    content: Content,
    fault: impl FnOnce() -> Result<()>,
) -> Result<String> {
    let len = content.left;
    let mut body = Observed::new(content, len, fault);
    let request = agent().put(url).header("content-length", len);
    let mut response = request.send(SendBody::from_reader(&mut body))?;
    let text = response.body_mut().read_to_string()?;
    ensure!(response.status().is_success(), "the upload failed: {text}");
    Ok(body.digest())
}

/// Reads a value of `len` bytes, and runs `fault` after a third of it. Returns its SHA-256.
pub(super) fn download(url: &str, len: u64, fault: impl FnOnce() -> Result<()>) -> Result<String> {
    let mut response = agent().get(url).call()?;
    ensure!(
        response.status() == 200,
        "the download failed: {response:?}"
    );
    let mut body = Observed::new(response.body_mut().as_reader(), len, fault);
    let received = io::copy(&mut body, &mut io::sink()).context("the download broke off")?;
    ensure!(received == len, "received {received} of {len} bytes");
    Ok(body.digest())
}

/// Sends `content` as the start of a value of `len` bytes, or of unknown length, and then stops.
/// Returns the JSON of the response.
pub(super) fn upload_part(
    url: &str,
    path: &str,
    len: Option<u64>,
    mut content: Content,
) -> Result<Value> {
    let host = url.trim_start_matches("http://");
    let mut socket = TcpStream::connect(host)?;
    socket.set_read_timeout(Some(Duration::from_secs(60)))?;
    let framing = match len {
        Some(len) => format!("Content-Length: {len}\r\n\r\n"),
        None => format!("Transfer-Encoding: chunked\r\n\r\n{:x}\r\n", content.left),
    };
    write!(socket, "PUT {path} HTTP/1.1\r\nHost: {host}\r\n{framing}")?;
    io::copy(&mut content, &mut socket)?;
    socket.shutdown(Shutdown::Write)?;
    let response = io::read_to_string(socket)?;
    let (_, body) = response.split_once("\r\n\r\n").context("no response")?;
    Ok(serde_json::from_str(body)?)
}
