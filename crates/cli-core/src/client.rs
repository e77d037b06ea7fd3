//! Connects the commands to the SDK, `ringwood-client`, which sends all their requests.
//!
//! Most commands send a few requests and exit, so the SDK runs without discovery and without
//! retries. It uses the servers of `--url` in order, and fails over where that is safe. A command
//! that waits for a server does so through its own `--give-up-after`.
//!
//! JSON output repeats the server's response, so the commands use the types of `ringwood_api`:
//! through [`Admin`] for administration, and through [`Data`] for data. `reply` prepares entries
//! for output, and `error` gives each error its exit code and help text.

mod batch;
mod error;
mod region;
mod reply;
pub mod scan;
mod selection;

use std::sync::mpsc::{self, Receiver};
use std::time::Duration;
use std::{fmt, thread};

use clap::ValueEnum;
use ringwood_api::well_known::DEFAULT_NAMESPACE;
use ringwood_client::admin::{Limits, NamespaceSize};
use ringwood_client::blocking::Wait;
use ringwood_client::unstable_admin::json::TermId;
use ringwood_client::unstable_admin::{Admin, Data};
use ringwood_client::{Consistency, Method, Namespace, Routing};
use serde::de::DeserializeOwned;

pub use batch::{PutReport, batch_capacity, len_in_batch};
pub use error::{ErrorExt, missing_key};
pub use reply::{keep_stored_fields, split_siblings};
pub use ringwood_client::unstable_admin::{Call, ItemResult, Probe, Range, Reply};
pub use ringwood_client::{Error as ClientError, Result};
pub use selection::NodeSelection;

/// Generous for loopback and local networks.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Request timeout when there is another server to fail over to. It exceeds the server's default
/// request timeout.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(15);

/// The number of replicas that must take part in a read or a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[allow(missing_docs, reason = "a doc comment would change `--help`")]
pub enum Level {
    #[value(alias = "eventual")]
    One,
    #[value(alias = "strong")]
    Quorum,
    EachQuorum,
    All,
}

impl Level {
    /// Returns the name that the option and the server accept.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::One => "one",
            Self::Quorum => "quorum",
            Self::EachQuorum => "each-quorum",
            Self::All => "all",
        }
    }
}

impl From<Level> for Consistency {
    fn from(level: Level) -> Self {
        match level {
            Level::One => Self::One,
            Level::Quorum => Self::Quorum,
            Level::EachQuorum => Self::EachQuorum,
            Level::All => Self::All,
        }
    }
}

/// The values of the global options. `None` leaves the choice to the server.
#[derive(Clone, Default)]
pub struct Options {
    /// The servers, each as `http://host:port` or `https://host:port`.
    pub servers: Vec<String>,
    /// The trusted CAs in PEM format, instead of the system's.
    pub ca_cert: Option<String>,
    /// The client's certificate and its private key, in PEM format.
    pub client_cert: Option<(String, String)>,
    /// The secret of the token that authenticates each request.
    pub token: Option<String>,
    /// The namespace of data requests.
    pub namespace: String,
    /// The consistency level of reads and writes.
    pub level: Option<Level>,
    /// Whether writes use a sloppy quorum.
    pub sloppy: Option<bool>,
    /// Whether writes are synced even in a namespace with buffered durability.
    pub is_synced: bool,
    /// Replaces the default wait for a response, and caps the waits that commands choose.
    pub timeout: Option<Duration>,
    /// Prints the timing of each data request.
    pub on_trace: Option<fn(&str)>,
    /// The term that a feeder names in each request.
    pub term: Option<TermId>,
}

/// The SDK's client and the selected namespace. Clones share connections and the current server.
#[derive(Clone)]
pub struct Client {
    sdk: ringwood_client::Client,
    data: Namespace,
    options: Options,
    batch_advice: batch::Advice,
}

impl Client {
    /// Creates a client. It connects on first use.
    ///
    /// # Errors
    /// If the SDK rejects an option, such as a URL or the CA certificate.
    pub fn new(options: Options) -> Result<Self> {
        let timeout = options.timeout.unwrap_or(match options.servers.len() {
            1 => REQUEST_TIMEOUT,
            _ => FAILOVER_TIMEOUT,
        });
        Self::build(options, timeout)
    }

