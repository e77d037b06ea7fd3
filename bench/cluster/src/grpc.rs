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

const WINDOW_MAX: u32 = 0x7fff_ffff;
const WINDOW_FIRST: u32 = 0xffff;

pub(crate) struct Grpc {
    stream: BufReader<TcpStream>,
    /// Of the next call.
    next: u32,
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
        let stream = BufReader::new(stream);
        Ok(Self { stream, next: 1 })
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
        let mut answer = Vec::new();
        loop {
            let (kind, flags, stream, payload) = self.frame()?;
            match kind {
                DATA if stream == call => answer.extend(payload),
                SETTINGS | PING if flags & ACKNOWLEDGED == 0 => {
                    let same = if kind == PING { &payload[..] } else { &[] };
                    let acknowledged = frame(kind, ACKNOWLEDGED, 0, same);
                    self.stream.get_mut().write_all(&acknowledged)?;
                }
                RESET | GO_AWAY => bail!("the server gives up"),
                _ => {}
            }
            if matches!(kind, DATA | HEADERS) && stream == call && flags & END != 0 {
                ensure!(answer.len() > 5, "the call has failed");
                return Ok(answer.split_off(5));
            }
        }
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
    let len = u32::try_from(message.len())?.to_be_bytes();
    let message = [&[0], &len[..], message].concat();
    let request = [
        frame(HEADERS, WHOLE, call, &headers(path)),
        frame(DATA, END, call, &message),
    ];
    Ok(request.concat())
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
