//! Chooses the keys with which a server or an offline command opens a data directory.
//!
//! A server encrypts a plain directory, and switches to the first key of its key file. An offline
//! command does neither: it uses the key that the directory already has. Both check the key before
//! they open the store, so that the error can name the key file and the flag.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::{Path, absolute};
use std::sync::Arc;

use anyhow::Result;
use clap::Args;
use ringwood_cli_core::outcome::UsageError;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_cli_core::units::OptionalText;
use ringwood_lsm::{Encryption, KeyId, Options, master_key_id};
use ringwood_service::encryption::{KeyFile, KeyFiles, Keys};

use super::error::ConfigError;
use super::key_file::KeyPath;
use super::paths::{LOCK_FILE, holds_store};
use super::secret_file::permission_warning;
use super::sources::Loaded;

/// The `--encryption-key-file` option of the offline commands.
#[derive(Args, Debug)]
pub(crate) struct KeyOption {
    /// File with the master key, if the data directory is encrypted.
    #[arg(long, env = "RINGWOOD_ENCRYPTION_KEY_FILE", value_name = "FILE")]
    encryption_key_file: Option<OsString>,
}

/// The keys that an offline command was given.
pub(crate) struct OfflineKeys {
    file: Option<(KeyPath, Keys)>,
    format: Format,
}

impl KeyOption {
    /// Reads the key file, if there is one.
    pub(crate) fn read(&self, format: Format) -> Result<OfflineKeys> {
        let file = read_option(self.encryption_key_file.as_ref(), format)?;
        Ok(OfflineKeys { file, format })
    }
}

impl OfflineKeys {
    /// Adds the directory's master key to `options`.
    ///
    /// # Errors
    /// A [`UsageError`] if that key is missing. A directory that a server has open is exempt, because
    /// the command either passes the work to that server or reports the lock.
    pub(crate) fn unlock(&self, options: Options) -> Result<Options> {
        let needed = match (master_key_id(&options), &self.file) {
            (Ok(Some(needed)), _) => needed,
            (Ok(None), Some(_)) => {
                let warning = format!("{} is not encrypted", options.path.display());
                output::warn(self.format, &warning);
                return Ok(options);
            }
            // The engine reports the damage when the command opens the store.
            (Err(_), Some((_, keys))) => return Ok(options.encrypted(with_previous(keys))),
            (_, None) => return Ok(options),
        };
        match self.file.as_ref().and_then(|(_, keys)| keys.find(needed)) {
            Some(key) => Ok(options.encrypted(Encryption::new(key.clone()))),
            None if is_in_use(&options) => Ok(options),
            None => {
                let file = self.file.as_ref().map(|(path, _)| path as &dyn KeyFile);
                Err(missing_key(&options.path, needed, file).into())
            }
        }
    }
}

/// Reads the key file that an option names, and warns if others can read it. An empty value, as
/// from an empty variable, names no file.
pub(crate) fn read_option(
    path: Option<&OsString>,
    format: Format,
) -> Result<Option<(KeyPath, Keys)>> {
    let Some(path) = path.filter(|path| !path.is_empty()).map(KeyPath::new) else {
        return Ok(None);
    };
    let keys = path.read().map_err(unusable)?;
    warn_if_exposed(&path, format);
    Ok(Some((path, keys)))
}

/// Returns the error for a key file that cannot be read.
pub(crate) fn unusable(why: impl std::fmt::Display) -> UsageError {
    UsageError::new(format!("cannot use the key file {why}"))
}

pub(crate) fn warn_if_exposed(file: &KeyPath, format: Format) {
    if let Some(warning) = permission_warning(file.path()) {
        output::warn(format, &warning);
    }
}

/// The encryption settings of a server.
#[derive(Debug)]
pub(crate) struct ServerKeys {
    pub(crate) files: KeyFiles,
    /// The limit on the background rewrite, in bytes per second.
    rewrite_rate: Option<u64>,
}

impl ServerKeys {
    /// Adds the keys of the master key file to `options`, if there is one.
    ///
    /// # Errors
    /// A [`UsageError`] if the data directory is encrypted with another key.
    pub(crate) fn unlock(&self, options: Options) -> Result<Options> {
        let file = self.files.master.as_deref();
        let keys = file.map(KeyFile::read_durably).transpose();
        let keys = keys.map_err(unusable)?;
        // If the id cannot be read, the engine reports the damage.
        let needed = master_key_id(&options);
        if let Ok(Some(needed)) = needed
            && keys.as_ref().and_then(|keys| keys.find(needed)).is_none()
        {
            return Err(missing_key(&options.path, needed, file).into());
        }
        let Some(keys) = keys else {
            return Ok(options);
        };
        if matches!(needed, Ok(None)) && holds_store(&options.path) {
            tracing::warn!(
                "{} is not encrypted yet, so the node encrypts it in place; `ringwood encryption \
                 status` shows the progress",
                options.path.display()
            );
        }
        let encryption = with_previous(&keys).encrypt_existing(true);
        Ok(options.encrypted(encryption.rewrite_rate(self.rewrite_rate)))
    }
}

impl Loaded {
    /// Checks that the configured key files can be read.
    pub(super) fn server_keys(&self) -> Result<ServerKeys, ConfigError> {
        let file = |key: &str, path: &OptionalText| {
            let file = path
                .0
                .as_ref()
                .map(|path| check(KeyPath::new(path), &self.raw.data_dir));
            file.transpose().map_err(|why| self.invalid(key, why))
        };
        let rate = self.raw.storage.encryption_rewrite_rate.0;
        Ok(ServerKeys {
            files: KeyFiles {
                master: file("encryption_key_file", &self.raw.encryption_key_file)?,
                backup: file("backup_key_file", &self.raw.backup_key_file)?,
            },
            rewrite_rate: (rate > 0).then_some(rate),
        })
    }
}

fn check(file: KeyPath, data_dir: &Path) -> Result<Arc<dyn KeyFile>, String> {
    if let (Ok(path), Ok(data_dir)) = (absolute(file.path()), absolute(data_dir))
        && path.starts_with(data_dir)
    {
        return Err(format!(
            "{file} is inside the data directory, and would be stolen or lost with it; move it \
             elsewhere"
        ));
    }
    if !file.is_rereadable() {
        return Err(format!(
            "{file} is not a regular file, and the node must be able to read it again"
        ));
    }
    file.read()?;
    Ok(Arc::new(file))
}

fn with_previous(keys: &Keys) -> Encryption {
    let current = Encryption::new(keys.current().clone());
    let previous = keys.all().iter().skip(1).cloned();
    previous.fold(current, Encryption::previous_key)
}

fn is_in_use(options: &Options) -> bool {
    let lock = options.path.join(LOCK_FILE);
    // Taking the lock would create a missing file.
    lock.exists()
        && (options.disk.lock_shared(&lock)).is_err_and(|why| why.kind() == ErrorKind::WouldBlock)
}

fn missing_key(directory: &Path, needed: KeyId, file: Option<&dyn KeyFile>) -> UsageError {
    let (problem, help) = match file {
        Some(file) => (
            format!("which is not in {file}"),
            "add that key to the key file; `ringwood encryption list-keys FILE` shows the ids of \
             the keys in a file",
        ),
        None => (
            "and no key was given".to_owned(),
            "name the key file with --encryption-key-file",
        ),
    };
    let directory = directory.display();
    let message = format!(
        "{directory} is encrypted with the master key {needed}, {problem}; nothing was changed"
    );
    UsageError::new(message).with_help(help)
}