    /// Creates a client for the default namespace of one server, without a token.
    ///
    /// # Errors
    /// If `url` is invalid.
    pub fn for_server(url: String, timeout: Duration) -> Result<Self> {
        let options = Options {
            servers: vec![url],
            namespace: DEFAULT_NAMESPACE.to_owned(),
            ..Options::default()
        };
        Self::build(options, timeout)
    }

    fn build(options: Options, attempt_timeout: Duration) -> Result<Self> {
        let mut builder = ringwood_client::Client::builder(&options.servers)
            .routing(Routing::Failover)
            .retry(false)
            .idempotency_keys(false)
            .connect_timeout(CONNECT_TIMEOUT)
            .attempt_timeout(attempt_timeout.min(options.timeout.unwrap_or(Duration::MAX)))
            .timeout(Duration::MAX);
        if let Some(token) = &options.token {
            builder = builder.token(token);
        }
        if let Some(pem) = &options.ca_cert {
            builder = builder.ca_cert(pem);
        }
        if let Some((cert, key)) = &options.client_cert {
            builder = builder.client_cert(cert, key);
        }
        if let Some(print) = options.on_trace {
            builder = builder.on_trace(print);
        }
        if let Some(term) = &options.term {
            builder = builder.term(term);
        }
        let sdk = builder.build()?;
        let mut data = sdk.namespace(&options.namespace);
        if let Some(level) = options.level {
            data = data.with_consistency(level.into());
        }
        if let Some(sloppy) = options.sloppy {
            data = data.with_sloppy(sloppy);
        }
        if options.is_synced {
            data = data.with_synced_writes();
        }
        Ok(Self {
            sdk,
            data,
            options,
            batch_advice: batch::Advice::default(),
        })
    }

    /// Returns a client with its own connections that waits this long for each server.
    /// [`Duration::MAX`] means no limit.
    pub fn with_timeout(&self, time: Duration) -> Self {
        let current = self.bases().iter().position(|url| url == self.base());
        self.starting_at(current.unwrap_or(0), time)
    }

    /// Like [`Self::with_timeout`], but starts at the server with the index `first`, modulo their
    /// number.
    pub fn starting_at(&self, first: usize, timeout: Duration) -> Self {
        let mut options = self.options.clone();
        options.servers.rotate_left(first % self.bases().len());
        Self::build(options, timeout).expect("the options were accepted before")
    }

    /// Returns the user's limit on the wait for a response, or [`Duration::MAX`].
    pub fn timeout_max(&self) -> Duration {
        self.options.timeout.unwrap_or(Duration::MAX)
    }

    /// Returns one client for each server.
    pub fn each(&self) -> impl Iterator<Item = Self> {
        self.bases().iter().map(|url| {
            let options = Options {
                servers: vec![url.clone()],
                ..self.options.clone()
            };
            Self::new(options).expect("the options were accepted before")
        })
    }

    /// Sends a request to all servers at once, so that a frozen one delays no other. The
    /// responses arrive with the client of their server.
    pub fn get_from_each<T: DeserializeOwned + Send + 'static>(
        &self,
        call: fn(Admin<'_>) -> Call<T>,
    ) -> Receiver<(Self, Result<T>)> {
        let (sender, responses) = mpsc::channel();
        for server in self.each() {
            let sender = sender.clone();
            thread::spawn(move || {
                let response = call(server.admin()).wait();
                // The caller may not need further responses.
                let _ = sender.send((server, response));
            });
        }
        responses
    }

    /// Returns a client for the server at `address`, a `host:port`, with the current server's scheme.
    ///
    /// # Errors
    /// If `address` is invalid.
    pub fn at(&self, address: &str) -> Result<Self> {
        let (scheme, _) = self.base().split_once("://").unwrap_or(("http", ""));
        Self::new(Options {
            servers: vec![format!("{scheme}://{address}")],
            ..self.options.clone()
        })
    }

    /// Asks the server for its `CLUSTER/NODE` ids, without sending the token. A standalone node has none.
    ///
    /// # Errors
    /// If the request fails.
    pub fn identity(&self, timeout: Duration) -> Result<Option<String>> {
        let options = Options {
            token: None,
            ..self.options.clone()
        };
        let probe = Self::build(options, timeout)?
            .sdk
            .request(Method::Get, "/livez");
        Ok(probe
            .text()
            .wait()?
            .header("ringwood-node")
            .map(str::to_owned))
    }

