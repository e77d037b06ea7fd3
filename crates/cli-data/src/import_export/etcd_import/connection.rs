//! [`Connection`]: a blocking client for the unary gRPC methods of an etcd.

use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{fmt, thread};

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use clap::Args;
use clap::builder::BoolishValueParser;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use percent_encoding::percent_decode;
use prost::Message;
use ringwood_cli_core::outcome::UsageError;
use ringwood_cli_core::retry::Retry;
use ringwood_proto::etcd::{AuthenticateRequest, AuthenticateResponse, path};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::runtime::{self, Runtime};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use url::Url;

use crate::import_export::remote::{Broken, TlsFiles, describe};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(200);
/// A gRPC message starts with a flag for compression and its length.
const PREFIX_LEN: usize = 5;
const TLS_REMEDY: &str = " (--insecure-skip-tls-verify accepts it)";

/// The source, with the flags and variables of etcdctl.
#[derive(Args)]
pub(super) struct SourceArgs {
    /// The client URL of etcd, such as `https://HOST:2379`. Separate several members by commas.
    #[arg(value_name = "SOURCE_URL")]
    source: String,
    /// File with the CAs that verify the source, instead of the system's, or with the source's own
    /// certificate.
    #[arg(long, value_name = "FILE", env = "ETCDCTL_CACERT")]
    cacert: Option<PathBuf>,
    /// Accept any certificate of the source. Prefer --cacert, which also takes that of --auto-tls.
    #[arg(long, env = "ETCDCTL_INSECURE_SKIP_TLS_VERIFY", value_parser = BoolishValueParser::new())]
    pub(super) insecure_skip_tls_verify: bool,
    /// File with a client certificate for the source.
    #[arg(long, value_name = "FILE", env = "ETCDCTL_CERT", requires = "key")]
    cert: Option<PathBuf>,
    /// File with the key of --cert.
    #[arg(long, value_name = "FILE", env = "ETCDCTL_KEY", requires = "cert")]
    key: Option<PathBuf>,
    /// A user of the source who may read all keys.
    #[arg(
        long,
        value_name = "NAME[:PASSWORD]",
        env = "ETCDCTL_USER",
        hide_env_values = true
    )]
    user: Option<String>,
    /// The password of --user.
    #[arg(
        long,
        env = "ETCDCTL_PASSWORD",
        hide_env_values = true,
        requires = "user"
    )]
    password: Option<String>,
}

pub(super) struct Connection<'a> {
    /// The first member is the one in use.
    members: Vec<Member>,
    login: Option<AuthenticateRequest>,
    token: Option<String>,
    sender: Option<Sender>,
    runtime: Runtime,
    patience: &'a Retry,
    has_succeeded: bool,
    pub(super) retries: u64,
}

struct Member {
    host: String,
    port: u16,
    tls: Option<TlsConnector>,
}

type Sender = SendRequest<Full<Bytes>>;

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

// The arguments may contain a password.
impl fmt::Debug for SourceArgs {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("SourceArgs").finish_non_exhaustive()
    }
}

impl SourceArgs {
    pub(super) const fn has_credentials(&self) -> bool {
        self.user.is_some() || self.cert.is_some()
    }

    fn login(&self) -> Result<Option<AuthenticateRequest>> {
        let Some(user) = self.user.as_deref() else {
            return Ok(None);
        };
        let (name, password) = (self.password.as_deref().map(|password| (user, password)))
            .or_else(|| user.split_once(':'))
            .ok_or_else(|| UsageError::new("--user needs a password; set ETCDCTL_PASSWORD"))?;
        Ok(Some(AuthenticateRequest {
            name: name.to_owned(),
            password: password.to_owned(),
        }))
    }
}

