//! The global options that select the servers, namespace, token and consistency for client
//! commands.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::builder::NonEmptyStringValueParser;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args};
use ringwood_cli_core::client::{Client, Level, Options};
use ringwood_cli_core::outcome::UsageError;
use ringwood_cli_core::ui::output::Format;
use ringwood_cli_core::units::Span;
use ringwood_service::tls::CertificateInfo;

use crate::config::{pem_file, token_file};

/// The default port of the HTTP API.
const PORT: u16 = 7400;
/// The variable that sets the default of `--url`.
const URL: &str = "RINGWOOD_URL";
/// The variable that sets the default of `--namespace`.
const NAMESPACE: &str = "RINGWOOD_NAMESPACE";
/// The variable that names a client's token file. Servers use `RINGWOOD_HTTP_TOKEN_FILE` instead.
pub(crate) const TOKEN_FILE: &str = "RINGWOOD_TOKEN_FILE";
/// The variable that sets the default of `--ca-cert`.
pub(crate) const CA_CERT: &str = "RINGWOOD_CA_CERT";
/// The variables that set the defaults of `--client-cert` and `--client-key`.
pub(crate) const CLIENT_CERT: &str = "RINGWOOD_CLIENT_CERT";
pub(crate) const CLIENT_KEY: &str = "RINGWOOD_CLIENT_KEY";
/// The variable that sets the default of `--sloppy`.
pub(crate) const SLOPPY: &str = "RINGWOOD_SLOPPY";
/// The variables that `lock` sets for its program.
pub(crate) const FENCING_TOKEN: &str = "RINGWOOD_FENCING_TOKEN";
pub(crate) const LEASE: &str = "RINGWOOD_LEASE";

/// The servers, namespace, credentials and consistency options of a client command.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = crate::help::GLOBAL)]
pub(crate) struct Target {
    /// Server address (host:port, with or without http:// or https://). For failover, give several,
    /// separated by commas or by repeating --url.
    #[arg(
        long,
        global = true,
        env = URL,
        value_delimiter = ',',
        default_value = "127.0.0.1:7400"
    )]
    pub(crate) url: Vec<String>,

    /// Try the addresses of --url that lead to this region first.
    #[arg(
        long,
        global = true,
        env = "RINGWOOD_PREFER_REGION",
        value_name = "REGION"
    )]
    pub(crate) prefer_region: Option<String>,

    /// Time to wait for each response of a server. The default is 60s, or 15s with several addresses.
    #[arg(long, global = true, env = "RINGWOOD_TIMEOUT", value_name = "TIME")]
    pub(crate) timeout: Option<Span>,

    /// Namespace to use.
    #[arg(
        short,
        long,
        global = true,
        env = NAMESPACE,
        default_value = "default",
        value_parser = NonEmptyStringValueParser::new()
    )]
    pub(crate) namespace: String,

    /// File with the bearer token. If it has several lines, the first is sent. [env:
    /// RINGWOOD_TOKEN_FILE]
    // Clap does not read the variable, because it would also apply to the server's `--token-file`.
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,

    /// Use TLS, and trust the CAs in this PEM file instead of the system's. [env: RINGWOOD_CA_CERT]
    // Clap does not read the variable, because unlike the flag it yields to an http:// address.
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) ca_cert: Option<PathBuf>,

    /// Use TLS, and present the certificate in this PEM file. The flag overrides RINGWOOD_TOKEN_FILE. [env:
    /// RINGWOOD_CLIENT_CERT]
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) client_cert: Option<PathBuf>,

    /// PEM file with the private key, unless it is in the file of --client-cert. [env:
    /// RINGWOOD_CLIENT_KEY]
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) client_key: Option<PathBuf>,

    /// Replicas that each read and write needs. The default is the namespace's level, or else a
    /// quorum. `eventual` is an alias of `one`, and `strong` of `quorum`. In a strong namespace, a
    /// read at `one` may be stale, and any other read is linearizable.
    #[arg(
        long,
        global = true,
        env = "RINGWOOD_CONSISTENCY",
        value_name = "LEVEL",
        value_enum,
        ignore_case = true
    )]
    pub(crate) consistency: Option<Level>,

    /// Count a hint for an unavailable replica towards a write. The namespace's policy is the
    /// default. [env: RINGWOOD_SLOPPY]
    // Clap does not read the variable, because it would also apply to `namespace set --sloppy`.
    #[arg(
        long,
        global = true,
        value_name = "true|false",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true"
    )]
    pub(crate) sloppy: Option<bool>,

    /// Print to stderr how the server spent the time of each data request.
    #[arg(long, global = true, env = "RINGWOOD_TRACE", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) trace: bool,

    /// The format of traces.
    #[arg(skip)]
    pub(crate) format: Format,

    /// The variable for the server or the namespace that is empty, with no option to override it.
    #[arg(skip)]
    empty_variable: Option<&'static str>,

    /// Whether the namespace was given on the command line.
    #[arg(skip)]
    is_namespace_typed: bool,

    /// Whether the variables for credentials and CAs belong to another cluster.
    #[arg(skip)]
    ignores_variables: bool,
}

