//! The requests that handles return. Set options on a request, and then await it.
//!
//! Every request fails with an [`Error`](crate::Error). Dropping its future cancels it, which
//! leaves the outcome of a write unknown.

/// Makes a request with a field `scope` and a method `send` awaitable.
macro_rules! awaitable {
    ($request:ident => $output:ty) => {
        impl $request {
            /// Replaces the handle's timeout, which covers all attempts of the request.
            pub fn timeout(mut self, timeout: std::time::Duration) -> Self {
                self.scope.timeout = timeout;
                self
            }
        }

        impl IntoFuture for $request {
            type Output = crate::error::Result<$output>;
            type IntoFuture = std::pin::Pin<Box<dyn Future<Output = Self::Output> + Send>>;

            fn into_future(self) -> Self::IntoFuture {
                Box::pin(self.send())
            }
        }

        impl std::fmt::Debug for $request {
            fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                (out.debug_struct(stringify!($request)))
                    .field("scope", &self.scope)
                    .finish_non_exhaustive()
            }
        }
    };
}

/// Defines setters of the options that several requests share.
macro_rules! options {
    ($($option:ident),*) => { $(options!(@$option);)* };
    (@consistency) => {
        /// Replaces the consistency level of the handle or the namespace.
        pub fn consistency(mut self, level: crate::model::Consistency) -> Self {
            self.scope.consistency = Some(level);
            self
        }
    };
    (@idempotency_key) => {
        /// Replaces the automatic idempotency key, so that a strong namespace also recognizes your
        /// own repetition of this write within ten minutes. The key has 1 to 255 ASCII characters.
        /// An eventual namespace ignores it.
        pub fn idempotency_key(mut self, key: impl Into<String>) -> Self {
            self.options.idempotency_key = Some(key.into());
            self
        }
    };
    (@idempotent) => {
        /// Declares that applying this write twice is harmless, so that the client repeats it after
        /// an unknown outcome. In an eventual namespace, either copy can overwrite a later write.
        pub fn idempotent(mut self) -> Self {
            self.options.is_idempotent = true;
            self
        }
    };
    (@expiry) => {
        /// Sets the time to live, rounded up to whole seconds. The default is the namespace's.
        pub fn ttl(mut self, ttl: std::time::Duration) -> Self {
            self.expiry = Some(("ttl", crate::time::whole_seconds(ttl).to_string()));
            self
        }

        /// Keeps the key for ever, even if the namespace has a default time to live.
        pub fn no_ttl(mut self) -> Self {
            self.expiry = Some(("ttl", "never".to_owned()));
            self
        }

        /// Sets the expiry time, such as an [`Entry::expires_at`](crate::Entry::expires_at), instead of
        /// a time to live.
        pub fn expires_at(mut self, time: std::time::SystemTime) -> Self {
            let since_epoch = time.duration_since(std::time::UNIX_EPOCH);
            self.expiry = Some(("expires_at", since_epoch.unwrap_or_default().as_millis().to_string()));
            self
        }
    };
    (@past) => {
        /// Reads the key as it was at `time`. The namespace must
        /// [keep versions](crate::admin::PolicySpec::keep_versions).
        pub fn at(mut self, time: impl Into<crate::model::PastTime>) -> Self {
            self.moment = Some(("at", time.into().0));
            self
        }

        /// Like [`Self::at`], for the moment at which the key's shard had this revision.
        pub fn at_revision(mut self, revision: u64) -> Self {
            self.moment = Some(("revision", revision.to_string()));
            self
        }
    };
    (@buffered) => {
        /// Lets a sole replica acknowledge the write before it has synced it to disk.
        pub fn buffered(mut self) -> Self {
            self.options.is_buffered = true;
            self
        }
    };
}

/// Makes a type with a method `poll_item` a stream that also has an inherent `next`.
macro_rules! stream {
    ($stream:ident => $item:ty) => {
        impl $stream {
            /// Waits for the next item. Cancelling the wait loses no item.
            pub async fn next(&mut self) -> Option<crate::error::Result<$item>> {
                std::future::poll_fn(|context| self.poll_item(context)).await
            }
        }

        impl futures_util::Stream for $stream {
            type Item = crate::error::Result<$item>;

            fn poll_next(
                mut self: std::pin::Pin<&mut Self>,
                context: &mut std::task::Context<'_>,
            ) -> std::task::Poll<Option<Self::Item>> {
                self.poll_item(context)
            }
        }

        impl std::fmt::Debug for $stream {
            fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                (out.debug_struct(stringify!($stream))).finish_non_exhaustive()
            }
        }
    };
}

mod batch;
mod changes;
mod counter;
mod download;
mod get;
mod get_stream;
mod key_metadata;
mod lease;
mod lock;
mod past;
mod put_stream;
mod raw;
mod scan;
mod set;
mod transaction;
mod txn;
mod update;
mod watch;
mod write;

pub use batch::{Batch, BatchItem, ItemResult};
pub use changes::{ChangePage, ChangeStream, KeyChange, ReadChanges};
pub use counter::{Counter, CounterValue, Increment};
pub use get::{Get, GetSiblings};
pub use get_stream::{GetStream, ValueStream};
pub use key_metadata::{Exists, Expire};
pub(crate) use lease::list_leases;
pub use lease::{GrantLease, KeepAlive, Lease, LeaseStatus};
pub use lock::{AcquireLock, Lock};
pub use past::{KeyVersion, Reversal, Revert, RevertReport, VersionPage, Versions};
pub use put_stream::PutStream;
pub use raw::{Method, RawRequest};
pub use scan::{Entries, Page, Scan};
pub use set::{ChangeSet, DeleteSet, Set, SetPage};
pub use transaction::Transaction;
pub(crate) use transaction::transact;
pub use txn::{Comparison, Condition, Op, OpResult, RangeOrder, Txn, TxnResult};
pub use update::Update;
pub use watch::{Changes, DeleteCause, Event, Watch, Watcher};
pub use write::{Delete, Put};

pub use crate::transport::Response;
