//! Observed-remove sets (OR-sets) that clients can change concurrently.
//!
//! A removal affects only the additions that the client has observed, so a concurrent addition of
//! the same element wins.
//!
//! Each element is stored as its own key: the key of the set, a zero byte, then the element. A set
//! can therefore be large, and a change writes only the elements that it names. Reading a set is a
//! prefix scan.
//!
//! A request that names no namespace uses the namespace `sets`, which is created on first use.

use std::sync::Arc;

use bytes::Bytes;
use ringwood_api::error::{Code, Outcome};
use ringwood_api::json::{SetBody, SetReply};
use ringwood_node::{
    BatchItem, ConflictPolicy, Consistency, KEY_LEN_MAX, Namespace, PageEntry, Put, Scan,
};

use super::kv::{Kv, WriteOptions};
use super::results::ItemResult;
use crate::admin::{DataType, Namespaces};
use crate::backend::Backend;
use crate::context::RequestContext;
use crate::error::{Result, ServiceError};

const SETS: DataType = DataType {
    name: "sets",
    conflicts: ConflictPolicy::OrSet,
};

/// The operations on sets.
#[derive(Clone, Copy)]
pub struct Sets<'a> {
    backend: &'a Backend,
}

/// The validated key of a set.
#[derive(Clone, Debug)]
pub struct SetKey {
    /// The key and a zero byte: the common prefix of the keys of all elements.
    prefix: Bytes,
}

impl<'a> Sets<'a> {
    pub(crate) fn new(backend: &'a Backend) -> Self {
        Self { backend }
    }

    /// Reads up to `limit` elements, or as many as a page can hold, starting at `cursor`.
    /// Returns `None` if the set has no elements.
    ///
    /// # Errors
    /// `OTHER_KIND` if the namespace does not store sets, or the errors of [`Kv::scan`].
    pub async fn get(
        self,
        context: &RequestContext<'_>,
        namespace: Option<&str>,
        key: &SetKey,
        limit: Option<usize>,
        cursor: Option<String>,
        consistency: Consistency,
    ) -> Result<Option<SetReply>> {
        let namespaces = Namespaces::new(self.backend);
        match namespaces.for_read(context, namespace, SETS).await? {
            Some(namespace) => {
                self.read(context, namespace, key, limit, cursor, consistency)
                    .await
            }
            None => Ok(None),
        }
    }

    /// Removes and then adds elements, and returns the first page of the resulting set.
    ///
    /// # Errors
    /// `KEY_TOO_LARGE`, `OTHER_KIND`, or the errors of [`Kv::put`]. If only some elements were
    /// written, the outcome is unknown and the client can send the same change again.
    pub async fn change(
        self,
        context: &RequestContext<'_>,
        namespace: Option<&str>,
        key: &SetKey,
        change: &SetBody,
        options: WriteOptions,
    ) -> Result<SetReply> {
        let items = key.writes(change)?;
        let namespace = Namespaces::new(self.backend)
            .for_write(context, namespace, SETS)
            .await?;
        // Validate all items first, so that one invalid element cannot cause a partial change.
        self.backend.node.check_changes(&namespace, &items)?;
        let mut context = *context;
        let results = Kv::new(self.backend)
            .write_batch(
                &mut context.deadline,
                Arc::clone(&namespace),
                items,
                options,
            )
            .await?;
        require_all(results.items)?;
        match self
            .read(&context, namespace, key, None, None, options.consistency)
            .await
        {
            Ok(set) => Ok(set.unwrap_or_default()),
            Err(error) => Err(error.with_outcome(Outcome::Applied)),
        }
    }

    async fn read(
        self,
        context: &RequestContext<'_>,
        namespace: Arc<Namespace>,
        key: &SetKey,
        limit: Option<usize>,
        cursor: Option<String>,
        consistency: Consistency,
    ) -> Result<Option<SetReply>> {
        let kv = Kv::new(self.backend);
        let is_first_page = cursor.is_none();
        let scan = Scan {
            prefix: Some(key.prefix.clone()),
            limit: limit.unwrap_or_else(|| kv.page_entries_max()),
            cursor,
            ..Scan::default()
        };
        let page = kv.scan(context, namespace, scan, consistency).await?.page;
        if is_first_page && page.cursor.is_none() && page.entries.is_empty() {
            return Ok(None);
        }
        let element = |entry: &PageEntry| {
            String::from_utf8_lossy(&entry.key[key.prefix.len()..]).into_owned()
        };
        Ok(Some(SetReply {
            elements: page.entries.iter().map(element).collect(),
            context: page.context.map(|token| token.as_str().to_owned()),
            cursor: page.cursor,
        }))
    }
}

impl SetKey {
    /// Validates the key of a set.
    ///
    /// # Errors
    /// `KEY_INVALID` if the key is empty or contains a zero byte.
    pub fn new(key: &[u8]) -> Result<Self> {
        if key.is_empty() || key.contains(&0) {
            let detail = "the key of a set must not be empty or contain a zero byte";
            return Err(ServiceError::new(Code::KeyInvalid, detail));
        }
        Ok(Self {
            prefix: [key, b"\0"].concat().into(),
        })
    }

    /// Translates a change into deletes and puts of element keys.
    fn writes(&self, change: &SetBody) -> Result<Vec<BatchItem>> {
        let deletes = change.remove.iter().map(|element| {
            Ok(BatchItem::Delete {
                key: self.element_key(element)?,
                context: change.context.clone(),
            })
        });
        let puts = change.add.iter().map(|element| {
            Ok(BatchItem::Put(Put {
                key: self.element_key(element)?,
                ..Put::default()
            }))
        });
        deletes.chain(puts).collect()
    }

    fn element_key(&self, element: &str) -> Result<Bytes> {
        let len = element.len();
        if self.prefix.len() + len > KEY_LEN_MAX {
            let detail = format!(
                "a set element has {len} bytes; the limit is {KEY_LEN_MAX} bytes together with the key of the set"
            );
            return Err(ServiceError::new(Code::KeyTooLarge, detail));
        }
        Ok([&self.prefix[..], element.as_bytes()].concat().into())
    }
}

/// Returns the first error among `results`. Its outcome is unknown if another item succeeded.
fn require_all(results: Vec<Result<ItemResult>>) -> Result<()> {
    let any_succeeded = results.iter().any(Result::is_ok);
    match results.into_iter().find_map(Result::err) {
        None => Ok(()),
        Some(error) if any_succeeded => Err(error.with_outcome(Outcome::Unknown)),
        Some(error) => Err(error),
    }
}
