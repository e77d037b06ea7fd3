//! A client of all protocols that controls the pace of its reads, and discards what it reads.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use ringwood_testkit::resp;

const PATIENCE: Duration = Duration::from_secs(60);
/// A slow client pauses after each piece during its first seconds, which gives 256 KiB/s.
const PIECE_LEN: usize = 16 << 10;
const PAUSE: Duration = Duration::from_micros(62_500);
const SLOW_TIME: Duration = Duration::from_secs(4);

/// The frame types and the flags of HTTP/2.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;
/// The setting for the window of a stream, and its default.
const INITIAL_WINDOW: u8 = 4;
const DEFAULT_WINDOW: usize = 65_535;

#[derive(Clone, Copy, Debug)]
pub(super) enum Protocol {
    Http,
    Grpc,
    Redis,
    /// gRPC on the etcd port.
    Etcd,
    /// JSON on the etcd port.
    EtcdJson,
}

pub(super) struct Request {
    /// The method and path of HTTP, the path of gRPC, or a Redis command without its last argument.
    pub(super) target: String,
    /// The part of a gRPC message before `value`.
    pub(super) prefix: Vec<u8>,
    pub(super) value: &'static [u8],
}

/// A connection for one request.
pub(super) struct Client {
    stream: BufReader<TcpStream>,
    opened: Instant,
    is_slow: bool,
    /// The bytes of payload that have arrived.
    received: usize,
}