impl<'a> Connection<'a> {
    /// Checks the arguments. The first call connects.
    pub(super) fn new(args: &SourceArgs, patience: &'a Retry) -> Result<Self> {
        let files = TlsFiles::read(
            [&args.cacert, &args.cert, &args.key],
            args.insecure_skip_tls_verify,
        )?;
        let urls = || args.source.split(',');
        let uses_tls = !files.is_empty() || urls().any(|url| url.starts_with("https://"));
        let members = urls().map(|url| Member::parse(url, &files, uses_tls));
        Ok(Self {
            members: members.collect::<Result<_>>()?,
            login: args.login()?,
            token: None,
            sender: None,
            runtime: runtime::Builder::new_current_thread()
                .enable_all()
                .build()?,
            patience,
            has_succeeded: false,
            retries: 0,
        })
    }

    /// Returns the URLs of the members, which have no credentials.
    pub(super) fn urls(&self) -> Vec<String> {
        self.members.iter().map(Member::to_string).collect()
    }

    /// Returns whether the connection to any member uses TLS.
    pub(super) fn has_tls(&self) -> bool {
        self.members.iter().any(|member| member.tls.is_some())
    }

    /// Calls a method that only reads. Until one call has succeeded, each member gets one attempt.
    pub(super) fn call<R: Message + Default>(
        &mut self,
        path: &str,
        request: &impl Message,
    ) -> Result<R> {
        let response = self.retrying(path, &request.encode_to_vec())?;
        R::decode(response).context("the response of the source is invalid")
    }

    fn retrying(&mut self, path: &str, request: &[u8]) -> Result<Bytes> {
        let began = Instant::now();
        loop {
            let error = match self
                .authenticate()
                .and_then(|()| self.attempt(path, request))
            {
                Ok(response) => {
                    self.has_succeeded = true;
                    return Ok(response);
                }
                Err(error) => error,
            };
            self.retries += 1;
            let may_retry = self.has_succeeded || self.retries < self.members.len() as u64;
            if !error.is::<Broken>() || !may_retry || self.patience.is_over(began) {
                return Err(error.context(format!("cannot read from {}", self.members[0])));
            }
            self.sender = None;
            self.token = None;
            self.members.rotate_left(1);
            thread::sleep(PAUSE);
        }
    }

    fn authenticate(&mut self) -> Result<()> {
        let Some(login) = self.login.as_ref().filter(|_| self.token.is_none()) else {
            return Ok(());
        };
        let request = login.encode_to_vec();
        if self.members[0].tls.is_none() {
            self.check_plain_text()?;
        }
        match self.attempt(path::AUTHENTICATE, &request) {
            Err(error) if error.to_string().contains("authentication is not enabled") => {
                self.login = None
            }
            response => self.token = Some(AuthenticateResponse::decode(response?)?.token),
        }
        Ok(())
    }

    /// Checks, before the password is sent, that the port serves plain text. An etcd that needs TLS
    /// sends no response, and Ringwood sends a refusal.
    fn check_plain_text(&mut self) -> Result<()> {
        let (status, _) = self.exchange(path::STATUS, &[])?;
        match check_status(&status) {
            Err(error) if error.to_string().contains("TLS") => Err(error),
            _ => Ok(()),
        }
    }

    fn attempt(&mut self, path: &str, message: &[u8]) -> Result<Bytes> {
        let (status, body) = self.exchange(path, message)?;
        check_status(&status)?;
        ensure!(
            body.len() >= PREFIX_LEN && body[0] == 0,
            "the response has no readable message"
        );
        Ok(body.slice(PREFIX_LEN..))
    }

