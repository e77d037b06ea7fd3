//! Reads the stream of a watch, and continues it from its cursor on a new connection.

use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::time::{Duration, Instant};

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use ringwood_api::json::WatchLine;
use ureq::BodyReader;
use ureq::http::{Method, StatusCode};

use super::error::Access;
use super::response::{RESPONSE_LEN_MAX, Response};
use super::{Client, ClientError, Expected, Reply, Request, Result, connection};

/// The lifetime of one connection. The HTTP library cannot limit the time between two lines, so
/// this is how a watch leaves a server that has stopped responding.
const CONNECTION_TIME: Duration = Duration::from_secs(15);
/// A server sends a line every five seconds. After this long without one, it counts as down.
const SILENCE_MAX: Duration = Duration::from_secs(7);

/// The keys to watch.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Watched<'a> {
    Key(&'a str),
    Prefix(&'a str),
}

/// A watch that delivers every line once, across connections and servers.
pub(crate) struct Watch {
    client: Client,
    /// The path and the query, without the cursor.
    path: String,
    cursor: Option<String>,
    stream: Option<BufReader<BodyReader<'static>>>,
}

impl Watch {
    /// Prepares a watch that starts after `cursor`, or else when it first connects. With `text`, it
    /// requests UTF-8 values as text instead of base64.
    pub(crate) fn new(
        client: &Client,
        watched: Watched<'_>,
        cursor: Option<String>,
        text: bool,
    ) -> Self {
        let (name, keys) = match watched {
            Watched::Key(key) => ("key", key),
            Watched::Prefix(prefix) => ("prefix", prefix),
        };
        let keys = utf8_percent_encode(keys, NON_ALPHANUMERIC);
        let encoding = if text { "&encoding=utf8" } else { "" };
        Self {
            path: format!("{}/watch?{name}={keys}{encoding}", client.namespace_path()),
            client: client.clone().with_timeout(CONNECTION_TIME),
            cursor,
            stream: None,
        }
    }

    /// Returns the position after the last line.
    pub(crate) fn cursor(&self) -> Option<&str> {
        self.cursor.as_deref()
    }

    /// Waits for the next line. If the stream has ended, it connects again once.
    ///
    /// # Errors
    /// [`ClientError`]. After a transient error, another call continues without a gap.
    pub(crate) fn next_line(&mut self) -> Result<Reply<WatchLine>> {
        if let Some(stream) = self.stream.take() {
            let started = Instant::now();
            match self.read_line(stream) {
                Err(ClientError::Lost { .. }) if started.elapsed() > SILENCE_MAX => {
                    self.client.servers.skip(self.client.base());
                }
                Err(ClientError::Lost { .. }) => {}
                line => return line,
            }
        }
        let mut path = self.path.clone();
        if let Some(cursor) = &self.cursor {
            path += &format!("&cursor={}", utf8_percent_encode(cursor, NON_ALPHANUMERIC));
        }
        let request = Request::new(Method::GET, &path, Expected::Lines);
        let stream = self.client.send_and(&request, Response::stream)?;
        self.read_line(BufReader::new(stream))
    }

    /// Reads one line, and keeps the stream unless it has ended.
    fn read_line(
        &mut self,
        mut stream: BufReader<BodyReader<'static>>,
    ) -> Result<Reply<WatchLine>> {
        let server = self.client.base();
        let lost = |error: io::Error| connection::classify(&error.into(), server, Access::Read);
        let mut text = Vec::new();
        let mut limited = stream.by_ref().take(RESPONSE_LEN_MAX);
        limited.read_until(b'\n', &mut text).map_err(lost)?;
        if !text.ends_with(b"\n") {
            return Err(lost(ErrorKind::UnexpectedEof.into()));
        }
        let line = serde_json::from_slice::<Reply<WatchLine>>(&text);
        let line = line.map_err(|error| ClientError::UnexpectedResponse {
            url: server.to_owned(),
            status: StatusCode::OK,
            content: format!("unexpected JSON ({error})"),
            access: Access::Read,
        })?;
        if let Some(problem) = &line.error {
            return Err(ClientError::Rejected(Box::new(problem.clone())));
        }
        (self.cursor, self.stream) = (Some(line.cursor.clone()), Some(stream));
        Ok(line)
    }
}
