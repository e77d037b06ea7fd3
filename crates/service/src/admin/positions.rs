//! The stored *positions* of feeders: the progress of a mirror or an import, kept with the data that it has written.
//!
//! A position claims that the namespace has certain data, so it must never outlive that data. It is therefore an
//! ordinary replicated key, in the hidden chunk namespace. An older disk has an older position, and a drop deletes
//! it. An accepted loss can remove data and leave the key, so the value records the [`DataOrigin`].
//!
//! # Invariants
//! - `position-1`: a put of an earlier term never hides a position of a later term. Each term has its own key, and
//!   a read takes the highest.
//! - `position-2`: a put that continues a position succeeds only if the namespace still has that position or a later
//!   one. A feeder that outlives a loss of data would otherwise hide the loss.
//!
//! # Format
//! ```text
//! "p/" name "/" term as 16 hexadecimal digits → the fields of `Stored`
//! ```
//! A chunk namespace hashes the part of a key before the first slash, so all positions share a partition.
//! Only [`STANDBY`] has terms. Every other name has the term 0.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use ringwood_api::error::Code;
use ringwood_api::json::{NamespaceReply, NamespaceRole, PositionBody, PositionReply};
use ringwood_control::topology::Feature;
use ringwood_env::UnixMillis;
use ringwood_node::{
    Consistency, DataOrigin, Durability, Namespace, NodeError, PageEntry, Policy, Put, Reply,
    Request, Scan,
};
use ringwood_wire::{Encoded, encoded_fields};

use crate::admission::Deadline;
use crate::backend::Backend;
use crate::context::RequestContext;
use crate::error::{Result, ServiceError};

/// The name of the position from which the cluster reports the lag of a standby.
const STANDBY: &str = "standby";
const PREFIX: &str = "p/";
const NAME_LEN_MAX: usize = 64;
/// The number of names in one namespace, apart from [`STANDBY`]. Concurrent puts can exceed it slightly.
const NAMES_MAX: usize = 64;
/// A cursor of the change feed has about 30 bytes for each partition, and a feeder may store several.
const STATE_LEN_MAX: usize = 512 << 10;
/// Reports matter most during an outage, so they wait no longer than this for the positions of standbys.
const REPORT_TIMEOUT: Duration = Duration::from_millis(700);
/// The number of positions that a report reads at a time.
const REPORT_CONCURRENCY: usize = 32;

#[derive(Debug)]
struct Stored {
    origin: DataOrigin,
    serial: u64,
    /// The time of the put, by the clock of its coordinator.
    stored_at: UnixMillis,
    lag_ms: Option<u64>,
    state: String,
}

encoded_fields!(Stored {
    origin,
    serial,
    stored_at,
    lag_ms,
    state
});

/// The operations on stored positions.
#[derive(Clone, Copy)]
pub struct Positions<'a> {
    pub(crate) backend: &'a Backend,
}

