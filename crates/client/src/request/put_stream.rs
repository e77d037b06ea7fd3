//! Puts whose value comes from a reader.

use std::fmt;
use std::pin::Pin;
use std::time::{Duration, SystemTime};

use super::write::Put;
use crate::error::Result;
use crate::executor::{Reader, Source};
use crate::model::{CausalContext, Consistency, Entry, LeaseId, Written};

/// Defines setters that pass their arguments on to the [`Put`].
macro_rules! as_for_put {
    ($($setter:ident($($argument:ident: $type:ty)?)),* $(,)?) => {$(
        #[doc = concat!("As [`Put::", stringify!($setter), "`].")]
        pub fn $setter(mut self $(, $argument: $type)?) -> Self {
            self.put = self.put.$setter($($argument)?);
            self
        }
    )*};
}

/// A write of a value of any size, which is sent while it is read.
///
/// The key keeps its old value unless the reader ends without an error. The timeout limits each wait
/// for the server, and not the whole transfer. A server tolerates a pause of the reader for up to its
/// `limits.idle_timeout`, unless other uploads wait for memory.
///
/// A reader cannot be rewound, so the client retries only until it has sent the first MiB. A later
/// failure has the outcome [`NotApplied`](crate::Outcome::NotApplied) unless the whole value was sent.
#[must_use = "a request does nothing until it is awaited"]
pub struct PutStream<'a> {
    put: Put,
    reader: Reader<'a>,
    size: Option<u64>,
}

impl<'a> PutStream<'a> {
    pub(crate) fn new(put: Put, reader: Reader<'a>) -> Self {
        Self {
            put,
            reader,
            size: None,
        }
    }

    /// Declares the size of the value in bytes, so that a server rejects an oversized one before its
    /// transfer. A reader of another length fails with [`ErrorKind::Source`](crate::ErrorKind::Source).
    pub fn size(mut self, size: impl Into<Option<u64>>) -> Self {
        self.size = size.into();
        self
    }

    as_for_put!(
        timeout(timeout: Duration),
        consistency(level: Consistency),
        idempotency_key(key: impl Into<String>),
        idempotent(),
        buffered(),
        context(context: impl Into<Option<CausalContext>>),
        if_revision(revision: u64),
        if_unchanged(entry: Option<&Entry>),
        if_exists(),
        if_absent(),
        ttl(ttl: Duration),
        no_ttl(),
        expires_at(time: SystemTime),
        content_type(content_type: impl Into<String>),
        lease(lease: LeaseId),
    );
}

impl<'a> IntoFuture for PutStream<'a> {
    type Output = Result<Written>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send + 'a>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let source = Source::of_reader(self.reader, self.size).await?;
            self.put.send_from(source).await
        })
    }
}

impl fmt::Debug for PutStream<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        (out.debug_struct("PutStream"))
            .field("put", &self.put)
            .field("size", &self.size)
            .finish_non_exhaustive()
    }
}
