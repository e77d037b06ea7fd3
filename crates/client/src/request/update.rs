//! Read-modify-write of one key, in a namespace of any mode.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use ringwood_api::error::{Code, Outcome};
use ringwood_api::json::NamespaceReply;

use super::get;
use super::write::{Delete, Put};
use crate::error::{Error, Result};
use crate::executor::{Call, namespace_path};
use crate::model::{CausalContext, Consistency, Entry, Merge};
use crate::scope::Scope;
use crate::time::Contention;

type Change = Box<dyn FnMut(Option<&[u8]>) -> Option<Bytes> + Send>;

/// A read of a key, followed by a write of a value that depends on it. It yields the new value.
///
/// | Namespace | If another client writes between the two |
/// |---|---|
/// | Strong | The update starts again, until its timeout. No update is lost. |
/// | Siblings | Both values stay, and the next update [merges](Update::merge) them. |
/// | Last write wins | [`modify`](crate::Namespace::modify) refuses to run. |
#[must_use = "a request does nothing until it is awaited"]
pub struct Update {
    scope: Scope,
    key: Bytes,
    change: Change,
    merge: Option<Merge>,
    ttl: Option<Duration>,
}

awaitable!(Update => Option<Bytes>);

/// The state of the key that an attempt has read.
struct Base {
    entry: Option<Entry>,
    context: Option<CausalContext>,
    is_strong: bool,
    /// When the last of the values expires.
    expires_at: Option<SystemTime>,
}

impl Update {
    pub(crate) fn new(scope: Scope, key: Bytes, change: Change) -> Self {
        Self {
            scope,
            key,
            change,
            merge: None,
            ttl: None,
        }
    }

    options!(consistency);

    /// Combines siblings, newest first, into the value that the update sees. Without this option,
    /// siblings fail with [`Code::Siblings`].
    pub fn merge<V: Into<Bytes>>(
        mut self,
        mut merge: impl FnMut(&[Entry]) -> V + Send + 'static,
    ) -> Self {
        self.merge = Some(Box::new(move |entries| merge(entries).into()));
        self
    }

    /// Gives the key a new time to live. The key keeps its content type and its lease.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    async fn send(mut self) -> Result<Option<Bytes>> {
        let mut contention = Contention::new(self.scope.timeout);
        loop {
            self.scope.timeout = contention.time_left();
            let base = match self.read().await {
                // Another client replaced a large value while it was read.
                Err(error) if error.is(Code::PreconditionFailed) => {
                    contention.pause().await?;
                    continue;
                }
                base => base?,
            };
            if !base.is_strong {
                self.scope.timeout = contention.time_left();
                require_siblings(&self.scope).await?;
            }
            let value = (self.change)(base.entry.as_ref().map(|entry| &entry.value[..]));
            self.scope.timeout = contention.time_left();
            let Err(error) = self.write(base, value.clone()).await else {
                return Ok(value);
            };
            let has_lost_race =
                error.is(Code::PreconditionFailed) && error.outcome() == Outcome::NotApplied;
            if !has_lost_race {
                return Err(error);
            }
            contention.pause().await?;
        }
    }

    async fn read(&mut self) -> Result<Base> {
        let mut response = get::read(&self.scope, &self.key).await?;
        // A strong namespace has served a stale read, which may lack the key.
        if response.header("ringwood-replicas") == Some("one") {
            self.scope.consistency = Some(Consistency::Quorum);
            response = get::read(&self.scope, &self.key).await?;
        }
        let mut siblings = get::decode(&self.key, &response)?;
        if self.merge.is_some() {
            get::load_omitted(&self.scope, &mut siblings).await?;
        }
        Ok(Base {
            is_strong: response.header("ringwood-revision").is_some(),
            expires_at: last_expiry(&siblings.entries),
            context: siblings.context.clone(),
            entry: match &mut self.merge {
                Some(merge) => siblings.merged(merge),
                None if siblings.entries.len() > 1 => return Err(response.to_error()),
                None => siblings.entries.pop(),
            },
        })
    }

    async fn write(&mut self, base: Base, value: Option<Bytes>) -> Result<()> {
        let (scope, key) = (self.scope.clone(), self.key.clone());
        // Without a context, the delete would also remove values that the update has not seen.
        if value.is_none() && base.entry.is_none() {
            return Ok(());
        }
        let keeps_expiry = base.entry.is_some();
        let old = base.entry.unwrap_or_default();
        let revision = base.is_strong.then(|| old.revision.unwrap_or(0));
        let Some(value) = value else {
            let delete = Delete::new(scope, key).context(base.context);
            let delete = revision.into_iter().fold(delete, Delete::if_revision);
            return delete.await.map(drop);
        };
        let mut put = Put::new(scope, key, value).context(base.context);
        put = revision.into_iter().fold(put, Put::if_revision);
        put = match (self.ttl, base.expires_at) {
            (Some(ttl), _) => put.ttl(ttl),
            (None, _) if !keeps_expiry => put,
            (None, Some(time)) => put.expires_at(time),
            (None, None) => put.no_ttl(),
        };
        put = old.lease.into_iter().fold(put, Put::lease);
        put = old.content_type.into_iter().fold(put, Put::content_type);
        put.await.map(drop)
    }
}

/// Fails unless the eventual namespace keeps concurrent writes. The policy is not cached, because
/// the namespace may be dropped and created again with another one.
async fn require_siblings(scope: &Scope) -> Result<()> {
    let name = &scope.namespace;
    let response = scope.send(Call::read(namespace_path(name))).await?;
    if response.json::<NamespaceReply>()?.policy.conflicts == "siblings" {
        return Ok(());
    }
    let detail = format!(
        "the namespace {name} can lose concurrent updates; use a strong namespace, or one that \
         keeps siblings"
    );
    Err(Error::new(Code::ConditionUnsupported, &detail).with_outcome(Outcome::NotApplied))
}

/// Returns `None` if there is no value, or if one of them never expires.
fn last_expiry(entries: &[Entry]) -> Option<SystemTime> {
    let times: Option<Vec<_>> = entries.iter().map(|entry| entry.expires_at).collect();
    times?.into_iter().max()
}