    /// Returns the SDK's handle of the selected namespace, with the consistency options.
    pub const fn data(&self) -> &Namespace {
        &self.data
    }

    /// Like [`Self::data`], without the consistency options, for requests that do not take them.
    pub fn data_without_options(&self) -> Namespace {
        self.sdk.namespace(self.namespace())
    }

    /// Returns the name of the selected namespace.
    pub fn namespace(&self) -> &str {
        &self.options.namespace
    }

    /// Returns the name of the selected namespace, unless it is the default one.
    pub fn chosen_namespace(&self) -> Option<&str> {
        Some(self.namespace()).filter(|&name| name != DEFAULT_NAMESPACE)
    }

    /// Returns a client for the namespace `name`.
    ///
    /// # Errors
    /// Those of [`Self::new`].
    pub fn in_namespace(&self, name: &str) -> Result<Self> {
        Self::new(Options {
            namespace: name.to_owned(),
            ..self.options.clone()
        })
    }

    /// Returns a client for the feeder that holds `term`. Its requests for data fail with `TERM_ENDED` once
    /// that term has ended. Clients that are derived from it name the term too.
    ///
    /// # Errors
    /// Those of [`Self::new`].
    pub fn with_term(&self, term: &TermId) -> Result<Self> {
        Self::new(Options {
            term: Some(term.clone()),
            ..self.options.clone()
        })
    }

    /// Returns the URL of the current server.
    pub fn base(&self) -> &str {
        self.sdk.current_address()
    }

    /// Returns the global options, for a connection that does not go through the SDK.
    pub const fn options(&self) -> &Options {
        &self.options
    }

    /// Returns the URLs of all servers.
    pub fn bases(&self) -> &[String] {
        &self.options.servers
    }

    /// Returns the server's request limits, fetching them on the first call.
    ///
    /// # Errors
    /// If the request fails.
    pub fn limits(&self) -> Result<Limits> {
        self.sdk.limits().wait()
    }

    /// Returns the estimated sizes of the namespaces, sorted by name.
    ///
    /// # Errors
    /// If the request fails.
    pub fn sizes(&self) -> Result<Vec<NamespaceSize>> {
        self.sdk.namespace_sizes().wait()
    }

    /// Returns whether writes ask for a sloppy quorum.
    pub fn is_sloppy(&self) -> bool {
        self.options.sloppy == Some(true)
    }

    /// Returns a client whose reads see every acknowledged write, unless the user has chosen a level.
    ///
    /// # Errors
    /// If the policy of the namespace cannot be fetched.
    pub fn reading_quorums(&self) -> Result<Self> {
        let namespace = self.admin().namespace(self.namespace()).wait()?;
        let reads_one = namespace.policy.read_consistency.as_deref() == Some(Level::One.as_str());
        let mut client = self.clone();
        if reads_one && self.options.level.is_none() {
            client.options.level = Some(Level::Quorum);
            client.data = client.data.with_consistency(Level::Quorum.into());
        }
        Ok(client)
    }

    /// Returns whether the selected namespace is strong.
    ///
    /// # Errors
    /// If the policy of the namespace cannot be fetched.
    pub fn is_strong(&self) -> Result<bool> {
        let namespace = self.admin().namespace(self.namespace()).wait()?;
        Ok(namespace.policy.mode == "strong")
    }

    /// Returns the SDK's administrative calls.
    pub const fn admin(&self) -> Admin<'_> {
        Admin(&self.sdk)
    }

    /// Returns the undecoded response of a route, for the debug bundle.
    ///
    /// # Errors
    /// If the request fails.
    pub async fn get_text(&self, path: &str) -> Result<String> {
        let response = match path {
            "/metrics" => return self.admin().probe(Probe::Metrics).await,
            _ => self.sdk.request(Method::Get, path).await?,
        };
        Ok(String::from_utf8_lossy(response.body()).into_owned())
    }

    /// Returns the SDK's data calls that keep the server's response bodies.
    pub const fn calls(&self) -> Data<'_> {
        Data(&self.data)
    }
}

/// Returns the `--url` for the node at `address`, given the URL of another node. It keeps TLS.
pub fn url_like(other: &str, address: &str) -> String {
    match other.starts_with("https://") {
        true => format!("https://{address}"),
        false => address.to_owned(),
    }
}

// The options contain the token.
impl fmt::Debug for Client {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.sdk.fmt(out)
    }
}