/// The options that reach a second cluster. It never gets the credentials of the first one.
#[derive(Args, Debug)]
#[allow(
    clippy::struct_field_names,
    reason = "the names are those of the options"
)]
pub(crate) struct SecondCluster {
    /// Addresses of the destination's cluster, as for --url. The default is the source's cluster.
    #[arg(long, value_name = "URL", value_delimiter = ',')]
    to_url: Vec<String>,
    /// Like --token-file, for the destination.
    #[arg(long, value_name = "FILE")]
    to_token_file: Option<PathBuf>,
    /// Like --ca-cert, for --to-url.
    #[arg(long, value_name = "FILE", requires = "to_url")]
    to_ca_cert: Option<PathBuf>,
    /// Like --client-cert, for --to-url.
    #[arg(long, value_name = "FILE", requires = "to_url")]
    to_client_cert: Option<PathBuf>,
    /// Like --client-key, for --to-url.
    #[arg(long, value_name = "FILE", requires = "to_client_cert")]
    to_client_key: Option<PathBuf>,
}

impl SecondCluster {
    /// Creates a client of the second cluster, or else of `first`.
    pub(crate) fn client(self, first: &Target) -> anyhow::Result<Client> {
        let mut target = first.clone();
        if self.to_url.is_empty() {
            target.token_file = self.to_token_file.or(target.token_file);
            return target.client();
        }
        let certs = [self.to_ca_cert, self.to_client_cert, self.to_client_key];
        (target.other_cluster(self.to_url, self.to_token_file, certs))
            .context("cannot use the options of --to-url")
    }
}

/// The options of `namespace promote` that reach the source's cluster.
#[derive(Args, Clone, Debug)]
#[expect(
    clippy::struct_field_names,
    reason = "the names are those of the options"
)]
pub(crate) struct SourceCluster {
    /// Addresses of the source's cluster, as for --url. The default is those that the mirror has used.
    #[arg(long, value_name = "URL", value_delimiter = ',')]
    from_url: Vec<String>,
    /// Like --token-file, for the source. Needs --from-url if the source is in another cluster.
    #[arg(long, value_name = "FILE")]
    from_token_file: Option<PathBuf>,
    /// Like --ca-cert, for the source.
    #[arg(long, value_name = "FILE")]
    from_ca_cert: Option<PathBuf>,
    /// Like --client-cert, for the source.
    #[arg(long, value_name = "FILE")]
    from_client_cert: Option<PathBuf>,
    /// Like --client-key, for the source.
    #[arg(long, value_name = "FILE", requires = "from_client_cert")]
    from_client_key: Option<PathBuf>,
}