impl Positions<'_> {
    /// Returns the position `name`. The reply is empty if there is none, or if it is void.
    ///
    /// # Errors
    /// `PARAMETER_INVALID`, `UPGRADE_REQUIRED`, or the errors of a quorum read.
    pub async fn get(
        self,
        context: &RequestContext<'_>,
        namespace: &Namespace,
        name: &str,
    ) -> Result<PositionReply> {
        self.check_name(name)?;
        self.read(&context.deadline, namespace, name).await
    }

    /// Stores the position `name`, or removes it if the state is empty. The reply omits the state.
    ///
    /// # Errors
    /// `CHANGES_RESET`, `TERM_ENDED`, `PARAMETER_INVALID`, `VALUE_TOO_LARGE`, `UPGRADE_REQUIRED`, or the errors
    /// of a quorum write.
    pub async fn put(
        self,
        context: &RequestContext<'_>,
        namespace: &Namespace,
        name: &str,
        body: PositionBody,
    ) -> Result<PositionReply> {
        self.check_name(name)?;
        if body.state.len() > STATE_LEN_MAX {
            let detail = format!("the state of a position has at most {STATE_LEN_MAX} bytes");
            return Err(ServiceError::new(Code::ValueTooLarge, detail).with_parameter("state"));
        }
        let key = key_of(context, namespace, name)?;
        let deadline = &context.deadline;
        let earlier = self
            .scan(deadline, namespace, prefix_of(name), false)
            .await?;
        if earlier.last().is_some_and(|latest| latest.key > key) {
            let detail = "a feeder of a later term has stored its position";
            return Err(ServiceError::new(Code::TermEnded, detail));
        }
        let origin = self.backend.node.data_origin()?;
        let serial = latest(&earlier, &origin).map_or(0, |stored| stored.serial);
        // INVARIANT position-2
        if body.after.is_some_and(|after| after > serial) {
            return Err(position_lost(namespace));
        }
        let mut obsolete = Vec::from_iter(earlier.into_iter().map(|one| one.key));
        // INVARIANT position-1: an empty position of a standby stays, and hides the late puts of earlier terms.
        if body.state.is_empty() && name != STANDBY {
            self.delete(deadline, namespace, obsolete).await?;
            return Ok(PositionReply::default());
        }
        if obsolete.is_empty() && name != STANDBY {
            self.check_room(deadline, namespace).await?;
        }
        let stored = Stored {
            origin,
            serial: serial + 1,
            stored_at: self.backend.node.now(),
            lag_ms: body.lag_ms,
            state: body.state,
        };
        obsolete.retain(|one| *one != key);
        self.store(deadline, namespace, key, &stored).await?;
        // The position is stored whatever happens to the older ones, and the next put deletes them again.
        let _ = self.delete(deadline, namespace, obsolete).await;
        Ok(PositionReply {
            state: None,
            ..stored.reply(self.backend.node.now())
        })
    }

    /// Adds the progress of its feeder to each standby, if its position can be read in time.
    pub(crate) async fn add_progress(self, namespaces: &mut [NamespaceReply<Policy>]) {
        let deadline = &Deadline::after(REPORT_TIMEOUT);
        let mut reads = Vec::new();
        for reply in namespaces {
            if matches!(reply.role, NamespaceRole::Standby(_)) {
                reads.push(
                    async move { reply.progress = self.progress(deadline, &reply.name).await },
                );
            }
        }
        let mut reads = stream::iter(reads).buffer_unordered(REPORT_CONCURRENCY);
        while reads.next().await.is_some() {}
    }

    async fn progress(self, deadline: &Deadline, name: &str) -> Option<PositionReply> {
        let namespace = self.backend.node.namespace(name).ok()?;
        let position = self.read(deadline, &namespace, STANDBY).await.ok()?;
        Some(PositionReply {
            state: None,
            ..position
        })
    }

    async fn read(
        self,
        deadline: &Deadline,
        owner: &Namespace,
        name: &str,
    ) -> Result<PositionReply> {
        let found = self.scan(deadline, owner, prefix_of(name), false).await?;
        let node = &self.backend.node;
        let stored = latest(&found, &node.data_origin()?);
        Ok(stored.map(|one| one.reply(node.now())).unwrap_or_default())
    }

    fn check_name(self, name: &str) -> Result<()> {
        self.backend.node.require(Feature::Standbys)?;
        let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'-' | b'_');
        if (1..=NAME_LEN_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
            return Ok(());
        }
        let detail = format!(
            "the name of a position has 1 to {NAME_LEN_MAX} lowercase letters, digits, dots, hyphens and underscores"
        );
        Err(ServiceError::new(Code::ParameterInvalid, detail).with_parameter("name"))
    }

    async fn check_room(self, deadline: &Deadline, owner: &Namespace) -> Result<()> {
        let all = self.scan(deadline, owner, PREFIX.into(), true).await?;
        let standby = prefix_of(STANDBY);
        if all
            .iter()
            .filter(|one| !one.key.starts_with(&standby))
            .count()
            < NAMES_MAX
        {
            return Ok(());
        }
        let detail = format!(
            "namespace {:?} already has {NAMES_MAX} positions; remove one by storing an empty state",
            owner.name()
        );
        Err(ServiceError::new(Code::ParameterInvalid, detail).with_parameter("name"))
    }

    /// Returns all keys with `prefix`, in ascending order.
    async fn scan(
        self,
        deadline: &Deadline,
        owner: &Namespace,
        prefix: Bytes,
        keys_only: bool,
    ) -> Result<Vec<PageEntry>> {
        let mut scan = Scan {
            prefix: Some(prefix),
            limit: NAMES_MAX.min(self.backend.node.page_entries_max()),
            keys_only,
            ..Scan::default()
        };
        let mut found = Vec::new();
        loop {
            let request = Request::Scan {
                namespace: hidden(owner)?,
                scan: scan.clone(),
            };
            let Reply::Page(page) = self.execute(deadline, request).await? else {
                return Err(ServiceError::unexpected_reply());
            };
            found.extend(page.entries);
            scan.cursor = page.cursor;
            if scan.cursor.is_none() {
                return Ok(found);
            }
        }
    }

    async fn store(
        self,
        deadline: &Deadline,
        owner: &Namespace,
        key: Bytes,
        stored: &Stored,
    ) -> Result<()> {
        let request = Request::Put {
            namespace: hidden(owner)?,
            put: Put {
                key,
                value: stored.to_vec().into(),
                ..Put::default()
            },
            durability: Some(Durability::Synced),
        };
        self.execute(deadline, request).await.map(drop)
    }

    async fn delete(self, deadline: &Deadline, owner: &Namespace, keys: Vec<Bytes>) -> Result<()> {
        for key in keys {
            let request = Request::Delete {
                namespace: hidden(owner)?,
                key,
                context: None,
                durability: Some(Durability::Synced),
            };
            self.execute(deadline, request).await?;
        }
        Ok(())
    }

    async fn execute(self, deadline: &Deadline, request: Request) -> Result<Reply> {
        let node = &self.backend.node;
        let strict = Consistency {
            sloppy: Some(false),
            ..Consistency::default()
        };
        let step = node.execute(node.now(), strict, request);
        Box::pin(self.backend.complete(step, deadline)).await
    }
}

