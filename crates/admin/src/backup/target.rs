//! A backup target: the objects below one URL, reached through the `object_store` crate.
//!
//! A request names only a bucket and a prefix, or a directory. The endpoint and the credentials
//! come from the node's own environment.

mod aws;
mod client;
mod failure;
mod location;
mod variables;

use std::future::Future;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::path::Path as ObjectPath;
use object_store::{GetOptions, MultipartUpload, ObjectStoreExt};
use ringwood_api::error::Code;
use ringwood_backup::{BackupId, Error, Fetched, Plan, Store, StoreError, catalog};
use ringwood_lsm::EncryptionKey;
use ringwood_service::{Result, ServiceError};

pub(super) use client::blocking;
pub(crate) use location::TargetUrl;

use client::Client;
use failure::Absence;

/// The size of each part of a multipart upload, which is the minimum that S3 accepts. An object
/// that fills two parts is uploaded in parts, so that a failed request repeats little work.
const PART_LEN: usize = 5 << 20;
/// The pauses before an operation is repeated after a temporary error that the library does not know,
/// such as a conflict or the 404 of a proxy. The library repeats a request after all others.
const PAUSES: [Duration; 3] = [
    Duration::from_millis(100),
    Duration::from_millis(300),
    Duration::from_secs(1),
];
/// How long a client's request waits for the store.
pub(super) const PROMPT_TIMEOUT: Duration = Duration::from_secs(10);

/// An open backup target.
pub(super) struct Target {
    client: Client,
    url: TargetUrl,
    keys: Vec<EncryptionKey>,
}

impl Target {
    /// Opens a target. A directory must exist, and be outside of all `data_dirs`.
    pub(super) fn open(url: &TargetUrl, data_dirs: &[&Path]) -> Result<Self> {
        Ok(Self {
            client: Client::new(url, data_dirs, false)?,
            url: url.clone(),
            keys: Vec::new(),
        })
    }

    /// Like [`Target::open`], but creates a missing directory if its parent exists.
    pub(super) fn create(url: &TargetUrl, data_dirs: &[&Path]) -> Result<Self> {
        Ok(Self {
            client: Client::new(url, data_dirs, true)?,
            url: url.clone(),
            keys: Vec::new(),
        })
    }

    /// Sets the backup keys. The first one encrypts new backups.
    pub(super) fn with_keys(self, keys: Vec<EncryptionKey>) -> Self {
        Self { keys, ..self }
    }

    /// Reads a plan that another node has written or read. This proves that both use the same store.
    pub(super) async fn shared_plan(&self, id: &BackupId) -> Result<Plan> {
        catalog::read_plan(self, id).await.map_err(|error| match error {
            Error::UnknownBackup(_) => {
                let remedy = match self.url.directory() {
                    Some(_) => "mount one shared file system at this path on all nodes",
                    None => "configure the same endpoint on all nodes",
                };
                let detail = format!(
                    "backup {id} is not visible in {}. Either it was removed, or the target is not \
                     shared: {remedy}",
                    self.url
                );
                ServiceError::new(Code::BackupTargetRefused, detail)
            }
            error => error.into(),
        })
    }

    fn path(&self, name: &str) -> ObjectPath {
        name.split('/').fold(self.url.prefix(), ObjectPath::join)
    }

    async fn put_in_parts(&self, path: &ObjectPath, content: Bytes) -> object_store::Result<()> {
        let mut upload = self.client.store.put_multipart(path).await?;
        let uploaded = async {
            for part in content.chunks(PART_LEN) {
                upload.put_part(content.slice_ref(part).into()).await?;
            }
            upload.complete().await
        };
        let uploaded = uploaded.await;
        if uploaded.is_err() {
            // The parts that remain if this fails too are invisible, and expire with the bucket's
            // lifecycle rule.
            let _ = MultipartUpload::abort(&mut *upload).await;
        }
        uploaded.map(drop)
    }

    /// Reads an object, or those bytes of a range that it has.
    async fn read(&self, name: &str, range: Option<Range<u64>>) -> Result<Fetched, StoreError> {
        let path = self.path(name);
        let mut attempts = 0;
        loop {
            let mut fetched = self.fetch(&path, range.clone()).await;
            // An empty or truncated object has no such range. The whole object shows whether that is so.
            if let Some(range) = &range
                && fetched.as_ref().is_err_and(failure::may_be_bad_range)
            {
                fetched = (self.fetch(&path, None).await).map(|whole| whole.slice(range.clone()));
            }
            match fetched {
                Ok(fetched) => return Ok(fetched),
                Err(error) => match self.is_absent(name, &error).await? {
                    true => return Err(StoreError::NotFound),
                    false => self.pause_or_fail(&error, &mut attempts).await?,
                },
            }
        }
    }

