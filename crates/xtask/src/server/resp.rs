//! A minimal client of the Redis protocol, independent of Ringwood's own codec.

use std::fmt;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, bail};

/// A reply, with the marker byte of its type.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Value {
    /// A status, an error, a number or a null.
    Line(u8, String),
    Bulk(Vec<u8>),
    /// An array, a set, or a map with its keys and values in turn.
    List(u8, Vec<Value>),
}

pub(crate) struct Connection(BufReader<TcpStream>);

impl Value {
    /// Returns the text of a line or a string.
    pub(crate) fn text(&self) -> String {
        match self {
            Self::Line(_, text) => text.clone(),
            Self::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            Self::List(..) => String::new(),
        }
    }

    pub(crate) fn is_error(&self) -> bool {
        matches!(self, Self::Line(b'-', _))
    }

    pub(crate) fn items(&self) -> &[Self] {
        match self {
            Self::List(_, items) => items,
            _ => &[],
        }
    }

    /// Returns the values in all nested lists, in order.
    pub(crate) fn leaves(&self) -> Vec<Self> {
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
    pub(crate) fn open(address: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(Duration::from_secs(120)))?;
        Ok(Self(BufReader::new(stream)))
    }

    pub(crate) fn call(&mut self, command: &[impl AsRef<str>]) -> Result<Value> {
        let command: Vec<_> = command.iter().map(|arg| arg.as_ref().to_owned()).collect();
        Ok(self.pipeline(&[command])?.remove(0))
    }

    /// Sends all `commands` and returns their replies. Another thread writes, because a server
    /// stops reading while its replies are not read.
    pub(crate) fn pipeline(
        &mut self,
        commands: &[Vec<impl AsRef<[u8]> + fmt::Debug>],
    ) -> Result<Vec<Value>> {
        let mut request = Vec::new();
        for command in commands {
            write!(request, "*{}\r\n", command.len())?;
            for arg in command {
                write!(request, "${}\r\n", arg.as_ref().len())?;
                request.extend_from_slice(arg.as_ref());
                request.extend_from_slice(b"\r\n");
            }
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
    pub(crate) fn send(&mut self, lines: &str) -> Result<()> {
        Ok(self.0.get_mut().write_all(lines.as_bytes())?)
    }

    pub(crate) fn server_address(&self) -> Result<SocketAddr> {
        Ok(self.0.get_ref().peer_addr()?)
    }

    /// Reads the next reply or message.
    pub(crate) fn read(&mut self) -> Result<Value> {
        let mut line = Vec::new();
        self.0.read_until(b'\n', &mut line)?;
        let [marker, text @ .., b'\r', b'\n'] = &line[..] else {
            bail!("the server closed the connection");
        };
        let text = String::from_utf8_lossy(text).into_owned();
        Ok(match (*marker, text.parse::<usize>()) {
            (b'$' | b'=', Ok(len)) => {
                let mut bytes = vec![0; len + 2];
                self.0.read_exact(&mut bytes)?;
                bytes.truncate(len);
                Value::Bulk(bytes)
            }
            (b'*' | b'~' | b'%' | b'>', Ok(len)) => {
                let len = if *marker == b'%' { 2 * len } else { len };
                Value::List(
                    *marker,
                    (0..len).map(|_| self.read()).collect::<Result<_>>()?,
                )
            }
            _ => Value::Line(*marker, text),
        })
    }
}