impl SourceCluster {
    /// Creates a client of the source, for which a standby has `recorded` these addresses. Any writer of the
    /// standby can change them, so a token goes only to an address that the user has given.
    pub(crate) fn client(self, standby: &Target, recorded: &[String]) -> anyhow::Result<Client> {
        let mut target = standby.clone();
        let own = standby.client()?;
        if self.from_url.is_empty() && recorded.iter().any(|url| own.bases().contains(url)) {
            target.token_file = self.from_token_file.or(target.token_file);
            return target.client();
        }
        if self.from_url.is_empty() && self.from_token_file.is_some() {
            let message = "--from-token-file needs --from-url; nothing was changed";
            let help = format!(
                "the standby names the addresses {recorded:?}, but any of its writers can change them"
            );
            return Err(UsageError::new(message).with_help(help).into());
        }
        let urls = match self.from_url.is_empty() {
            true => recorded.to_vec(),
            false => self.from_url,
        };
        let certs = [
            self.from_ca_cert,
            self.from_client_cert,
            self.from_client_key,
        ];
        (target.other_cluster(urls, self.from_token_file, certs))
            .context("cannot use the options for the source")
    }
}

impl Target {
    /// Creates a client of another cluster, with none of this target's credentials.
    fn other_cluster(
        mut self,
        urls: Vec<String>,
        token_file: Option<PathBuf>,
        [ca_cert, client_cert, client_key]: [Option<PathBuf>; 3],
    ) -> anyhow::Result<Client> {
        self.url = urls;
        self.token_file = token_file;
        self.ca_cert = ca_cert;
        self.client_cert = client_cert;
        self.client_key = client_key;
        self.prefer_region = None;
        self.ignores_variables = true;
        self.client()
    }

    /// Records where the server and the namespace come from. One that has its default only because
    /// its variable is empty is usually a mistake in a script, and could select the wrong data.
    pub(crate) fn note_sources(&mut self, matches: &ArgMatches) {
        self.is_namespace_typed =
            matches.value_source("namespace") == Some(ValueSource::CommandLine);
        let mut options = [("url", URL), ("namespace", NAMESPACE)].into_iter();
        let empty = options.find(|(option, variable)| {
            matches.value_source(option) == Some(ValueSource::DefaultValue)
                && std::env::var_os(variable).is_some_and(|value| value.is_empty())
        });
        self.empty_variable = empty.map(|(_, variable)| variable);
    }

    /// Returns the namespace if it was given on the command line, and not by a variable or by default.
    pub(crate) fn typed_namespace(&self) -> Option<&str> {
        self.is_namespace_typed.then_some(&self.namespace)
    }

    /// Creates a client. It connects on first use.
    pub(crate) fn client(&self) -> anyhow::Result<Client> {
        if let Some(variable) = self.empty_variable {
            let message =
                format!("{variable} is empty; set a value, or unset it to use the default");
            return Err(UsageError::new(message).into());
        }
        if self.timeout == Some(Span(0)) {
            return Err(
                UsageError::new("--timeout must be above zero, such as 500ms or 5s").into(),
            );
        }
        let ca_cert = self.ca_cert()?;
        let client_cert = self.client_cert()?;
        let options = Options {
            term: None,
            token: self.token()?,
            sloppy: self.sloppy()?,
            is_synced: false,
            servers: self
                .bases(ca_cert.is_some() || client_cert.is_some() || self.has_scheme("https"))?,
            ca_cert,
            client_cert,
            namespace: self.namespace.clone(),
            level: self.consistency,
            timeout: self.timeout.map(Span::into),
            on_trace: self
                .trace
                .then(|| ringwood_cli_core::ui::trace::printer(self.format)),
        };
        let client = Client::new(options)?;
        match &self.prefer_region {
            Some(region) => client.preferring(region),
            None => Ok(client),
        }
    }

    /// Returns the value of `--sloppy`, or else that of its variable.
    fn sloppy(&self) -> Result<Option<bool>, UsageError> {
        if self.sloppy.is_some() {
            return Ok(self.sloppy);
        }
        let text = std::env::var_os(SLOPPY).unwrap_or_default();
        match text.to_string_lossy().to_ascii_lowercase().as_str() {
            "" => Ok(None),
            "true" | "1" | "yes" | "on" => Ok(Some(true)),
            "false" | "0" | "no" | "off" => Ok(Some(false)),
            _ => Err(UsageError::new(format!(
                "{SLOPPY} is {text:?}, but must be true or false"
            ))),
        }
    }

