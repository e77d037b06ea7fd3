//! An HTTP proxy on loopback that records requests and injects faults.
//!
//! It serves one request per connection. It changes only the `Connection` header, which is not
//! signed.

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;

/// The replacement for the store's response.
#[derive(Clone, Copy)]
pub(super) enum Fault {
    /// An S3 error with this status. Its message repeats the credentials in the request.
    Status(u16),
    /// No response. The connection is closed when the proxy is healed.
    Hang,
}

/// The proxy. It stops on drop.
pub(super) struct Proxy {
    pub(super) address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    healed: Condvar,
}

#[derive(Default)]
struct State {
    /// The first line of each request.
    requests: BTreeSet<String>,
    /// The head of the latest `PUT`.
    last_upload: String,
    /// The fault for the requests whose first line contains the text.
    fault: Option<(&'static str, Fault)>,
    is_stopped: bool,
}

impl Proxy {
    /// Starts a proxy for the server at `port` on loopback.
    pub(super) fn start(port: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let proxy = Self {
            address: listener.local_addr().unwrap(),
            shared: Arc::default(),
        };
        let shared = Arc::clone(&proxy.shared);
        thread::spawn(move || {
            while let Ok((client, _)) = listener.accept()
                && !shared.state.lock().unwrap().is_stopped
            {
                let shared = Arc::clone(&shared);
                // After an error the client sees a closed connection, and retries.
                thread::spawn(move || serve(&client, port, &shared));
            }
        });
        proxy
    }

    /// Applies `fault` to the requests whose first line contains `text`, and to no others.
    pub(super) fn inject(&self, text: &'static str, fault: Fault) {
        self.shared.state.lock().unwrap().fault = Some((text, fault));
    }

    pub(super) fn heal(&self) {
        self.shared.state.lock().unwrap().fault = None;
        self.shared.healed.notify_all();
    }

    pub(super) fn last_upload(&self) -> String {
        self.shared.state.lock().unwrap().last_upload.clone()
    }

    /// Counts the requests whose first line contains `text`. Repeated requests count once.
    pub(super) fn distinct(&self, text: &str) -> usize {
        let state = self.shared.state.lock().unwrap();
        state
            .requests
            .iter()
            .filter(|one| one.contains(text))
            .count()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.shared.state.lock().unwrap().is_stopped = true;
        self.heal();
        // This wakes the listener.
        let _ = TcpStream::connect(self.address);
    }
}

fn serve(mut client: &TcpStream, port: u16, shared: &Shared) -> io::Result<()> {
    let (head, body) = read_request(client)?;
    let mut state = shared.state.lock().unwrap();
    state.requests.insert(head[0].clone());
    if head[0].starts_with("PUT") {
        state.last_upload = head.join("\n");
    }
    let fault = state.fault.filter(|(text, _)| head[0].contains(text));
    if let Some((_, Fault::Hang)) = fault {
        drop(
            shared
                .healed
                .wait_while(state, |state| state.fault.is_some()),
        );
        return Ok(());
    }
    drop(state);
    if let Some((_, Fault::Status(status))) = fault {
        return client.write_all(error_response(status, &head).as_bytes());
    }
    let mut server = TcpStream::connect(("127.0.0.1", port))?;
    let head = head.join("\r\n") + "\r\nconnection: close\r\n\r\n";
    server.write_all(&[head.as_bytes(), &body].concat())?;
    io::copy(&mut server, &mut client).map(drop)
}

/// Returns the lines of the request's head, and its body.
pub(crate) fn read_request(client: &TcpStream) -> io::Result<(Vec<String>, Vec<u8>)> {
    let mut reader = BufReader::new(client);
    let lines = reader.by_ref().lines();
    let head = lines.take_while(|line| !line.as_ref().is_ok_and(String::is_empty));
    let head: Vec<String> = head.collect::<io::Result<_>>()?;
    if head.is_empty() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let len = head
        .iter()
        .find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; len.map_or(0, |len| len.parse().unwrap())];
    reader.read_exact(&mut body)?;
    Ok((head, body))
}

fn error_response(status: u16, head: &[String]) -> String {
    let header = |name: &str| head.iter().find(|line| line.starts_with(name)).cloned();
    let headers = ["x-amz-security-token", "authorization"].map(header);
    let message = Vec::from_iter(headers.into_iter().flatten()).join(" ");
    let code = if status == 409 {
        "OperationAborted"
    } else {
        "Injected"
    };
    let body = format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>");
    let len = body.len();
    format!("HTTP/1.1 {status} Fault\r\ncontent-length: {len}\r\nconnection: close\r\n\r\n{body}")
}
