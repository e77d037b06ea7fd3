//! A scripted HTTP server on loopback, which can also forward requests to a real server.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

/// Headers for [`response`]. Many proxies add a request id, as Ringwood does.
pub(crate) const HTML: &str = "content-type: text/html\r\nx-request-id: 1\r\n";
pub(crate) const JSON: &str = "content-type: application/json\r\nx-request-id: 1\r\n";

/// A request as it was received.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    /// The request line and the headers, with the empty line that ends them.
    pub(crate) head: String,
    pub(crate) body: Vec<u8>,
}

impl Request {
    pub(super) fn read(stream: &TcpStream) -> io::Result<Self> {
        let mut reader = BufReader::new(stream);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if reader.read_line(&mut head)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let mut lines = head.lines();
        let len = lines.find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; len.map_or(0, |len| len.parse().unwrap())];
        reader.read_exact(&mut body)?;
        Ok(Self { head, body })
    }

    pub(crate) fn is_read(&self) -> bool {
        self.head.starts_with("GET ")
    }

    /// Sends the request to the server at `url` and returns its response.
    pub(crate) fn forward(&self, url: &str) -> Vec<u8> {
        let mut stream = TcpStream::connect(url.trim_start_matches("http://")).unwrap();
        let head = self.head.replacen("\r\n", "\r\nconnection: close\r\n", 1);
        let request = [head.as_bytes(), &self.body].concat();
        stream.write_all(&request).unwrap();
        let mut response = Vec::new();
        stream.read_to_end(&mut response).unwrap();
        response
    }
}

/// Builds a response. Each of `headers` ends with CRLF.
pub(crate) fn response(status: u16, headers: &str, body: &str) -> Vec<u8> {
    let len = body.len();
    format!(
        "HTTP/1.1 {status} X\r\n{headers}connection: close\r\ncontent-length: {len}\r\n\r\n{body}"
    )
    .into_bytes()
}

/// A server that answers one request on each connection. It stops on drop.
pub(crate) struct Proxy {
    pub(crate) url: String,
    requests: Arc<Mutex<Vec<Request>>>,
    stopped: Arc<AtomicBool>,
}

impl Proxy {
    pub(crate) fn start(mut answer: impl FnMut(&Request) -> Vec<u8> + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let proxy = Self {
            url: format!("http://{}", listener.local_addr().unwrap()),
            requests: Arc::default(),
            stopped: Arc::default(),
        };
        let (requests, stopped) = (Arc::clone(&proxy.requests), Arc::clone(&proxy.stopped));
        thread::spawn(move || {
            let streams = listener.incoming().flatten();
            for mut stream in streams.take_while(|_| !stopped.load(Ordering::SeqCst)) {
                if let Ok(request) = Request::read(&stream) {
                    requests.lock().unwrap().push(request.clone());
                    // The client may close the connection as soon as it has seen the head.
                    let _ = stream.write_all(&answer(&request));
                }
            }
        });
        proxy
    }

    /// Returns the requests since the last call.
    pub(crate) fn take_requests(&self) -> Vec<Request> {
        std::mem::take(&mut self.requests.lock().unwrap())
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.stopped.store(true, Ordering::SeqCst);
        // Wake the thread that waits for a connection.
        let _ = TcpStream::connect(self.url.trim_start_matches("http://"));
    }
}
