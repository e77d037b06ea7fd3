//! HTTP/1.1, as little of it as a client needs.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

pub(crate) struct Http(BufReader<TcpStream>, String);

impl Http {
    pub(crate) fn connect(node: SocketAddr, patience: Duration) -> Result<Self> {
        Ok(Self(
            BufReader::new(connect(node, patience)?),
            String::new(),
        ))
    }

    /// Adds a header to every request.
    pub(crate) fn with_header(mut self, name: &str, value: &str) -> Self {
        self.1 += &format!("{name}: {value}\r\n");
        self
    }

    pub(crate) fn ask(&mut self, method: &str, target: &str, body: &[u8]) -> Result<Vec<u8>> {
        let head = format!(
            "{method} {target} HTTP/1.1\r\nHost: localhost\r\n{}Content-Length: {}\r\n\r\n",
            self.1,
            body.len()
        );
        let request = [head.as_bytes(), body].concat();
        self.0.get_mut().write_all(&request)?;
        let status = self.line()?;
        let mut len = 0;
        loop {
            let line = self.line()?;
            if line == "\r\n" {
                break;
            }
            let (name, value) = line.split_once(':').context("a header has a value")?;
            if name.eq_ignore_ascii_case("content-length") {
                len = value.trim().parse()?;
            }
        }
        let mut body = vec![0; len];
        self.0.read_exact(&mut body)?;
        ensure!(
            status.starts_with("HTTP/1.1 2"),
            "{status}{}",
            String::from_utf8_lossy(&body)
        );
        Ok(body)
    }

    fn line(&mut self) -> Result<String> {
        let mut line = String::new();
        ensure!(self.0.read_line(&mut line)? > 0, "the answer breaks off");
        Ok(line)
    }
}

/// A connection that fails when nothing comes, or goes, for so long.
pub(crate) fn connect(node: SocketAddr, patience: Duration) -> Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&node, patience)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(patience))?;
    stream.set_write_timeout(Some(patience))?;
    Ok(stream)
}