    /// Returns the server URLs, normalized to `scheme://host:port`.
    fn bases(&self, uses_tls: bool) -> Result<Vec<String>, UsageError> {
        let base = |url: &String| {
            base_of(url, uses_tls).map_err(|why| {
                UsageError::new(format!(
                    "--url {:?} {why}; use an address such as localhost:7400 or \
                     https://db.example:7400",
                    without_user(url)
                ))
            })
        };
        self.url.iter().map(base).collect()
    }

    /// Returns whether any address starts with `scheme`.
    fn has_scheme(&self, scheme: &str) -> bool {
        let mut parts = self.url.iter().filter_map(|url| url.split_once("://"));
        parts.any(|(given, _)| given.trim().eq_ignore_ascii_case(scheme))
    }

    /// Reads the file of `--ca-cert`, or else that of its variable.
    fn ca_cert(&self) -> Result<Option<String>, UsageError> {
        let Some(file) = self.tls_file(self.ca_cert.as_deref(), CA_CERT) else {
            return Ok(None);
        };
        let unusable = |why| UsageError::new(format!("cannot use the CA certificate {why}"));
        let text = pem_file::read(&file).map_err(unusable)?;
        match CertificateInfo::of_pem(&text) {
            Ok(_) => Ok(Some(text)),
            Err(why) => Err(unusable(format!("{}: {why}", file.display()))),
        }
    }

    /// Reads the client's certificate and its key.
    fn client_cert(&self) -> Result<Option<(String, String)>, UsageError> {
        let key = self.tls_file(self.client_key.as_deref(), CLIENT_KEY);
        let Some(cert) = self.tls_file(self.client_cert.as_deref(), CLIENT_CERT) else {
            return key.map_or(Ok(None), |_| {
                Err(UsageError::new("--client-key needs --client-cert"))
            });
        };
        let unusable = |why| UsageError::new(format!("cannot use the client certificate {why}"));
        let cert = pem_file::read(&cert).map_err(unusable)?;
        let key = match key {
            Some(key) => pem_file::read(&key).map_err(unusable)?,
            None if cert.contains("PRIVATE KEY") => cert.clone(),
            None => return Err(UsageError::new("--client-cert needs --client-key")),
        };
        Ok(Some((cert, key)))
    }

    /// Returns the file of a flag, or else that of its variable. The variable yields to an http:// address.
    fn tls_file(&self, flag: Option<&Path>, variable: &str) -> Option<PathBuf> {
        let named = self
            .file_variable(variable)
            .filter(|_| !self.has_scheme("http"));
        flag.map(PathBuf::from).or(named.map(PathBuf::from))
    }

    fn file_variable(&self, variable: &str) -> Option<OsString> {
        std::env::var_os(variable).filter(|name| !name.is_empty() && !self.ignores_variables)
    }

    /// Reads the first token of the token file, if one is given.
    fn token(&self) -> Result<Option<String>, UsageError> {
        // The token of the environment would hide a certificate on the command line.
        let named = || {
            self.file_variable(TOKEN_FILE)
                .filter(|_| self.client_cert.is_none())
        };
        let file = self
            .token_file
            .clone()
            .or_else(|| named().map(PathBuf::from));
        let tokens = file.map(|file| token_file::read(&file)).transpose();
        let unusable = |why| UsageError::new(format!("cannot use the token file {why}"));
        Ok(tokens.map_err(unusable)?.map(|tokens| tokens.first()))
    }
}

/// Hides the user information of a URL, which may contain a password.
fn without_user(url: &str) -> String {
    let start = url.find("://").map_or(0, |at| at + 3);
    match url.rfind('@') {
        Some(at) if at >= start => format!("{}…{}", &url[..start], &url[at..]),
        _ => url.to_owned(),
    }
}

