//! The TLS settings of a server: their flags, their validation, and the reloading of their files.

use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use ringwood_cli_core::units::OptionalText;
use ringwood_service::tls::{ClientTls, InvalidPem, Mode, PeerTls, PemFile, PemFiles, Reloadable};

use super::error::ConfigError;
use super::pem_file::PemPaths;
use super::schema::TlsMode;
use super::sources::Loaded;

/// Interval between two checks of the files.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// The prefix of the configuration keys of the client ports.
const CLIENT_PREFIX: &str = "tls.";

/// The TLS configurations of a server.
pub(super) struct Tls {
    pub(super) clients: Option<ClientTls>,
    pub(super) peers: Option<PeerTls>,
    pub(super) files: TlsFiles,
}

impl Loaded {
    /// Loads the certificates of the client ports and of the peer port.
    pub(super) fn tls(&self, warnings: &mut Vec<String>) -> Result<Tls, ConfigError> {
        let mut watched = Vec::new();
        let (clients, peers) = (self.client_tls(&mut watched)?, self.peer_tls(&mut watched)?);
        let warning = clients.as_ref().and_then(ClientTls::warning);
        warnings.extend(warning.map(|why| self.invalid("tls.cert", why.into()).to_string()));
        Ok(Tls {
            clients,
            peers,
            files: TlsFiles(Arc::new(Mutex::new(watched))),
        })
    }

    fn client_tls(&self, watched: &mut Vec<Watched>) -> Result<Option<ClientTls>, ConfigError> {
        let raw = &self.raw.tls;
        let mut files = vec![("cert", &raw.cert), ("key", &raw.key)];
        if raw.client_ca.0.is_some() || self.origin("tls.client_ca").starts_with("flag") {
            files.push(("client_ca", &raw.client_ca));
        }
        let Some(paths) = self.pem_paths(CLIENT_PREFIX, &files)? else {
            return Ok(None);
        };
        if paths.ca.is_some() && self.raw.http.token_file.0.is_none() {
            let why = "a node without --token-file accepts every client, with or without a \
                certificate; add that file, and use its token to give certificates their roles";
            return Err(self.invalid("tls.client_ca", why.into()));
        }
        let load = |files: &PemFiles| ClientTls::new(files, raw.mode.into());
        self.load_watched(CLIENT_PREFIX, paths, load, watched)
            .map(Some)
    }

    fn peer_tls(&self, watched: &mut Vec<Watched>) -> Result<Option<PeerTls>, ConfigError> {
        const PREFIX: &str = "cluster.peer_tls_";
        let raw = &self.raw.cluster;
        let files = [
            ("cert", &raw.peer_tls_cert),
            ("key", &raw.peer_tls_key),
            ("ca", &raw.peer_tls_ca),
        ];
        let Some(paths) = self.pem_paths(PREFIX, &files)? else {
            return Ok(None);
        };
        let name = raw.peer_tls_name.parse();
        let name = name.map_err(|why| self.invalid("cluster.peer_tls_name", why))?;
        let load = |files: &PemFiles| PeerTls::new(files, name, raw.peer_tls_mode.into());
        self.load_watched(PREFIX, paths, load, watched).map(Some)
    }

    /// Returns the paths of a port's files, or `None` if the port has no TLS setting. Incomplete
    /// settings are an error, because the port would silently use plain text.
    fn pem_paths(
        &self,
        prefix: &str,
        files: &[(&str, &OptionalText)],
    ) -> Result<Option<PemPaths>, ConfigError> {
        let Some((missing, _)) = files.iter().find(|(_, path)| path.0.is_none()) else {
            let path = |index: usize| Some(files.get(index)?.1.0.as_ref()?.into());
            let (cert, key) = (path(0).unwrap_or_default(), path(1).unwrap_or_default());
            let ca = path(2);
            return Ok(Some(PemPaths { cert, key, ca }));
        };
        // An empty flag usually comes from an unset shell variable.
        let is_flag = |name: &str| self.origin(&format!("{prefix}{name}")).starts_with("flag");
        let given = (files.iter()).find(|(name, path)| path.0.is_some() || is_flag(name));
        let given = given.map(|(name, _)| *name);
        let Some(given) = given.or(is_flag("mode").then_some("mode")) else {
            return Ok(None);
        };
        let missing = format!("{prefix}{missing}");
        let flag = missing
            .trim_start_matches("cluster.")
            .replace(['.', '_'], "-");
        let why = format!("TLS needs a file in {missing} (--{flag})");
        Err(self.invalid(&format!("{prefix}{given}"), why))
    }

