//! A minimal client of the Redis protocol, independent of Ringwood's own codec.
//!
//! A [`Connection`] blocks. A test with another kind of socket uses [`encode`] and a [`Decoder`].

use std::fmt;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

/// A reply, with the marker byte of its type.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Value {
    /// A status, an error, a number or a null.
    Line(u8, String),
    /// A string.
    Bulk(Vec<u8>),
    /// An array, a set, or a map with its keys and values in turn.
    List(u8, Vec<Value>),
}

/// Assembles replies from the lines of a connection.
#[derive(Default)]
pub struct Decoder {
    /// The unfinished lists, outermost first, each with its marker, its length and its items so far.
    lists: Vec<(u8, usize, Vec<Value>)>,
    /// The length of an unfinished string, and its bytes so far.
    string: Option<(usize, Vec<u8>)>,
}

/// A blocking connection.
pub struct Connection(BufReader<TcpStream>);

/// Appends a command to `out`.
pub fn encode(command: &[impl AsRef<[u8]>], out: &mut Vec<u8>) {
    // Benchmarks call this for each request, so it allocates nothing. A write to a vector cannot fail.
    _ = write!(out, "*{}\r\n", command.len());
    for arg in command.iter().map(AsRef::as_ref) {
        _ = write!(out, "${}\r\n", arg.len());
        out.extend_from_slice(arg);
        out.extend_from_slice(b"\r\n");
    }
}

impl Decoder {
    /// Takes the bytes up to and including the next line feed. Returns the reply that they complete.
    pub fn push(&mut self, line: &[u8]) -> Result<Option<Value>> {
        ensure!(line.ends_with(b"\n"), "the server closed the connection");
        let mut complete = self.begin(line)?;
        loop {
            let Some((_, len, items)) = self.lists.last_mut() else {
                return Ok(complete);
            };
            items.extend(complete.take());
            if items.len() < *len {
                return Ok(None);
            }
            complete = self
                .lists
                .pop()
                .map(|(marker, _, items)| Value::List(marker, items));
        }
    }

    /// Returns the line or the string that `line` completes, or else notes what it begins.
    fn begin(&mut self, line: &[u8]) -> Result<Option<Value>> {
        if let Some((_, bytes)) = &mut self.string {
            bytes.extend_from_slice(line);
            let whole = self.string.take_if(|(len, bytes)| bytes.len() >= *len + 2);
            return Ok(whole.map(|(len, mut bytes)| {
                bytes.truncate(len);
                Value::Bulk(bytes)
            }));
        }
        let [marker, text @ .., b'\r', b'\n'] = line else {
            bail!("the reply has the invalid line {}", line.escape_ascii());
        };
        let text = String::from_utf8_lossy(text).into_owned();
        match (*marker, text.parse::<usize>()) {
            (b'$' | b'=', Ok(len)) => self.string = Some((len, Vec::new())),
            (b'*' | b'~' | b'>', Ok(len)) => self.lists.push((*marker, len, Vec::new())),
            (b'%', Ok(len)) => self.lists.push((*marker, 2 * len, Vec::new())),
            _ => return Ok(Some(Value::Line(*marker, text))),
        }
        Ok(None)
    }
}

impl Value {
    /// Returns the text of a line or a string.
    pub fn text(&self) -> String {
        match self {
            Self::Line(_, text) => text.clone(),
            Self::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            Self::List(..) => String::new(),
        }
    }

    /// Returns whether the server has refused the command.
    pub fn is_error(&self) -> bool {
        matches!(self, Self::Line(b'-', _))
    }

    /// Returns the items of a list. Any other reply has none.
    pub fn items(&self) -> &[Self] {
        match self {
            Self::List(_, items) => items,
            _ => &[],
        }
    }

    /// Returns the values in all nested lists, in order.
    pub fn leaves(&self) -> Vec<Self> {
        match self {
            Self::List(_, items) => items.iter().flat_map(Self::leaves).collect(),
            leaf => vec![leaf.clone()],
        }
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Line(marker, text) => write!(f, "{}{text}", char::from(*marker)),
            Self::Bulk(bytes) => write!(f, "\"{}\"", bytes.escape_ascii()),
            Self::List(marker, items) => write!(f, "{}{items:?}", char::from(*marker)),
        }
    }
}

impl Connection {
    /// Connects, with a timeout of two minutes for each reply.
    pub fn open(address: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(Duration::from_secs(120)))?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Uses a `stream` that the caller has configured.
    pub fn over(stream: TcpStream) -> Self {
        Self(BufReader::new(stream))
    }

    /// Sends one command, and returns its reply, which may be an error.
    pub fn call(&mut self, command: &[impl AsRef<str>]) -> Result<Value> {
        let args = Vec::from_iter(command.iter().map(AsRef::<str>::as_ref));
        self.call_bytes(&args)
            .with_context(|| format!("no reply to {args:?}"))
    }

    /// Like [`Self::call`], for arguments that need not be text.
    pub fn call_bytes(&mut self, command: &[impl AsRef<[u8]>]) -> Result<Value> {
        let mut request = Vec::new();
        encode(command, &mut request);
        // A failed write shows as a missing reply, unless the server has refused the command early.
        _ = self.0.get_mut().write_all(&request);
        self.read()
    }

    /// Sends all `commands` and returns their replies. Another thread writes, because a server
    /// stops reading while its replies are not read.
    pub fn pipeline(
        &mut self,
        commands: &[Vec<impl AsRef<[u8]> + fmt::Debug>],
    ) -> Result<Vec<Value>> {
        let mut request = Vec::new();
        for command in commands {
            encode(command, &mut request);
        }
        let mut stream = self.0.get_ref().try_clone()?;
        // A failed write shows as a missing reply.
        std::thread::spawn(move || stream.write_all(&request));
        let reply = |command| {
            self.read()
                .with_context(|| format!("no reply to {command:?}"))
        };
        commands.iter().map(reply).collect()
    }

    /// Sends inline commands without waiting for their replies.
    pub fn send(&mut self, lines: &str) -> Result<()> {
        Ok(self.0.get_mut().write_all(lines.as_bytes())?)
    }

    /// Returns the address to which it is connected.
    pub fn server_address(&self) -> Result<SocketAddr> {
        Ok(self.0.get_ref().peer_addr()?)
    }

    /// Reads the next reply or message.
    pub fn read(&mut self) -> Result<Value> {
        let mut decoder = Decoder::default();
        loop {
            let mut line = Vec::new();
            self.0.read_until(b'\n', &mut line)?;
            if let Some(reply) = decoder.push(&line)? {
                return Ok(reply);
            }
        }
    }
}
