//! A small HTTP/1.1 client that can also send malformed requests.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::client::conn::http2::{self, SendRequest};
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// An upper bound on every wait in these tests.
const PATIENCE: Duration = Duration::from_secs(20);

/// A response.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) headers: HashMap<String, String>,
    pub(crate) body: Vec<u8>,
}

impl Answer {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(&name.to_lowercase()).map(String::as_str)
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body)
            .unwrap_or_else(|error| panic!("{error}: {}", self.body.escape_ascii()))
    }

    /// Checks that the response is a complete problem body, and returns its code.
    pub(crate) fn code(&self) -> String {
        assert_eq!(
            self.header("content-type"),
            Some("application/problem+json"),
            "{self:?}"
        );
        let body = self.json();
        assert_eq!(body["status"], self.status);
        assert_eq!(body["request_id"].as_str(), self.header("x-request-id"));
        assert!(body["title"].is_string() && body["detail"].is_string());
        assert!(body["retryable"].is_boolean());
        let code = body["code"].as_str().unwrap().to_owned();
        assert_eq!(body["type"], format!("urn:ringwood:problem:{code}"));
        code
    }

    /// Asserts that the response is a problem with this status and code.
    #[track_caller]
    pub(crate) fn assert_problem(&self, status: u16, code: &str) {
        assert_eq!((self.status, self.code().as_str()), (status, code));
    }

    /// Returns the status, code and outcome of a failed write.
    pub(crate) fn refusal(&self) -> (u16, String, String) {
        let outcome = self.json()["outcome"].as_str().unwrap_or("none").to_owned();
        (self.status, self.code(), outcome)
    }
}

/// A connection.
pub(crate) struct Client {
    stream: TcpStream,
    unread: Vec<u8>,
}

impl Client {
    pub(crate) async fn connect(address: SocketAddr) -> Self {
        Self {
            stream: TcpStream::connect(address).await.unwrap(),
            unread: Vec::new(),
        }
    }

