//! The interface to an object store, and the calls through which all jobs use it.
//!
//! The calls attach the object's name to each error. They also confirm each reply from which a job could
//! conclude that data is missing or damaged, because a proxy or a cache can give one wrong reply (`backup-10`).

mod confirm;
mod read_ahead;

use std::future::Future;
use std::ops::Range;

use bytes::Bytes;
use ringwood_env::encryption::Key;

use crate::error::{Error, Result};

pub(crate) use confirm::{delete, get, get_range, list};
pub(crate) use read_ahead::{Blocks, ReadAhead};

/// An object store, as seen below the URL of a backup target.
///
/// Reads and listings must show every completed write and delete. S3, Google Cloud Storage, Azure
/// Blob Storage and local file systems do.
pub trait Store: Sync {
    /// Writes an object atomically and durably.
    fn put(
        &self,
        name: &str,
        content: Bytes,
    ) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// Reads an object, or only its first `len` bytes.
    fn get(
        &self,
        name: &str,
        len: Option<u64>,
    ) -> impl Future<Output = Result<Fetched, StoreError>> + Send;

    /// Reads those bytes of a range that the object has. The default also downloads all earlier bytes.
    fn get_range(
        &self,
        name: &str,
        range: Range<u64>,
    ) -> impl Future<Output = Result<Bytes, StoreError>> + Send {
        async move {
            Ok(slice(
                &self.get(name, Some(range.end)).await?.content,
                range,
            ))
        }
    }

    /// Returns the names of all objects below a folder, in any order.
    fn list(&self, folder: &str) -> impl Future<Output = Result<Vec<String>, StoreError>> + Send;

    /// Deletes an object.
    fn delete(&self, name: &str) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// Returns the backup keys. The first one encrypts new backups, and each of them opens the
    /// backups that it has encrypted. Without a key, new backups are plain.
    fn keys(&self) -> &[Key] {
        &[]
    }
}

/// The result of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fetched {
    /// The requested bytes.
    pub content: Bytes,
    /// The size of the whole object, in bytes.
    pub object_len: u64,
}

impl Fetched {
    /// Reduces the content of a whole object to those bytes of a range that it has.
    #[must_use]
    pub fn slice(self, range: Range<u64>) -> Self {
        Self {
            content: slice(&self.content, range),
            object_len: self.object_len,
        }
    }
}

/// The reason why a request to the store failed. The text must not contain credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreError {
    /// The store itself reports that the object does not exist.
    NotFound,
    /// The request may succeed later. A write or a delete may have taken effect.
    Unavailable(String),
    /// The request cannot succeed until an operator acts.
    Refused(String),
}

impl StoreError {
    fn of(self, action: &'static str, object: &str) -> Error {
        let (cause, is_transient) = match self {
            // This is no answer to a write or a listing. Reads and deletes handle it before they get here.
            Self::NotFound => ("the store responded \"not found\"".to_owned(), true),
            Self::Unavailable(cause) => (cause, true),
            Self::Refused(cause) => (cause, false),
        };
        Error::Store {
            action,
            object: object.to_owned(),
            cause,
            is_transient,
        }
    }
}

/// Returns the temporary error for replies about `object` that cannot all be true.
pub(crate) fn contradiction(object: &str, cause: &str) -> Error {
    StoreError::Unavailable(cause.to_owned()).of("read", object)
}

pub(crate) async fn put(store: &impl Store, name: &str, content: Bytes) -> Result<()> {
    let written = store.put(name, content).await;
    written.map_err(|error| error.of("write", name))
}

/// Returns those bytes of a range that `content` has.
fn slice(content: &Bytes, range: Range<u64>) -> Bytes {
    let clamp = |at: u64| usize::try_from(at).map_or(content.len(), |at| at.min(content.len()));
    content.slice(clamp(range.start.min(range.end))..clamp(range.end))
}

/// Writes an object, and checks that the store returns the same bytes.
pub(crate) async fn put_verified(store: &impl Store, name: &str, content: Bytes) -> Result<()> {
    put(store, name, content.clone()).await?;
    let fetched = get(store, name, None).await.map_err(Error::after_write)?;
    match fetched.content == content {
        true => Ok(()),
        false => Err(Error::corrupt(name, "it differs from the written bytes").after_write()),
    }
}

/// Like [`list`], but trusts one reply. The caller must be safe if a name is omitted or outdated.
pub(crate) async fn list_once(store: &impl Store, folder: &str) -> Result<Vec<String>> {
    let names = store.list(folder).await;
    let mut names = names.map_err(|error| error.of("list", &format!("{folder}/")))?;
    names.sort_unstable();
    Ok(names)
}

pub(crate) async fn exists(store: &impl Store, name: &str) -> Result<bool> {
    match get(store, name, Some(1)).await {
        Ok(_) => Ok(true),
        Err(Error::Missing { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

/// The number of small requests that one step keeps in flight.
const CONCURRENCY: usize = 16;

/// Runs `requests` a few at a time, and returns their results in order or the first error.
pub(crate) async fn run_all<T>(requests: Vec<impl Future<Output = Result<T>>>) -> Result<Vec<T>> {
    let mut results = Vec::with_capacity(requests.len());
    let mut requests = requests.into_iter();
    while requests.len() > 0 {
        let group = futures_util::future::try_join_all(requests.by_ref().take(CONCURRENCY));
        results.extend(group.await?);
    }
    Ok(results)
}
