//! gRPC over HTTP/2, as little of it as a client needs that does one request after another: it announces that it takes
//! whatever comes, sends less than any server's window, and never looks at compressed headers. A call that fails has no
//! message.

use std::io::{BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Result, bail, ensure};

use crate::http::connect;

pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const RESET: u8 = 3;
pub(crate) const SETTINGS: u8 = 4;
pub(crate) const PING: u8 = 6;
pub(crate) const GO_AWAY: u8 = 7;
const WINDOW: u8 = 8;

/// Of `DATA` and `HEADERS`.
pub(crate) const END: u8 = 1;
/// Of `HEADERS`: all of them.
const WHOLE: u8 = 4;
/// Of `SETTINGS` and `PING`.
pub(crate) const ACKNOWLEDGED: u8 = 1;

/// The bytes that precede a message: a compression flag and the length.
pub(crate) const PREFIX_LEN: usize = 5;

const WINDOW_MAX: u32 = 0x7fff_ffff;
const WINDOW_FIRST: u32 = 0xffff;

pub(crate) struct Grpc {
    stream: BufReader<TcpStream>,
    /// Of the next call.
    next: u32,
    /// The received data of the latest call, of which the first `consumed` bytes were returned.
    data: Vec<u8>,
    consumed: usize,
}

impl Grpc {
    pub(crate) fn connect(node: SocketAddr, patience: Duration) -> Result<Self> {
        let mut stream = connect(node, patience)?;
        let window = [&4_u16.to_be_bytes()[..], &WINDOW_MAX.to_be_bytes()].concat();
        let hello = [
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
            frame(SETTINGS, 0, 0, &window),
            frame(WINDOW, 0, 0, &(WINDOW_MAX - WINDOW_FIRST).to_be_bytes()),
        ];
        stream.write_all(&hello.concat())?;
        let stream = BufReader::with_capacity(64 << 10, stream);
        Ok(Self {
            stream,
            next: 1,
            data: Vec::new(),
            consumed: 0,
        })
    }

    /// Returns the socket of a connection that has not made a call yet.
    pub(crate) fn into_stream(self) -> TcpStream {
        self.stream.into_inner()
    }

    pub(crate) fn ask(&mut self, path: &str, message: &[u8]) -> Result<Vec<u8>> {
        let call = self.next;
        self.next += 2;
        let request = request(call, path, message)?;
        self.stream.get_mut().write_all(&request)?;
        self.data.clear();
        while !self.advance()? {}
        ensure!(self.data.len() > PREFIX_LEN, "the call has failed");
        Ok(self.data.split_off(PREFIX_LEN))
    }

    /// Starts a streaming call, which must be the only call of this connection.
    pub(crate) fn open(&mut self, path: &str, messages: &[&[u8]]) -> Result<()> {
        let call = self.next;
        self.next += 2;
        let mut data: Vec<u8> = Vec::new();
        for message in messages {
            data.extend(prefixed(message)?);
        }
        let frames = [
            frame(HEADERS, WHOLE, call, &headers(path)),
            frame(DATA, 0, call, &data),
        ];
        Ok(self.stream.get_mut().write_all(&frames.concat())?)
    }

    /// Returns the next message of the streaming call.
    pub(crate) fn receive(&mut self) -> Result<&[u8]> {
        loop {
            if let [_, a, b, c, d, ..] = self.data[self.consumed..] {
                let start = self.consumed + PREFIX_LEN;
                let end = start + u32::from_be_bytes([a, b, c, d]) as usize;
                if end <= self.data.len() {
                    self.consumed = end;
                    return Ok(&self.data[start..end]);
                }
            }
            self.data.drain(..self.consumed);
            self.consumed = 0;
            ensure!(!self.advance()?, "the server has ended the stream");
        }
    }

    /// Handles one frame, and returns whether it ends the latest call.
    fn advance(&mut self) -> Result<bool> {
        let call = self.next - 2;
        let (kind, flags, stream, payload) = self.frame()?;
        match kind {
            DATA if stream == call => self.data.extend(payload),
            SETTINGS | PING if flags & ACKNOWLEDGED == 0 => {
                let same = if kind == PING { &payload[..] } else { &[] };
                let acknowledged = frame(kind, ACKNOWLEDGED, 0, same);
                self.stream.get_mut().write_all(&acknowledged)?;
            }
            // A server may add `NO_ERROR` if it has responded before it saw the request's end.
            RESET if stream != call && payload == [0; 4] => {}
            RESET | GO_AWAY => bail!("the server reset the stream"),
            _ => {}
        }
        Ok(matches!(kind, DATA | HEADERS) && stream == call && flags & END != 0)
    }

    fn frame(&mut self) -> Result<(u8, u8, u32, Vec<u8>)> {
        let mut head = [0; 9];
        self.stream.read_exact(&mut head)?;
        let [a, b, c, kind, flags, stream @ ..] = head;
        let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
        self.stream.read_exact(&mut payload)?;
        Ok((kind, flags, u32::from_be_bytes(stream), payload))
    }
}

/// Encodes a call on the stream `call`.
pub(crate) fn request(call: u32, path: &str, message: &[u8]) -> Result<Vec<u8>> {
    let message = prefixed(message)?;
    let request = [
        frame(HEADERS, WHOLE, call, &headers(path)),
        frame(DATA, END, call, &message),
    ];
    Ok(request.concat())
}

fn prefixed(message: &[u8]) -> Result<Vec<u8>> {
    let len = u32::try_from(message.len())?.to_be_bytes();
    Ok([&[0], &len[..], message].concat())
}

pub(crate) fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let len = (payload.len() as u32).to_be_bytes();
    let head = [&len[1..], &[kind, flags], &stream.to_be_bytes()].concat();
    [&head, payload].concat()
}

/// Those of a call, none of which is to be remembered (RFC 7541, with names out of its table).
fn headers(path: &str) -> Vec<u8> {
    let text = |text: &str| [&[text.len() as u8], text.as_bytes()].concat();
    let (post, http) = (0x83, 0x86);
    let headers = [
        vec![post, http, 0x04],
        text(path),
        vec![0x01],
        text("localhost"),
        // `content-type`
        vec![0x0f, 0x10],
        text("application/grpc"),
        vec![0x00],
        text("te"),
        text("trailers"),
    ];
    headers.concat()
}