    fn load_watched<T: Reloadable + Clone + 'static>(
        &self,
        prefix: &str,
        paths: PemPaths,
        load: impl FnOnce(&PemFiles) -> Result<T, InvalidPem>,
        watched: &mut Vec<Watched>,
    ) -> Result<T, ConfigError> {
        let (port, ca_key) = match prefix {
            CLIENT_PREFIX => ("client ports", "client_ca"),
            _ => ("peer port", "ca"),
        };
        let (tls, in_use) = paths.load(load).map_err(|InvalidPem { file, why }| {
            let name = match file {
                PemFile::Cert => "cert",
                PemFile::Key => "key",
                PemFile::Ca => ca_key,
            };
            self.invalid(&format!("{prefix}{name}"), why)
        })?;
        watched.push(Watched {
            port,
            paths,
            tls: Box::new(tls.clone()),
            in_use,
            last_error: None,
        });
        Ok(tls)
    }
}

impl From<TlsMode> for Mode {
    fn from(mode: TlsMode) -> Self {
        match mode {
            TlsMode::Required => Self::Required,
            TlsMode::Optional => Self::Optional,
        }
    }
}

/// The files of a server's TLS configurations. Clones share their state.
#[derive(Clone)]
pub(crate) struct TlsFiles(Arc<Mutex<Vec<Watched>>>);

/// The files of one port.
struct Watched {
    port: &'static str,
    paths: PemPaths,
    tls: Box<dyn Reloadable>,
    in_use: PemFiles,
    last_error: Option<InvalidPem>,
}

impl TlsFiles {
    /// Starts a thread that reloads the files when they change, if there are any.
    ///
    /// The thread compares contents. Kubernetes replaces a link to the directory, and `cp -p` keeps
    /// the modification time, so neither file events nor times would show every change.
    pub(crate) fn follow(self) {
        if self.0.lock().is_ok_and(|watched| watched.is_empty()) {
            return;
        }
        thread::spawn(move || {
            loop {
                thread::sleep(RELOAD_INTERVAL);
                self.reload();
            }
        });
    }

    /// Loads the files that have changed. A port whose files are invalid keeps its previous ones.
    pub(crate) fn reload(&self) {
        let mut watched = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        watched.iter_mut().for_each(Watched::reload);
    }
}

impl Watched {
    fn reload(&mut self) {
        let replace = |files: &PemFiles| match *files == self.in_use {
            true => Ok(false),
            false => self.tls.replace(files).map(|()| true),
        };
        let loaded = self.paths.load(replace);
        self.tls.set_reload_failing(loaded.is_err());
        let port = self.port;
        match loaded {
            Ok((is_new, files)) => {
                (self.in_use, self.last_error) = (files, None);
                if is_new {
                    tracing::info!("reloaded the TLS files of the {port}");
                }
            }
            Err(why) if self.last_error.as_ref() == Some(&why) => {}
            Err(why) => {
                tracing::warn!(
                    "cannot reload the TLS files of the {port}; keeping the previous ones: {why}"
                );
                self.last_error = Some(why);
            }
        }
    }
}

/// Hides the private keys.
impl std::fmt::Debug for TlsFiles {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TlsFiles(…)")
    }
}
