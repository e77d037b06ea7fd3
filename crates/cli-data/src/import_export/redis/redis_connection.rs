//! A blocking connection to a Redis server or to a Redis listener of Ringwood.
//!
//! A client library would hide the socket, which a replica needs for the stream that follows `PSYNC`.

use std::io::{self, BufReader, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use percent_encoding::percent_decode_str;
use ringwood_api::json::TermId;
use ringwood_cli_core::client::Client;
use ringwood_cli_core::outcome::UsageError;
use ringwood_client::blocking::Wait;
use ringwood_redis::migration::{self, Reader, Response};
use ringwood_redis::resp::Reply;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use url::Url;

use crate::import_export::remote::{Broken, TlsFiles, describe};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest silence of a server. It equals the default `repl-timeout` of Redis.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(60);

/// The starts of the errors that go away by themselves.
const TEMPORARY: [&str; 6] = [
    "BUSY ",
    "LOADING",
    "MASTERDOWN",
    "NOMASTERLINK",
    "TRYAGAIN",
    "UNCONFIRMED",
];

/// The refusal of a server that has reached its limit on memory or storage.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct OutOfMemory(String);

/// A server and the credentials for it.
#[derive(Clone)]
pub(super) struct Endpoint {
    host: String,
    port: u16,
    tls: Option<Arc<ClientConfig>>,
    user: Bytes,
    pub(super) password: Option<Bytes>,
}

pub(super) trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

pub(super) struct Connection {
    pub(super) reader: Reader<BufReader<Box<dyn Stream>>>,
    pub(super) socket: TcpStream,
    pub(super) address: String,
    /// The URL of the server, without credentials.
    pub(super) url: String,
}

impl Endpoint {
    /// Parses a `redis://` or `rediss://` URL.
    pub(super) fn parse(text: &str, files: &TlsFiles) -> Result<Self> {
        // The message must not repeat the URL, which may contain a password.
        let invalid =
            || UsageError::new("the URL must have the form redis[s]://[USER:PASSWORD@]HOST[:PORT]");
        let url = Url::parse(text).map_err(|_| invalid())?;
        let is_secure = match url.scheme() {
            "redis" | "valkey" => false,
            "rediss" | "valkeys" => true,
            _ => return Err(invalid().into()),
        };
        ensure!(
            matches!(url.path(), "" | "/") && url.query().is_none(),
            invalid().with_help("choose a database with --database")
        );
        let decode = |text| Bytes::from_iter(percent_decode_str(text));
        Ok(Self {
            host: url.host_str().ok_or_else(invalid)?.to_owned(),
            port: url.port().unwrap_or(6379),
            tls: is_secure.then(|| files.config(&[])).transpose()?,
            user: decode(
                Some(url.username())
                    .filter(|name| !name.is_empty())
                    .unwrap_or("default"),
            ),
            password: url.password().map(decode),
        })
    }

    /// Returns the Redis listener at `address`, or else that of the node to which `client` sends requests.
    pub(super) fn of_ringwood(client: &Client, address: Option<&str>) -> Result<Self> {
        let address = match address {
            Some(address) => address.to_owned(),
            None => {
                let port = client.admin().node().wait()?.resp_port;
                let port = port
                    .context("the node reports no Redis listener; start it with --resp-listen")?;
                format!(
                    "{}:{port}",
                    Url::parse(client.base())?.host_str().unwrap_or_default()
                )
            }
        };
        let (scheme, options) = (
            if client.base().starts_with("https:") {
                "rediss"
            } else {
                "redis"
            },
            client.options(),
        );
        let files = TlsFiles {
            ca: options.ca_cert.clone(),
            identity: options.client_cert.clone(),
            is_insecure: false,
        };
        Ok(Self {
            password: options.token.clone().map(Bytes::from),
            ..Self::parse(&format!("{scheme}://{address}"), &files)?
        })
    }

    pub(super) const fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Returns the URL without credentials.
    pub(super) fn url(&self) -> String {
        let scheme = if self.has_tls() { "rediss" } else { "redis" };
        format!("{scheme}://{}", self.address())
    }

    pub(super) fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    /// Connects and authenticates.
    pub(super) fn connect(&self) -> Result<Connection> {
        let address = self.address();
        let socket = open_socket(&address)
            .map_err(|error| Broken(format!("cannot connect to {address}: {error}")))?;
        let stream: Box<dyn Stream> = match &self.tls {
            None => Box::new(socket.try_clone()?),
            Some(config) => {
                let name = self.host.replace(['[', ']'], "").try_into()?;
                Box::new(StreamOwned::new(
                    ClientConnection::new(Arc::clone(config), name)?,
                    socket.try_clone()?,
                ))
            }
        };
        let reader = Reader {
            input: BufReader::with_capacity(64 << 10, stream),
            offset: 0,
        };
        let mut connection = Connection {
            url: self.url(),
            reader,
            socket,
            address,
        };
        if let Some(password) = &self.password {
            if !self.has_tls() {
                connection.check_plain_text()?;
            }
            connection.call(&[&b"auth"[..], &self.user, password])?;
        }
        Ok(connection)
    }
}

impl Connection {
    /// Checks, before a password is sent, that the port serves plain text. Any two replies show that,
    /// even errors. A port that needs TLS sends at most one, and closes the connection.
    fn check_plain_text(&mut self) -> Result<()> {
        self.send(&[words(&["ping"]), words(&["ping"])])?;
        match (self.receive()?, self.receive()) {
            (Response::Error(text), Err(_)) => {
                Err(anyhow!("{} refused the connection: {text}", self.address))
            }
            (_, second) => second.map(drop),
        }
    }

    /// Runs one command that must succeed.
    pub(super) fn call(&mut self, args: &[impl AsRef<[u8]>]) -> Result<Response> {
        match self.pipeline(&[words(args)])?.remove(0) {
            Response::Error(text) => Err(anyhow!(
                "{} refused {}: {text}",
                self.address,
                args[0].as_ref().to_ascii_uppercase().escape_ascii()
            )),
            response => Ok(response),
        }
    }

    /// Selects a database of Ringwood, and names its `term` in all further commands.
    pub(super) fn select(&mut self, database: &str, term: &TermId) -> Result<()> {
        self.call(&["select", database])?;
        self.call(&["ringwood.term", &term.to_string()]).map(drop)
    }

    /// Runs one command that the server may lack or forbid, in which case it returns `None`.
    pub(super) fn optional(&mut self, args: &[&str]) -> Result<Option<Response>> {
        self.send(&[words(args)])?;
        Ok(Some(self.receive()?).filter(|reply| !matches!(reply, Response::Error(_))))
    }

    /// Returns the value of a setting, if the server has it and allows `CONFIG GET`.
    pub(super) fn setting(&mut self, name: &str) -> Result<Option<String>> {
        let reply = self.optional(&["config", "get", name])?;
        let value = reply.and_then(|reply| reply.strings().into_iter().nth(1));
        Ok(value.map(|value| String::from_utf8_lossy(&value).into_owned()))
    }

    /// Returns the reply to each of `commands`. A temporary error, a missing right or a lack of memory
    /// fails them all, and leaves the connection unusable.
    pub(super) fn pipeline(&mut self, commands: &[Vec<Bytes>]) -> Result<Vec<Response>> {
        self.send(commands)?;
        let receive = |_| match self.receive()? {
            Response::Error(text) if TEMPORARY.iter().any(|start| text.starts_with(start)) => {
                Err(Broken(format!("{}: {text}", self.address)).into())
            }
            Response::Error(text) if text.starts_with("NOAUTH") => Err(anyhow!(
                "{} needs a password; set REDISCLI_AUTH for the source, or --token-file for Ringwood",
                self.address
            )),
            Response::Error(text)
                if text.starts_with("OOM") || text.contains("because of: OOM") =>
            {
                Err(OutOfMemory(format!("{}: {text}", self.address)).into())
            }
            Response::Error(text) if text.starts_with("NOPERM") => {
                Err(anyhow!("{}: {text}", self.address))
            }
            response => Ok(response),
        };
        commands.iter().map(receive).collect()
    }

    /// Runs `commands` as a transaction, and returns the reply to `EXEC`.
    pub(super) fn transaction(
        &mut self,
        commands: impl IntoIterator<Item = Vec<Bytes>>,
    ) -> Result<Response> {
        let all = Vec::from_iter(
            [words(&["multi"])]
                .into_iter()
                .chain(commands)
                .chain([words(&["exec"])]),
        );
        Ok(self.pipeline(&all)?.swap_remove(all.len() - 1))
    }

    /// Sends `commands` without reading a reply.
    pub(super) fn send(&mut self, commands: &[Vec<Bytes>]) -> Result<()> {
        let (mut request, stream) = (Vec::new(), self.reader.input.get_mut());
        for args in commands {
            Reply::encode_array_header(args.len(), &mut request);
            args.iter()
                .for_each(|arg| Reply::encode_bulk(arg, &mut request));
        }
        let sent = stream.write_all(&request).and_then(|()| stream.flush());
        sent.map_err(|error| explain(&self.address, error.into()))
    }

    fn receive(&mut self) -> Result<Response> {
        let response = self.reader.response();
        response.map_err(|error| explain(&self.address, error))
    }
}

/// Returns a command with the arguments `args`.
pub(super) fn words(args: &[impl AsRef<[u8]>]) -> Vec<Bytes> {
    args.iter()
        .map(|arg| Bytes::copy_from_slice(arg.as_ref()))
        .collect()
}

/// Converts an error in the data from the server at `address`. Only damage is permanent.
pub(super) fn explain(address: &str, error: migration::Error) -> anyhow::Error {
    match error {
        migration::Error::Io(error) => {
            let remedy = "; for the source, see --source-ca-cert and --source-insecure";
            let error = describe(&error, remedy);
            Broken(format!("the transfer with {address} failed: {error}")).into()
        }
        migration::Error::Truncated(_) => Broken(format!("{address} closed the connection")).into(),
        error => anyhow!(error).context(format!("cannot read the stream from {address}")),
    }
}

fn open_socket(address: &str) -> io::Result<TcpStream> {
    let mut opened = Err(io::ErrorKind::NotFound.into());
    for one in address.to_socket_addrs()? {
        opened = opened.or_else(|_| TcpStream::connect_timeout(&one, CONNECT_TIMEOUT));
    }
    let socket = opened?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(SILENCE_MAX))?;
    socket.set_write_timeout(Some(SILENCE_MAX))?;
    Ok(socket)
}
