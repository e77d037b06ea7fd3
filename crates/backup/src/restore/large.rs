//! Restores a key that has a large value, as a new upload.
//!
//! Repeating the upload of a last-write-wins or strong key replaces the value with an equal one. It
//! would add another sibling, so a key with siblings is first compared with the backup.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::future::try_join_all;
use ringwood_node::large::{Manifest as ValueManifest, Sealed, Upload, UploadOptions};
use ringwood_node::{Durability, Namespace, NodeError, Put, Ttl};
use ringwood_strong::client::{Request, Response};
use ringwood_strong::model::{Expiry, LeaseId};
use xxhash_rust::xxh3::Xxh3;

use super::writer::{STRICT, Writer};
use crate::error::{Error, Result, shown_key};
use crate::large::{self, CHUNKS_IN_FLIGHT, Io};
use crate::manifest::{LargeValue, PartIndex};
use crate::replicas::{Backoff, LEVEL, Replicas, RequestError};
use crate::segment::{Record, Value};
use crate::store::Store;
use crate::strong::request_error;

/// How often an upload starts again, and how often the put of its manifest is repeated.
const RETRIES_MAX: u32 = 3;

/// Writes the large values of one partition of a backup to one namespace.
pub(super) struct LargeWriter<'a, S, R> {
    pub(super) store: &'a S,
    pub(super) replicas: &'a R,
    pub(super) namespace: &'a Arc<Namespace>,
    pub(super) index: &'a PartIndex,
    pub(super) index_name: &'a str,
}

/// One large value of a key in the backup.
struct Wanted<'a> {
    key: &'a Bytes,
    value: &'a Value,
    lease: Option<LeaseId>,
    manifest: ValueManifest,
    stored: &'a LargeValue,
}

