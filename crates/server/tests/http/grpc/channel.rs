//! Many calls on one HTTP/2 connection: cancelled, refused and waiting ones do not harm the others.

use futures_util::future::join_all;
use ringwood_server::ServerConfig;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::large::pieces;
use super::*;
use crate::Running;
use crate::client::Http2;
use crate::large::{LEN, value};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const CANCEL: [u8; 4] = [0, 0, 0, 8];
/// Header blocks in HPACK. The call is refused for its timeout, before its message is read.
const GET: &[u8] = b"\x82\x86\x04\x06/livez";
const REFUSED_CALL: &[u8] = b"\x83\x86\x01\x09localhost\x04\x1a/ringwood.v1.KvService/Put\
    \x0f\x10\x10application/grpc\x00\x0cgrpc-timeout\x020n";

/// A client that decides which frames arrive together.
struct Frames {
    stream: TcpStream,
    unsent: Vec<u8>,
}

impl Frames {
    async fn connect(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).await.unwrap();
        let unsent = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        let mut frames = Self { stream, unsent };
        frames.push(SETTINGS, 0, 0, &[]);
        frames
    }

    fn push(&mut self, kind: u8, flags: u8, id: u32, payload: &[u8]) {
        let head = [0, 0, u8::try_from(payload.len()).unwrap(), kind, flags];
        self.unsent
            .extend([&head[..], &id.to_be_bytes(), payload].concat());
    }

    /// Sends the frames, and waits for the head of the response on the stream `id`.
    async fn exchange(&mut self, id: u32) {
        let unsent = std::mem::take(&mut self.unsent);
        self.stream.write_all(&unsent).await.unwrap();
        loop {
            let mut head = [0; 9];
            timeout(PATIENCE, self.stream.read_exact(&mut head))
                .await
                .unwrap()
                .unwrap();
            let mut payload = vec![0; u16::from_be_bytes([head[1], head[2]]).into()];
            self.stream.read_exact(&mut payload).await.unwrap();
            assert_ne!(head[3], GOAWAY, "{}", payload.escape_ascii());
            if head[3] == HEADERS && head[5..] == id.to_be_bytes() {
                return;
            }
        }
    }
}

/// The server finds all the calls and their cancellations at once, as it does after a pause.
#[tokio::test]
#[ignore = "slow"]
async fn calls_that_time_out_during_a_pause_leave_the_connection_open() {
    let server = Running::start().await;
    for calls in [50, 10_000] {
        let mut client = Frames::connect(server.address).await;
        for id in (1..2 * calls).step_by(2) {
            client.push(HEADERS, END_HEADERS | END_STREAM, id, GET);
            client.push(RST_STREAM, 0, id, &CANCEL);
        }
        client.push(HEADERS, END_HEADERS | END_STREAM, 2 * calls + 1, GET);
        client.exchange(2 * calls + 1).await;
    }
}

/// The message of each call is still in transit when the server refuses the call.
#[tokio::test]
#[ignore = "slow"]
async fn refused_calls_leave_the_connection_open() {
    let server = Running::start().await;
    let mut client = Frames::connect(server.address).await;
    for id in (1..4000).step_by(2) {
        client.push(HEADERS, END_HEADERS, id, REFUSED_CALL);
        client.exchange(id).await;
        client.push(DATA, END_STREAM, id, &[0; 5]);
    }
}

/// Starts a server with memory for the chunks of four uploads.
async fn with_little_memory() -> Running {
    let mut config = ServerConfig::default();
    config.limits.body_bytes = 8 << 20;
    config.limits.request_timeout = 4 * PATIENCE;
    Running::with(config).await
}

#[tokio::test]
#[ignore = "slow"]
async fn put_streams_on_one_channel_take_turns_with_the_memory() {
    let server = with_little_memory().await;
    let channel = Channel::connect(server.address).await;
    let mut messages = pieces("", &value(1));
    messages.last_mut().unwrap().last = true;
    for size in [Some(LEN as u64), None] {
        messages[0].size = size;
        for stored in join_all((0..10).map(|_| channel.upload(messages.clone()))).await {
            stored.unwrap();
        }
    }
}

#[tokio::test]
async fn http2_uploads_on_one_connection_take_turns_with_the_memory() {
    let server = with_little_memory().await;
    let (connection, value) = (Http2::connect(server.address).await, &value(1));
    let upload = |mut connection: Http2| async move {
        connection
            .call("PUT", "http://localhost/kv/k", &[], value)
            .await
            .status()
            .as_u16()
    };
    let statuses = join_all((0..10).map(|_| upload(connection.clone()))).await;
    assert_eq!(statuses, [204; 10]);
}
