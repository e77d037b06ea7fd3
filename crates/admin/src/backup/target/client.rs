//! Builds the object store client for a target, from the environment and the files of this node.

use std::fs::{DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::{BackoffConfig, ObjectStore, RetryConfig};
use ringwood_api::error::Code;
use ringwood_service::{Result, ServiceError};
use tokio::runtime::{Handle, RuntimeFlavor};

use super::aws;
use super::failure::redact;
use super::location::{Cloud, Location, TargetUrl};
use super::variables::Variables;

/// A client, with the secrets that its errors must not reveal.
pub(super) struct Client {
    pub(super) store: Box<dyn ObjectStore>,
    pub(super) secrets: Vec<String>,
}

impl Client {
    pub(super) fn new(url: &TargetUrl, data_dirs: &[&Path], create: bool) -> Result<Self> {
        let variables = Variables::of_process();
        let mut secrets = variables.secrets();
        let store = blocking(|| match &url.location {
            Location::Directory(path) => directory(path, data_dirs, create),
            Location::Bucket { cloud, bucket, .. } => {
                cloud_store(*cloud, bucket, &variables, &mut secrets)
            }
        });
        match store {
            Ok(store) => Ok(Self { store, secrets }),
            Err(cause) => {
                let detail = format!("cannot use {url}: {}", redact(&cause, &secrets));
                Err(ServiceError::new(Code::BackupTargetRefused, detail))
            }
        }
    }
}

/// Runs file system calls, which never return if a network mount hangs. The runtime moves its other
/// tasks to another thread first, so the node keeps serving.
pub(crate) fn blocking<T>(calls: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(calls),
        _ => calls(),
    }
}

fn directory(
    path: &Path,
    data_dirs: &[&Path],
    create: bool,
) -> Result<Box<dyn ObjectStore>, String> {
    let explain = |error: io::Error| match error.kind() {
        io::ErrorKind::NotFound if create => "its parent directory does not exist".to_owned(),
        io::ErrorKind::NotFound => "the directory does not exist on this node".to_owned(),
        _ => error.to_string(),
    };
    let real = match (path.canonicalize(), path.parent(), path.file_name()) {
        (Err(_), Some(parent), Some(name)) if create => {
            parent.canonicalize().map(|one| one.join(name))
        }
        (real, ..) => real,
    };
    let real = real.map_err(explain)?;
    let contains_target = |dir: &&Path| dir.canonicalize().is_ok_and(|dir| real.starts_with(dir));
    if data_dirs.iter().any(contains_target) {
        return Err("it is inside the data directory, and would be lost with it".to_owned());
    }
    if create && !real.exists() {
        create_private(&real).map_err(explain)?;
    } else if create {
        close_folders(&real);
    }
    if !real.is_dir() {
        return Err("it is not a directory".to_owned());
    }
    let store = LocalFileSystem::new_with_prefix(real).map_err(|error| error.to_string())?;
    Ok(Box::new(
        store.with_fsync(true).with_automatic_cleanup(true),
    ))
}

/// Creates the directory of a target for this user alone. Below a set-group-ID directory, which is how
/// several users share files, that group keeps the access that the umask allows.
fn create_private(path: &Path) -> io::Result<()> {
    let parent = fs::metadata(path.parent().unwrap_or(path))?;
    let is_of_group = parent.mode() & 0o2000 != 0;
    let mode = if is_of_group { 0o770 } else { 0o700 };
    DirBuilder::new().recursive(true).mode(mode).create(path)
}

/// Closes the folders that a release before 0.20.0 has left open to all users. The directory of the
/// target stays as it is, because it may have other uses.
fn close_folders(target: &Path) {
    for folder in ringwood_backup::FOLDERS.map(|name| target.join(name)) {
        if let Ok(found) = fs::symlink_metadata(&folder)
            && found.is_dir()
            && found.mode() & 0o007 != 0
            && let closed = Permissions::from_mode(found.mode() & !0o007)
            && let Err(error) = fs::set_permissions(&folder, closed)
        {
            tracing::warn!(folder = %folder.display(), %error, "cannot close a folder of backups to other users");
        }
    }
}

fn cloud_store(
    cloud: Cloud,
    bucket: &str,
    variables: &Variables,
    secrets: &mut Vec<String>,
) -> Result<Box<dyn ObjectStore>, String> {
    // This fails only if a provider is installed already.
    #[allow(deprecated)] // `ring` has no post-quantum key exchange, but builds much faster.
    let _ = rustls::crypto::ring::default_provider().install_default();
    // The job repeats a failed partition, so the client gives up early and lets it show the cause.
    let retry = RetryConfig {
        backoff: BackoffConfig {
            max_backoff: Duration::from_secs(1),
            ..BackoffConfig::default()
        },
        max_retries: 6,
        retry_timeout: Duration::from_secs(15),
    };
    let store = match cloud {
        Cloud::S3 => aws::builder(variables, bucket, retry, secrets)?
            .build()
            .map(boxed),
        Cloud::Google => {
            let builder = google(variables).with_bucket_name(bucket);
            builder.with_retry(retry).build().map(boxed)
        }
        Cloud::Azure => {
            let builder = azure(variables).with_container_name(bucket);
            builder.with_retry(retry).build().map(boxed)
        }
    };
    store.map_err(|error| error.to_string())
}

fn boxed(store: impl ObjectStore) -> Box<dyn ObjectStore> {
    Box::new(store)
}

fn google(variables: &Variables) -> GoogleCloudStorageBuilder {
    let mut builder = GoogleCloudStorageBuilder::new();
    if let Some(path) = variables.get("SERVICE_ACCOUNT") {
        builder = builder.with_service_account_path(path);
    }
    let options = variables.options("GOOGLE_").into_iter();
    options.fold(builder, |builder, (key, value)| {
        builder.with_config(key, value)
    })
}

fn azure(variables: &Variables) -> MicrosoftAzureBuilder {
    let options = variables.options("AZURE_").into_iter();
    let builder = options.fold(MicrosoftAzureBuilder::new(), |builder, (key, value)| {
        builder.with_config(key, value)
    });
    match variables.get("IDENTITY_ENDPOINT") {
        Some(endpoint) => builder.with_msi_endpoint(endpoint),
        None => builder,
    }
}

#[cfg(test)]
mod tests {
    use object_store::azure::AzureConfigKey;
    use object_store::gcp::GoogleConfigKey;

    use super::*;

    #[test]
    fn azure_and_google_variables_are_trimmed_and_empty_ones_are_unset() {
        let variables = Variables::new([
            ("AZURE_STORAGE_ACCOUNT_KEY", "a2V5\r\n"),
            ("AZURE_STORAGE_SAS_KEY", ""),
            ("GOOGLE_SERVICE_ACCOUNT", " /key.json\n"),
        ]);
        let (azure, google) = (azure(&variables), google(&variables));
        assert_eq!(
            azure.get_config_value(&AzureConfigKey::AccessKey).unwrap(),
            "a2V5"
        );
        assert_eq!(azure.get_config_value(&AzureConfigKey::SasKey), None);
        assert_eq!(
            google
                .get_config_value(&GoogleConfigKey::ServiceAccount)
                .unwrap(),
            "/key.json"
        );
    }
}