    /// Sends raw bytes.
    pub(crate) async fn send(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).await.unwrap();
    }

    /// Sends bytes to a server that may close the connection. Returns whether they were sent.
    pub(crate) async fn try_send(&mut self, bytes: &[u8]) -> bool {
        self.stream.write_all(bytes).await.is_ok()
    }

    /// Closes the sending half of the connection.
    pub(crate) async fn finish_sending(&mut self) {
        self.stream.shutdown().await.unwrap();
    }

    /// Sends a request and reads its response.
    pub(crate) async fn call(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Answer {
        self.send(&request(method, path, headers, body)).await;
        self.answer(method == "HEAD").await
    }

    pub(crate) async fn get(&mut self, path: &str) -> Answer {
        self.call("GET", path, &[], b"").await
    }

    pub(crate) async fn put(&mut self, path: &str, body: &[u8]) -> Answer {
        self.call("PUT", path, &[], body).await
    }

    pub(crate) async fn delete(&mut self, path: &str) -> Answer {
        self.call("DELETE", path, &[], b"").await
    }

    /// Creates a namespace, which must succeed.
    pub(crate) async fn create_namespace(&mut self, body: &Value) {
        let created = self.json("POST", "/v1/namespaces", body).await;
        assert_eq!(created.status, 201, "{}", created.json());
    }

    /// Sends JSON.
    pub(crate) async fn json(&mut self, method: &str, path: &str, body: &Value) -> Answer {
        let headers = [("Content-Type", "application/json")];
        self.call(method, path, &headers, body.to_string().as_bytes())
            .await
    }

    /// Reads a response. Panics if the connection closes first.
    pub(crate) async fn answer(&mut self, head_only: bool) -> Answer {
        self.try_answer(head_only)
            .await
            .expect("the connection ended without an answer")
    }

    /// Reads a response. Returns `None` if the connection closes first.
    pub(crate) async fn try_answer(&mut self, head_only: bool) -> Option<Answer> {
        let end = loop {
            let end = self
                .unread
                .windows(4)
                .position(|bytes| bytes == b"\r\n\r\n");
            match end {
                Some(end) => break end,
                None if self.read_more().await => {}
                None => return None,
            }
        };
        let head = String::from_utf8(self.unread.drain(..end + 4).collect()).unwrap();
        let mut lines = head.trim_end().split("\r\n");
        let status = lines
            .next()
            .unwrap()
            .split(' ')
            .nth(1)
            .unwrap()
            .parse()
            .unwrap();
        let headers: HashMap<_, _> = lines
            .map(|line| line.split_once(": ").unwrap_or((line, "")))
            .map(|(name, value)| (name.to_lowercase(), value.to_owned()))
            .collect();
        let len = match headers.get("content-length") {
            Some(len) if !head_only => len.parse().unwrap(),
            _ => 0,
        };
        while self.unread.len() < len {
            assert!(self.read_more().await, "the body was cut short");
        }
        Some(Answer {
            status,
            headers,
            body: self.unread.drain(..len).collect(),
        })
    }

    /// Reads one chunk of a streamed body. The last chunk is empty.
    pub(crate) async fn chunk(&mut self) -> Vec<u8> {
        loop {
            if let Some(end) = self.unread.iter().position(|&byte| byte == b'\n') {
                let len = std::str::from_utf8(&self.unread[..end]).unwrap().trim_end();
                let data = end + 1..end + 1 + usize::from_str_radix(len, 16).unwrap();
                if self.unread.len() >= data.end + 2 {
                    let chunk: Vec<u8> = self.unread.drain(..data.end + 2).collect();
                    return chunk[data].to_vec();
                }
            }
            assert!(self.read_more().await, "the stream was cut short");
        }
    }

    /// Returns whether the server closes the connection within `time`, without sending more data.
    pub(crate) async fn is_closed_within(&mut self, time: Duration) -> bool {
        matches!(timeout(time, self.stream.read_u8()).await, Ok(Err(_)))
    }

    /// Discards pending data and returns whether the server has closed the connection.
    pub(crate) async fn has_ended(&mut self) -> bool {
        let mut sink = [0; 1024];
        loop {
            match timeout(Duration::from_millis(1), self.stream.read(&mut sink)).await {
                Err(_) => return false,
                Ok(Ok(1..)) => {}
                Ok(Ok(0) | Err(_)) => return true,
            }
        }
    }

    async fn read_more(&mut self) -> bool {
        let mut buffer = vec![0; 64 << 10];
        let read = timeout(PATIENCE, self.stream.read(&mut buffer))
            .await
            .expect("no answer came");
        let len = read.unwrap_or(0);
        self.unread.extend_from_slice(&buffer[..len]);
        len > 0
    }
}

/// An HTTP/2 connection.
#[derive(Clone)]
pub(crate) struct Http2(SendRequest<Full<Bytes>>);

impl Http2 {
    pub(crate) async fn connect(address: SocketAddr) -> Self {
        Self::with_window(address, 1 << 20).await
    }

    /// Like [`Http2::connect`], with the given flow-control window for each response.
    pub(crate) async fn with_window(address: SocketAddr, window: u32) -> Self {
        let stream = TcpStream::connect(address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let io = TokioIo::new(stream);
        let (sender, connection) = http2::Builder::new(TokioExecutor::new())
            .initial_stream_window_size(window)
            .handshake(io)
            .await
            .unwrap();
        tokio::spawn(connection);
        Self(sender)
    }

    /// Sends a request and waits for the head of its response.
    pub(crate) async fn call(
        &mut self,
        method: &str,
        uri: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Response<Incoming> {
        self.try_call(method, uri, headers, body).await.unwrap()
    }

    /// Like [`Http2::call`], but returns an error if the connection closes.
    pub(crate) async fn try_call(
        &mut self,
        method: &str,
        uri: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> hyper::Result<Response<Incoming>> {
        let mut request = Request::builder().method(method).uri(uri);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let body = Full::new(Bytes::copy_from_slice(body));
        self.0.ready().await?;
        self.0.send_request(request.body(body).unwrap()).await
    }
}

/// The bytes of a request.
pub(crate) fn request(method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) -> Vec<u8> {
    let mut text = format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\n");
    for (name, value) in headers {
        text += &format!("{name}: {value}\r\n");
    }
    if !body.is_empty() || method == "PUT" || method == "POST" {
        text += &format!("Content-Length: {}\r\n", body.len());
    }
    let mut bytes = (text + "\r\n").into_bytes();
    bytes.extend_from_slice(body);
    bytes
}