impl Client {
    pub(super) fn connect(address: SocketAddr, is_slow: bool) -> Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.set_write_timeout(Some(PATIENCE))?;
        Ok(Self {
            stream: BufReader::with_capacity(PIECE_LEN, stream),
            opened: Instant::now(),
            is_slow,
            received: 0,
        })
    }

    /// Returns `true` for a whole reply of at least `len` bytes, and `false` for an error reply. Fails
    /// if the reply breaks off. Of a stream that `is_endless`, it reads only `len` bytes.
    pub(super) fn call(
        &mut self,
        protocol: Protocol,
        request: &Request,
        len: usize,
        is_endless: bool,
    ) -> Result<bool> {
        let enough = if is_endless { len } else { usize::MAX };
        let is_whole = match protocol {
            Protocol::Http | Protocol::EtcdJson => self.http(request, enough)?,
            // The status is compressed, so a call that ends properly with less data counts as refused.
            Protocol::Grpc | Protocol::Etcd => {
                self.grpc(request, enough).map(|()| self.received >= len)?
            }
            Protocol::Redis => self.redis(request)?,
        };
        ensure!(
            !is_whole || self.received >= len,
            "the reply has only {} bytes",
            self.received
        );
        Ok(is_whole)
    }

    fn http(&mut self, request: &Request, enough: usize) -> Result<bool> {
        let (target, len) = (&request.target, request.value.len());
        let head = format!("{target} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len}\r\n\r\n");
        self.send(&[head.as_bytes(), request.value])?;
        let (status, mut len, mut is_chunked) = (self.line()?, 0, false);
        while let Some((name, value)) = self.line()?.split_once(": ") {
            is_chunked |= name == "transfer-encoding";
            if name == "content-length" {
                len = value.parse()?;
            }
        }
        self.skip(len)?;
        while is_chunked && self.received < enough {
            match usize::from_str_radix(&self.line()?, 16)? {
                // Only an error ends a watch.
                0 if enough < usize::MAX => return Ok(false),
                0 => break,
                len => self.skip(len + 2)?,
            }
        }
        match status.split(' ').nth(1) {
            Some("200" | "204") => Ok(true),
            Some("429" | "503" | "504") => Ok(false),
            _ => bail!(status),
        }
    }

    fn redis(&mut self, request: &Request) -> Result<bool> {
        let words = request.target.split(' ').map(str::as_bytes);
        let mut command = Vec::new();
        resp::encode(&Vec::from_iter(words.chain([request.value])), &mut command);
        self.send(&[&command])?;
        // The reply is skipped piece by piece, because a slow client must read it at its own pace.
        let mut missing = 1;
        while missing > 0 {
            let line = self.line()?;
            let (marker, text) = line.split_at_checked(1).context("an empty line")?;
            match (marker, text.parse::<usize>()) {
                ("-", _) if text.starts_with("ERR") => bail!("{text}"),
                ("-", _) => return Ok(false),
                ("*", Ok(count)) => missing += count,
                ("$", Ok(len)) => self.skip(len + 2)?,
                _ => {}
            }
            missing -= 1;
        }
        Ok(true)
    }

    /// Makes a call, and reads until its trailers or `enough` bytes have arrived.
    fn grpc(&mut self, request: &Request, enough: usize) -> Result<()> {
        let sent = self.begin_grpc(request)?;
        let (mut unsent, mut window) = (request.value, DEFAULT_WINDOW - sent);
        let mut connection_window = window;
        while self.received < enough {
            while let len @ 1.. = unsent
                .len()
                .min(window)
                .min(connection_window)
                .min(PIECE_LEN)
            {
                let flags = if len == unsent.len() { END_STREAM } else { 0 };
                self.frame(DATA, flags, 1, &unsent[..len])?;
                (unsent, window) = (&unsent[len..], window - len);
                connection_window -= len;
            }
            let mut head = [0; 9];
            self.stream.read_exact(&mut head)?;
            let (len, kind, flags, stream) = (number(&head[..3]), head[3], head[4], head[8]);
            if kind == DATA {
                self.skip(len)?;
                continue;
            }
            let mut payload = vec![0; len];
            self.stream.read_exact(&mut payload)?;
            match kind {
                HEADERS if flags & END_STREAM != 0 => break,
                RST_STREAM => bail!("the stream was reset with code {}", number(&payload)),
                WINDOW_UPDATE if stream == 1 => window += number(&payload),
                WINDOW_UPDATE => connection_window += number(&payload),
                SETTINGS if flags != ACK => {
                    let initial = payload.chunks(6).find(|one| one[1] == INITIAL_WINDOW);
                    window += initial.map_or(0, |one| number(&one[2..]) - DEFAULT_WINDOW);
                    self.frame(SETTINGS, ACK, 0, &[])?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Opens the connection and the call, and sends the message up to its value. Returns that size.
    fn begin_grpc(&mut self, request: &Request) -> Result<usize> {
        self.send(&[b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"])?;
        // With windows of 1 GiB, only the socket holds the server back.
        self.frame(SETTINGS, 0, 0, &[0, INITIAL_WINDOW, 64, 0, 0, 0])?;
        self.frame(WINDOW_UPDATE, 0, 0, &[64, 0, 0, 0])?;
        // In the static table of HPACK: POST, http, and the names :authority, :path and content-type.
        let mut headers = vec![0x83, 0x86];
        for (name, value) in [
            (1, "localhost"),
            (4, request.target.as_str()),
            (31, "application/grpc"),
        ] {
            headers.extend([0x40 | name, u8::try_from(value.len())?]);
            headers.extend(value.bytes());
        }
        self.frame(HEADERS, END_HEADERS, 1, &headers)?;
        let len = u32::try_from(request.prefix.len() + request.value.len())?.to_be_bytes();
        let start = [&[0], &len[..], &request.prefix[..]].concat();
        let flags = if request.value.is_empty() {
            END_STREAM
        } else {
            0
        };
        self.frame(DATA, flags, 1, &start)?;
        Ok(start.len())
    }

    fn frame(&mut self, kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Result<()> {
        let len = u32::try_from(payload.len())?.to_be_bytes();
        self.send(&[&[&len[1..], &[kind, flags, 0, 0, 0, stream], payload].concat()])
    }

    fn send(&mut self, parts: &[&[u8]]) -> Result<()> {
        Ok(parts
            .iter()
            .try_for_each(|part| self.stream.get_mut().write_all(part))?)
    }

    fn line(&mut self) -> Result<String> {
        Ok((&mut self.stream)
            .lines()
            .next()
            .context("the connection was closed")??)
    }

    /// Reads and discards `len` bytes of payload.
    fn skip(&mut self, mut len: usize) -> Result<()> {
        while len > 0 {
            let piece = len.min(PIECE_LEN);
            let read = io::copy(&mut (&mut self.stream).take(piece as u64), &mut io::sink())?;
            ensure!(
                read == piece as u64,
                "the reply broke off after {} bytes",
                self.received
            );
            ensure!(self.opened.elapsed() < PATIENCE, "the reply takes too long");
            (len, self.received) = (len - piece, self.received + piece);
            if self.is_slow && self.opened.elapsed() < SLOW_TIME {
                sleep(PAUSE);
            }
        }
        Ok(())
    }
}

/// Returns the start of a field of Protocol Buffers that has `len` bytes. An empty field is left out.
pub(super) fn field_head(field: u8, mut len: usize) -> Vec<u8> {
    let mut head = Vec::from_iter((len > 0).then_some((field << 3) | 2));
    while len > 0 {
        head.push((len.to_le_bytes()[0] & 0x7f) | (u8::from(len > 0x7f) << 7));
        len >>= 7;
    }
    head
}

fn number(big_endian: &[u8]) -> usize {
    big_endian
        .iter()
        .fold(0, |sum, &byte| (sum << 8) | usize::from(byte))
}