impl<S: Store, R: Replicas> LargeWriter<'_, S, R> {
    /// Writes all values of a record, oldest sibling first. Returns the size of the large ones.
    pub(super) async fn write(&self, record: &Record) -> Result<u64> {
        let (key, mut bytes) = (&record.key.key, 0);
        for value in record.values.iter().rev() {
            let Some((manifest, stored)) = self.index.large_value(self.index_name, value)? else {
                let values = vec![value.clone()];
                let sibling = Record {
                    values,
                    ..record.clone()
                };
                self.small_values().write(vec![sibling]).await?;
                continue;
            };
            bytes += manifest.len;
            let wanted = Wanted {
                key,
                value,
                lease: record.lease.map(|one| one.id),
                manifest,
                stored,
            };
            let mut backoff = Backoff::up_to(RETRIES_MAX);
            while let Err(error) = self.attempt(&wanted).await {
                // The node refuses a value whose expiry time has passed in the meantime.
                let now = self.replicas.node().expiry_time();
                if value.expires_at.is_some_and(|expiry| expiry <= now) {
                    break;
                }
                backoff.after(self.replicas, error).await?;
            }
        }
        Ok(bytes)
    }

    async fn attempt(&self, wanted: &Wanted<'_>) -> Result<()> {
        let keeps_siblings = self.namespace.policy().conflicts.keeps_siblings();
        if keeps_siblings && self.is_stored(wanted).await? {
            return Ok(());
        }
        let sealed = self.upload(wanted).await?;
        // Reads show two copies of one manifest once, so repeat the put before the whole upload.
        let mut backoff = Backoff::up_to(RETRIES_MAX);
        while let Err(error) = self.commit(&sealed, wanted).await {
            (backoff.after(self.replicas, self.failed(wanted, error))).await?;
        }
        Ok(())
    }

    /// Returns whether the key has a sibling with the wanted content.
    async fn is_stored(&self, wanted: &Wanted<'_>) -> Result<bool> {
        let siblings = self.small_values().read(wanted.key).await;
        let siblings = siblings.map_err(|error| self.failed(wanted, error))?;
        let manifests = siblings.iter().filter_map(|one| {
            let found = ValueManifest::of(one.content_type(), one.value()).ok()??;
            let same = (wanted.manifest.len, &wanted.manifest.content_type);
            ((found.len, &found.content_type) == same).then_some(found)
        });
        let manifests: Vec<ValueManifest> = manifests.collect();
        for manifest in manifests {
            let mut hash = Box::new(Xxh3::new());
            for index in 0..manifest.chunk_count() {
                let (replicas, namespace) = (self.replicas, self.namespace);
                let chunk = large::read_chunk(replicas, namespace, wanted.key, &manifest, index);
                hash.update(&chunk.await?.unwrap_or_default());
            }
            if large::checksum(&hash) == wanted.stored.checksum {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Writes the chunks. The key is unchanged so far.
    async fn upload(&self, wanted: &Wanted<'_>) -> Result<Sealed> {
        let io = Io(self.replicas);
        let put = Put {
            key: wanted.key.clone(),
            content_type: wanted.manifest.content_type.clone(),
            ttl: wanted.value.expires_at.map_or(Ttl::Never, Ttl::Until),
            ..Put::default()
        };
        let options = UploadOptions {
            level: LEVEL,
            len: Some(wanted.manifest.len),
            ..UploadOptions::default()
        };
        let upload = Upload::begin(&io, self.namespace, put, options).await;
        let upload = upload.map_err(|error| self.failed(wanted, error))?;
        let mut reader = wanted.stored.reader(self.index_name);
        // This cluster may cut the value into other chunks than the original one.
        let (mut buffer, mut index, mut is_last) = (BytesMut::new(), 0, false);
        while !is_last {
            match reader.next(self.store).await? {
                Some(bytes) => buffer.extend_from_slice(&bytes),
                None => is_last = true,
            }
            let least = if is_last { 1 } else { upload.chunk_len() };
            while buffer.len() >= least {
                let mut writes = Vec::new();
                while buffer.len() >= least && writes.len() < CHUNKS_IN_FLIGHT as usize {
                    let chunk = buffer.split_to(upload.chunk_len().min(buffer.len()));
                    writes.push(self.write_chunk(wanted, &upload, index, chunk.freeze()));
                    index += 1;
                }
                try_join_all(writes).await?;
            }
        }
        let sealed = upload.seal(&io).await;
        sealed.map_err(|error| self.failed(wanted, error))
    }

    async fn write_chunk(
        &self,
        wanted: &Wanted<'_>,
        upload: &Upload,
        index: u32,
        chunk: Bytes,
    ) -> Result<()> {
        self.replicas.pace(chunk.len() as u64).await?;
        let (io, mut backoff) = (Io(self.replicas), Backoff::default());
        while let Err(error) = upload.write_chunk(&io, index, chunk.clone()).await {
            (backoff.after(self.replicas, self.failed(wanted, error))).await?;
        }
        Ok(())
    }

    /// Puts the manifest under the key.
    async fn commit(&self, sealed: &Sealed, wanted: &Wanted<'_>) -> Result<(), RequestError> {
        if !self.namespace.policy().is_strong() {
            let put = sealed.put(STRICT, Some(Durability::Synced));
            return self.replicas.complete(put).await.map(drop);
        }
        let expiry = (wanted.value.expires_at).map_or(Expiry::Never, |time| Expiry::At { time });
        let request = Request::Transact(sealed.transaction(expiry, wanted.lease));
        let response = self.replicas.strong(sealed.namespace(), request).await;
        match response.map_err(request_error)? {
            Response::Verdict(verdict) if verdict.succeeded() => Ok(()),
            // The time for the commit has passed, so the upload must start again.
            Response::Verdict(_) => Err(NodeError::UploadClosed.into()),
            _ => Err(RequestError::unexpected_reply()),
        }
    }

    fn small_values(&self) -> Writer<'_, R> {
        Writer::new(self.replicas, self.namespace, 0)
    }

    fn failed(&self, wanted: &Wanted<'_>, error: RequestError) -> Error {
        let (key, namespace) = (shown_key(wanted.key), self.namespace.name());
        error.during(format!(
            "write the large value of \"{key}\" to {namespace:?}"
        ))
    }
}