    /// Sends one request. Returns the fields with the gRPC status, and the body.
    fn exchange(&mut self, path: &str, message: &[u8]) -> Result<(hyper::HeaderMap, Bytes)> {
        let member = &self.members[0];
        let mut request = hyper::Request::post(format!("{member}{path}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            // A member without a leader then fails at once.
            .header("hasleader", "true");
        if let Some(token) = &self.token {
            request = request.header("token", token);
        }
        let len = u32::try_from(message.len())?.to_be_bytes();
        let request = request.body(Full::<Bytes>::from([&[0][..], &len, message].concat()))?;
        let slot = &mut self.sender;
        let exchange = async {
            let sender = match slot.take() {
                Some(sender) => sender,
                None => timeout(CONNECT_TIMEOUT, member.connect()).await??,
            };
            let (head, body) = slot
                .insert(sender)
                .send_request(request)
                .await?
                .into_parts();
            anyhow::Ok((head.headers, body.collect().await?))
        };
        let exchanged = (self.runtime).block_on(async { timeout(CALL_TIMEOUT, exchange).await? });
        let (headers, body) = exchanged.map_err(|error| {
            let hint = "; check the URL, its scheme, and --cacert, --cert and --key";
            Broken(format!(
                "{error:#}{}",
                if self.has_succeeded { "" } else { hint }
            ))
        })?;
        let status = body.trailers().cloned().unwrap_or(headers);
        Ok((status, body.to_bytes()))
    }
}

impl Member {
    /// Parses a URL. One without a scheme gets TLS if the command `uses_tls`.
    fn parse(text: &str, files: &TlsFiles, uses_tls: bool) -> Result<Self> {
        // The message must not repeat the URL, which may contain a password.
        let invalid = || UsageError::new("the source must have the form http[s]://HOST[:PORT]");
        let has_certificates = files.ca.is_some() || files.identity.is_some();
        let (is_secure, rest) = match text.split_once("://") {
            None => (uses_tls, text),
            Some(("https", rest)) => (true, rest),
            Some(("http", rest)) if !has_certificates => (false, rest),
            Some(("http", _)) => bail!(UsageError::new(
                "a certificate needs a URL that starts with https://"
            )),
            Some(_) => bail!(invalid()),
        };
        // With its own scheme, the parser would drop the ports 80 and 443.
        let url = Url::parse(&format!("etcd://{rest}")).map_err(|_| invalid())?;
        ensure!(
            matches!(url.path(), "" | "/") && !rest.contains(['@', '?']),
            invalid()
        );
        let tls = is_secure.then(|| files.config(&[b"h2"])).transpose()?;
        Ok(Self {
            host: url.host_str().ok_or_else(invalid)?.to_owned(),
            port: url.port().unwrap_or(2379),
            tls: tls.map(TlsConnector::from),
        })
    }

    async fn connect(&self) -> Result<Sender> {
        let host = self.host.replace(['[', ']'], "");
        let socket = TcpStream::connect((host.as_str(), self.port)).await?;
        socket.set_nodelay(true)?;
        let stream: Box<dyn Stream> = match &self.tls {
            None => Box::new(socket),
            Some(tls) => {
                let stream = tls.connect(host.try_into()?, socket).await;
                Box::new(stream.map_err(|error| anyhow!(describe(&error, TLS_REMEDY)))?)
            }
        };
        let (sender, driver) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        tokio::spawn(driver);
        Ok(sender)
    }
}

impl fmt::Display for Member {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        write!(out, "{scheme}://{}:{}", self.host, self.port)
    }
}

/// Converts the gRPC status in `fields`.
fn check_status(fields: &hyper::HeaderMap) -> Result<()> {
    let field = |name: &str| fields.get(name).map_or(&[][..], |value| value.as_bytes());
    let text = percent_decode(field("grpc-message")).decode_utf8_lossy();
    Err(match field("grpc-status") {
        b"0" => return Ok(()),
        b"" | b"12" => anyhow!("this is not the client port of etcd 3.3 or later"),
        // Cancelled, timed out, unavailable, or an expired token.
        b"1" | b"4" | b"14" | b"16" => Broken(text.into_owned()).into(),
        _ if text.contains("user name is empty") || text.contains("permission denied") => {
            anyhow!("{text}; pass --user with a user who may read all keys")
        }
        _ if text.contains("compacted") => {
            anyhow!("{text}; stop the programs that write to the source or compact it")
        }
        _ => anyhow!("{text}"),
    })
}