    async fn fetch(
        &self,
        path: &ObjectPath,
        range: Option<Range<u64>>,
    ) -> object_store::Result<Fetched> {
        let options = GetOptions::new().with_range(range);
        let result = self.client.store.get_opts(path, options).await?;
        let object_len = result.meta.size;
        let content = result.bytes().await?;
        Ok(Fetched {
            content,
            object_len,
        })
    }

    /// Returns whether a failed read or delete proves that the object does not exist. Some proxies replace
    /// the body of every 404, so a listing decides if the response lacks the store's code.
    async fn is_absent(&self, name: &str, error: &object_store::Error) -> Result<bool, StoreError> {
        match failure::absence(error) {
            Some(Absence::Certain) => Ok(true),
            Some(Absence::Doubtful) => {
                let folder = name.rsplit_once('/').map_or(name, |(folder, _)| folder);
                Ok(self.list(folder).await?.iter().all(|one| one != name))
            }
            None => Ok(false),
        }
    }

    /// Counts a failed attempt. Waits if another one should follow, and otherwise returns the failure.
    async fn pause_or_fail(
        &self,
        error: &object_store::Error,
        attempts: &mut usize,
    ) -> Result<(), StoreError> {
        match PAUSES.get(*attempts) {
            Some(&pause) if failure::is_worth_repeating(error) => tokio::time::sleep(pause).await,
            _ => return Err(failure::classify(error, &self.client.secrets)),
        }
        *attempts += 1;
        Ok(())
    }
}

impl Store for Target {
    fn keys(&self) -> &[EncryptionKey] {
        &self.keys
    }

    /// A failed attempt may have stored the object. The next one writes the same bytes, which is harmless.
    async fn put(&self, name: &str, content: Bytes) -> Result<(), StoreError> {
        let (path, store) = (self.path(name), &self.client.store);
        let mut attempts = 0;
        loop {
            let written = match content.len() >= 2 * PART_LEN && self.url.directory().is_none() {
                true => self.put_in_parts(&path, content.clone()).await,
                false => store.put(&path, content.clone().into()).await.map(drop),
            };
            match written {
                Ok(()) => return Ok(()),
                Err(error) => self.pause_or_fail(&error, &mut attempts).await?,
            }
        }
    }

    async fn get(&self, name: &str, len: Option<u64>) -> Result<Fetched, StoreError> {
        self.read(name, len.map(|len| 0..len)).await
    }

    async fn get_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, StoreError> {
        Ok(self.read(name, Some(range)).await?.content)
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, StoreError> {
        let (prefix, path) = (self.url.prefix(), self.path(folder));
        let relative = |object: object_store::ObjectMeta| {
            let parts = object.location.prefix_match(&prefix).into_iter().flatten();
            String::from(parts.collect::<ObjectPath>())
        };
        let mut attempts = 0;
        loop {
            let names = self.client.store.list(Some(&path)).map_ok(relative);
            match names.try_collect::<Vec<_>>().await {
                Ok(names) => return Ok(names),
                Err(error) => self.pause_or_fail(&error, &mut attempts).await?,
            }
        }
    }

    async fn delete(&self, name: &str) -> Result<(), StoreError> {
        let path = self.path(name);
        let mut attempts = 0;
        while let Err(error) = self.client.store.delete(&path).await
            && !self.is_absent(name, &error).await?
        {
            self.pause_or_fail(&error, &mut attempts).await?;
        }
        Ok(())
    }
}

/// Limits the time of requests to the store for which a client is waiting.
pub(super) async fn promptly<T, E: Into<ServiceError>>(
    requests: impl Future<Output = Result<T, E>>,
) -> Result<T> {
    within(PROMPT_TIMEOUT, requests).await
}

/// Limits the time of a few small requests for which no client is waiting.
pub(super) async fn patiently<T, E: Into<ServiceError>>(
    requests: impl Future<Output = Result<T, E>>,
) -> Result<T> {
    within(PROMPT_TIMEOUT * 6, requests).await
}

async fn within<T, E: Into<ServiceError>>(
    limit: Duration,
    requests: impl Future<Output = Result<T, E>>,
) -> Result<T> {
    match tokio::time::timeout(limit, requests).await {
        Ok(result) => result.map_err(Into::into),
        Err(_) => {
            let detail = format!("the backup target did not respond within {limit:?}");
            Err(ServiceError::new(Code::BackupTargetUnavailable, detail))
        }
    }
}