impl Stored {
    fn reply(self, now: UnixMillis) -> PositionReply {
        let age_ms = now.saturating_sub(self.stored_at);
        PositionReply {
            state: Some(self.state).filter(|state| !state.is_empty()),
            serial: self.serial,
            age_ms: Some(age_ms),
            lag_ms: self.lag_ms.map(|lag| lag.saturating_add(age_ms)),
        }
    }
}

/// Returns the position of the highest term, unless the namespace may have lost data since it was stored.
fn latest(found: &[PageEntry], present: &DataOrigin) -> Option<Stored> {
    let stored = Stored::decode(found.last()?.entry.as_ref()?.value()).ok()?;
    present.continues(&stored.origin).then_some(stored)
}

fn hidden(owner: &Namespace) -> Result<Arc<Namespace>> {
    Ok(Arc::clone(
        owner.chunks().ok_or(NodeError::NamespacesExhausted)?,
    ))
}

fn prefix_of(name: &str) -> Bytes {
    format!("{PREFIX}{name}/").into()
}

/// Returns the key that a put writes. The lookup of the namespace has checked the caller's term.
fn key_of(context: &RequestContext<'_>, namespace: &Namespace, name: &str) -> Result<Bytes> {
    let term = match &context.caller.term {
        _ if name != STANDBY => 0,
        Some(held) => held.term,
        None => {
            let detail = format!(
                "the position {STANDBY:?} of namespace {:?} needs the present term in the header Ringwood-Term",
                namespace.name()
            );
            return Err(ServiceError::new(Code::ParameterInvalid, detail));
        }
    };
    Ok(format!("{PREFIX}{name}/{term:016x}").into())
}

fn position_lost(namespace: &Namespace) -> ServiceError {
    let detail = format!(
        "namespace {:?} has gone back to an earlier state or may have lost data, and lacks the position from which \
         the feeder has continued; read the position again, and copy all keys if there is none",
        namespace.name()
    );
    ServiceError::new(Code::ChangesReset, detail)
}
