//! A small S3 server on loopback that keeps one bucket in memory, and fails chosen requests.
//!
//! It serves one request per connection, and checks no signatures.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;

use crate::s3::read_request;

/// The name of the bucket. It contains the word "range", which is also in some errors.
pub(super) const NAME: &str = "orange";

#[derive(Clone, Copy)]
pub(super) enum Fault {
    /// A proxy answers with its own 404.
    ForeignNotFound,
    /// The request takes effect, but the connection closes without a reply.
    LostReply,
}

/// The server. It stops on drop.
pub(super) struct Bucket {
    pub(super) address: SocketAddr,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) objects: BTreeMap<String, Vec<u8>>,
    /// The beginning of the first line of the requests that `faults` applies to.
    pub(super) victim: String,
    /// The faults of the next such requests. The last one comes first.
    pub(super) faults: Vec<Option<Fault>>,
    /// Whether a proxy replaces the body of each 404 of the store.
    pub(super) hides_codes: bool,
    /// The bytes of each running upload in parts, by the name of its object.
    uploads: BTreeMap<String, Vec<u8>>,
    is_stopped: bool,
}

/// A status, further header lines, and a body.
type Reply = (u16, String, Vec<u8>);

impl Bucket {
    pub(super) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let bucket = Self {
            address: listener.local_addr().unwrap(),
            state: Arc::default(),
        };
        let state = Arc::clone(&bucket.state);
        thread::spawn(move || {
            while let Ok((client, _)) = listener.accept()
                && !state.lock().unwrap().is_stopped
            {
                let state = Arc::clone(&state);
                thread::spawn(move || serve(&client, &state));
            }
        });
        bucket
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.state().objects.keys().cloned().collect()
    }

    /// Applies `faults`, in their order, to the next requests with this method for this object.
    pub(super) fn inject(&self, method: &str, name: &str, faults: &[Option<Fault>]) {
        let mut state = self.state();
        state.victim = format!("{method} /{NAME}/{name}");
        state.faults = faults.iter().rev().copied().collect();
    }
}

impl Drop for Bucket {
    fn drop(&mut self) {
        self.state().is_stopped = true;
        // This wakes the listener.
        let _ = TcpStream::connect(self.address);
    }
}

fn serve(mut client: &TcpStream, state: &Mutex<State>) -> io::Result<()> {
    let (head, body) = read_request(client)?;
    let mut state = state.lock().unwrap();
    let is_victim = head[0].starts_with(&state.victim);
    let (status, headers, body) = match state.faults.pop_if(|_| is_victim).flatten() {
        Some(Fault::ForeignNotFound) => foreign_not_found(),
        Some(Fault::LostReply) => {
            state.apply(&head, body);
            return Ok(());
        }
        None => state.apply(&head, body),
    };
    drop(state);
    let len = body.len();
    let head = format!(
        "HTTP/1.1 {status} Status\r\n{headers}etag: \"tag\"\r\ncontent-length: {len}\r\nconnection: close\r\n\r\n"
    );
    client.write_all(&[head.as_bytes(), &body].concat())
}

impl State {
    fn apply(&mut self, head: &[String], body: Vec<u8>) -> Reply {
        let words = Vec::from_iter(head[0].split(' '));
        let (path, query) = words[1].split_once('?').unwrap_or((words[1], ""));
        let name = path[1 + NAME.len()..].trim_start_matches('/').to_owned();
        let is_of_upload = query.contains("uploadId=");
        match words[0] {
            _ if is_of_upload && !self.uploads.contains_key(&name) => {
                return self.not_found("NoSuchUpload");
            }
            "GET" if name.is_empty() => return self.list(query),
            "GET" => return self.read(&name, head),
            "PUT" if is_of_upload => self.uploads.entry(name).or_default().extend(body),
            "PUT" => drop(self.objects.insert(name, body)),
            "POST" if is_of_upload => {
                self.objects.extend(self.uploads.remove_entry(&name));
                return xml(200, "<Result><ETag>tag</ETag></Result>");
            }
            "POST" => {
                self.uploads.insert(name, Vec::new());
                return xml(200, "<Result><UploadId>1</UploadId></Result>");
            }
            _ if is_of_upload => drop(self.uploads.remove(&name)),
            _ => drop(self.objects.remove(&name)),
        }
        xml(200, "")
    }

    fn read(&self, name: &str, head: &[String]) -> Reply {
        let Some(content) = self.objects.get(name) else {
            return self.not_found("NoSuchKey");
        };
        let mut lines = head.iter();
        let range = lines.find_map(|line| line.strip_prefix("range: bytes=")?.split_once('-'));
        let Some((first, last)) = range else {
            return (200, String::new(), content.clone());
        };
        let (first, len): (usize, _) = (first.parse().unwrap(), content.len());
        if first >= len {
            return xml(416, "<Error><Code>InvalidRange</Code></Error>");
        }
        let last = last.parse::<usize>().unwrap().min(len - 1);
        let header = format!("content-range: bytes {first}-{last}/{len}\r\n");
        (206, header, content[first..=last].to_vec())
    }

    fn list(&self, query: &str) -> Reply {
        let prefix = query.split('&').find_map(|one| one.strip_prefix("prefix="));
        let prefix = prefix.unwrap_or_default().replace("%2F", "/");
        let names = self.objects.keys().filter(|name| name.starts_with(&prefix));
        let rows = String::from_iter(names.map(|name| {
            format!("<Contents><Key>{name}</Key><Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>")
        }));
        xml(200, &format!("<ListBucketResult>{rows}</ListBucketResult>"))
    }

    fn not_found(&self, code: &str) -> Reply {
        match self.hides_codes {
            true => foreign_not_found(),
            false => xml(404, &format!("<Error><Code>{code}</Code></Error>")),
        }
    }
}

fn foreign_not_found() -> Reply {
    xml(404, "<html>Not Found</html>")
}

fn xml(status: u16, body: &str) -> Reply {
    (status, String::new(), body.into())
}
