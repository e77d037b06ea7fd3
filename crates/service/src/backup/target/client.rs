//! Builds the object store client for a target, from the environment and the files of this node.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs, io};

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as S3Key};
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::{BackoffConfig, ObjectStore, RetryConfig};
use ringwood_api::error::Code;

use super::failure::redact;
use super::location::{Cloud, Location, TargetUrl};
use crate::error::{Result, ServiceError};

/// A client, with the secrets that its errors must not reveal.
pub(super) struct Client {
    pub(super) store: Box<dyn ObjectStore>,
    pub(super) secrets: Vec<String>,
}

impl Client {
    pub(super) fn new(url: &TargetUrl, data_dirs: &[&Path], create: bool) -> Result<Self> {
        let mut secrets = secrets_in_environment();
        let store = match &url.location {
            Location::Directory(path) => directory(path, data_dirs, create),
            Location::Bucket { cloud, bucket, .. } => cloud_store(*cloud, bucket, &mut secrets),
        };
        match store {
            Ok(store) => Ok(Self { store, secrets }),
            Err(cause) => {
                let detail = format!("cannot use {url}: {}", redact(&cause, &secrets));
                Err(ServiceError::new(Code::BackupTargetRefused, detail))
            }
        }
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
        fs::create_dir_all(&real).map_err(explain)?;
    }
    if !real.is_dir() {
        return Err("it is not a directory".to_owned());
    }
    let store = LocalFileSystem::new_with_prefix(real).map_err(|error| error.to_string())?;
    Ok(Box::new(
        store.with_fsync(true).with_automatic_cleanup(true),
    ))
}

fn cloud_store(
    cloud: Cloud,
    bucket: &str,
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
        retry_timeout: Duration::from_secs(60),
    };
    let store = match cloud {
        Cloud::S3 => {
            let builder = s3_builder(secrets)?.with_bucket_name(bucket);
            builder.with_retry(retry).build().map(boxed)
        }
        Cloud::Google => {
            let builder = GoogleCloudStorageBuilder::from_env().with_bucket_name(bucket);
            builder.with_retry(retry).build().map(boxed)
        }
        Cloud::Azure => {
            let builder = MicrosoftAzureBuilder::from_env().with_container_name(bucket);
            builder.with_retry(retry).build().map(boxed)
        }
    };
    store.map_err(|error| error.to_string())
}

fn boxed(store: impl ObjectStore) -> Box<dyn ObjectStore> {
    Box::new(store)
}

/// Configures S3 from the `AWS_*` variables, and then from the files of the AWS command line.
fn s3_builder(secrets: &mut Vec<String>) -> Result<AmazonS3Builder, String> {
    let mut builder = AmazonS3Builder::from_env();
    let profile = env::var("AWS_PROFILE").ok();
    let name = profile.as_deref().unwrap_or("default");
    let config_section = match name {
        "default" => name.to_owned(),
        _ => format!("profile {name}"),
    };
    let mut entries = ini_section(
        &aws_file("AWS_SHARED_CREDENTIALS_FILE", "credentials")?,
        name,
    );
    entries.extend(ini_section(
        &aws_file("AWS_CONFIG_FILE", "config")?,
        &config_section,
    ));
    if profile.is_some() && entries.is_empty() {
        return Err(format!(
            "AWS_PROFILE names the profile {name:?}, which is in no AWS file"
        ));
    }
    let has_keys = builder.get_config_value(&S3Key::AccessKeyId).is_some();
    for (name, value) in entries {
        let key = match &*name {
            "aws_access_key_id" if !has_keys => S3Key::AccessKeyId,
            "aws_secret_access_key" if !has_keys => S3Key::SecretAccessKey,
            "aws_session_token" if !has_keys => S3Key::Token,
            "region" => S3Key::Region,
            "endpoint_url" => S3Key::Endpoint,
            _ => continue,
        };
        if name.starts_with("aws_") {
            secrets.push(value.clone());
        }
        if builder.get_config_value(&key).is_none() {
            builder = builder.with_config(key, value);
        }
    }
    // An operator who configures an `http://` endpoint has chosen an unencrypted connection.
    let mut endpoints = [S3Key::S3Endpoint, S3Key::Endpoint].into_iter();
    let endpoint = endpoints.find_map(|key| builder.get_config_value(&key));
    Ok(match endpoint {
        Some(endpoint) if endpoint.starts_with("http://") => builder.with_allow_http(true),
        Some(endpoint) if !endpoint.starts_with("https://") => {
            return Err("AWS_ENDPOINT_URL must begin with http:// or https://".to_owned());
        }
        _ => builder,
    })
}

/// Reads the file that `variable` names, or else the one in `~/.aws`, which may be missing.
#[expect(
    clippy::disallowed_methods,
    reason = "the file is not part of the store"
)]
fn aws_file(variable: &str, default: &str) -> Result<String, String> {
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    let Some(path) = env::var_os(variable).map(PathBuf::from) else {
        let path = env::home_dir().map(|home| home.join(".aws").join(default));
        return Ok(path
            .and_then(|path| fs::read(path).ok())
            .map(text)
            .unwrap_or_default());
    };
    let read = fs::read(&path).map(text);
    read.map_err(|error| format!("cannot read {variable} ({}): {error}", path.display()))
}

/// Returns the keys and values of one section of an INI file.
fn ini_section(text: &str, section: &str) -> Vec<(String, String)> {
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
    let is_header = |line: &str| {
        let name = line.strip_prefix('[').and_then(|rest| rest.split_once(']'));
        name.is_some_and(|(name, _)| name.trim() == section)
    };
    let lines = lines.skip_while(|line| !is_header(line)).skip(1);
    let lines = lines.take_while(|line| !line.starts_with('['));
    let entries = lines.filter(|line| !line.starts_with(['#', ';']));
    let entries = entries.filter_map(|line| line.split_once('='));
    Vec::from_iter(entries.map(|(key, value)| (key.trim().to_lowercase(), value.trim().to_owned())))
}

fn secrets_in_environment() -> Vec<String> {
    let is_secret = |name: &str| {
        let has = |words: &[&str]| words.iter().any(|word| name.contains(word));
        has(&["AWS_", "AZURE_", "GOOGLE_"]) && has(&["KEY", "SECRET", "TOKEN"]) && !has(&["_FILE"])
    };
    let variables = env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_secret));
    Vec::from_iter(variables.filter_map(|(_, value)| value.into_string().ok()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_profile_is_read_from_a_file_saved_on_windows() {
        let text = "\u{feff}[other]\r\nregion=a\r\n[ default ]\r\n# region = b\r\nRegion = c=d \r\n[last]\r\nregion=e";
        let expected = [("region".to_owned(), "c=d".to_owned())];
        assert_eq!(ini_section(text, "default"), expected);
        assert_eq!(ini_section(text, "missing"), []);
    }
}