/// Normalizes an address to `scheme://host:port`, or explains why it is invalid. An address without
/// a scheme gets https if the command `uses_tls`.
fn base_of(url: &str, uses_tls: bool) -> Result<String, String> {
    let url = url.trim();
    let (scheme, rest) = match url.split_once("://") {
        Some((scheme, rest)) => (Some(scheme), rest),
        None => (None, url),
    };
    let prefix = scheme_of(scheme, uses_tls)?;
    let authority = rest.trim_end_matches('/');
    if authority.is_empty() {
        return Err("has no host".to_owned());
    }
    if authority.contains(['/', '?', '#']) {
        return Err("has a path, but only a host and port are allowed".to_owned());
    }
    if authority.contains('@') {
        return Err("has user information, which is not supported".to_owned());
    }
    // The colons of an IPv6 address are in brackets.
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !port.contains(']') => (host, Some(port)),
        _ => (authority, None),
    };
    if host.is_empty() {
        return Err("has no host".to_owned());
    }
    if !is_host(host) {
        return Err("has an invalid host".to_owned());
    }
    match (port, port.and_then(|port| port.parse::<u16>().ok())) {
        (Some(_), Some(1..)) => Ok(format!("{prefix}://{authority}")),
        (Some(port), _) => Err(format!(
            "has the port {port:?}, which is not between 1 and 65535"
        )),
        // With an explicit scheme, a missing port means 80 or 443, as in any URL.
        (None, _) if scheme.is_some() => Ok(format!("{prefix}://{authority}")),
        (None, _) => Ok(format!("{prefix}://{authority}:{PORT}")),
    }
}

/// Returns the scheme to use for an address with the `given` one.
fn scheme_of(given: Option<&str>, uses_tls: bool) -> Result<&'static str, String> {
    match (given.map(str::to_ascii_lowercase).as_deref(), uses_tls) {
        (Some("https"), _) | (None, true) => Ok("https"),
        (Some("http") | None, false) => Ok("http"),
        (Some("http"), true) => {
            Err("is plain text, but a certificate or another address asks for TLS".to_owned())
        }
        (Some(other), _) => Err(format!(
            "has the scheme {other:?}, but only http and https are supported"
        )),
    }
}

/// Returns whether `host` has the form of a name or an IPv4 address, or is enclosed in brackets.
fn is_host(host: &str) -> bool {
    let is_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_');
    (host.starts_with('[') && host.ends_with(']')) || host.chars().all(is_name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_normalized() {
        for (given, base) in [
            ("http://127.0.0.1:7400", "http://127.0.0.1:7400"),
            ("http://127.0.0.1:7400/", "http://127.0.0.1:7400"),
            ("HTTP://Host:1", "http://Host:1"),
            ("localhost:7401", "http://localhost:7401"),
            ("127.0.0.1:7400", "http://127.0.0.1:7400"),
            ("[::1]:7400", "http://[::1]:7400"),
            ("localhost", "http://localhost:7400"),
            ("[::1]", "http://[::1]:7400"),
            (" db.example:80 ", "http://db.example:80"),
            ("http://proxy.example", "http://proxy.example"),
            ("HTTPS://proxy.example/", "https://proxy.example"),
        ] {
            assert_eq!(base_of(given, false).as_deref(), Ok(base), "{given}");
        }
    }

    #[test]
    fn passwords_in_addresses_are_not_shown() {
        for (given, shown) in [
            ("http://me:s@cret@host:1", "http://…@host:1"),
            ("me:secret@host", "…@host"),
            ("http://host:x", "http://host:x"),
        ] {
            assert_eq!(without_user(given), shown);
        }
    }

    #[test]
    fn invalid_addresses_are_rejected_with_a_reason() {
        for (given, why) in [
            ("", "no host"),
            ("http://", "no host"),
            (":7400", "no host"),
            ("ftp://localhost", "ftp"),
            ("localhost:7400/kv/a", "path"),
            ("http://localhost:7400?x=1", "path"),
            ("me:secret@localhost:7400", "user"),
            ("localhost:", "port"),
            ("localhost:0", "port"),
            ("localhost:99999", "port"),
            ("localhost:http", "port"),
            ("local host:7400", "host"),
        ] {
            let refused = base_of(given, false).unwrap_err();
            assert!(refused.contains(why), "{given}: {refused}");
        }
    }
}
