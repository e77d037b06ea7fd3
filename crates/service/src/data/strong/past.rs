//! Reads of the past in a strong namespace: gets, scans and the versions of a key.

use bytes::Bytes;
use ringwood_api::error::Code;
use ringwood_env::UnixMillis;
use ringwood_node::Scan;
use ringwood_strong::client::{Request, Response, ScanCursor, ScanPage, ScanRequest};
use ringwood_strong::model::{Item, KeyVersion, Moment, Revision};

use super::Strong;
use super::past_time::PastTime;
use super::reads::{KeyState, key_in_message};
use crate::context::RequestContext;
use crate::error::{Result, ServiceError};

/// The moment that a get reads.
#[derive(Clone, Copy, Debug)]
pub enum PastMoment {
    /// A time.
    Time(PastTime),
    /// A revision of the key's shard.
    Revision(Revision),
}

/// One page of a scan of the past.
#[derive(Debug)]
pub struct PastPage {
    /// The keys, in the order of the scan. Some records may lack their value.
    pub items: Vec<Item>,
    /// The cursor for the next page, or `None` on the last page.
    pub cursor: Option<String>,
    /// The moment that all pages read.
    pub at: UnixMillis,
}

/// One page of the versions of a key.
#[derive(Debug)]
pub struct Versions {
    /// The versions, newest first.
    pub versions: Vec<KeyVersion>,
    /// The cursor for the next page, or `None` on the last page.
    pub cursor: Option<String>,
}

impl Strong<'_> {
    /// Reads a key as it was at `moment`.
    ///
    /// # Errors
    /// `VERSIONS_NOT_KEPT`, `PAST_COMPACTED`, `FUTURE_TIME`, `FUTURE_REVISION`, `VALUE_NOT_KEPT`, or the
    /// error of an unavailable shard.
    pub async fn get_at(
        self,
        context: &RequestContext<'_>,
        key: Bytes,
        moment: PastMoment,
    ) -> Result<KeyState> {
        self.require_versions()?;
        let at = match moment {
            PastMoment::Time(time) => Moment::Time {
                time: self.resolve(time)?,
            },
            PastMoment::Revision(revision) => Moment::Revision { revision },
        };
        let namespace = self.namespace.id();
        let reads = &self.backend.value_reads;
        let mut _turn = None;
        if reads.needs_turn(namespace, &self.backend.admission) {
            _turn = Some(reads.take_turn(namespace, &context.deadline).await?);
        }
        let request = Request::GetAt {
            key: key.clone(),
            at,
        };
        let (record, revision) = match (self.call(request, &context.deadline).await, moment) {
            (Ok(Response::Record { record, revision }), _) => (record, revision),
            (Ok(_), _) => return Err(ServiceError::unexpected_reply()),
            (Err(error), PastMoment::Revision(_)) if error.code() == Code::FutureTime => {
                return Err(ServiceError::new(Code::FutureRevision, error.to_string()));
            }
            (Err(error), _) => return Err(error),
        };
        if record.as_ref().is_some_and(|record| !record.is_kept()) {
            let detail = format!(
                "key {} existed at that moment, but its value was not kept; past versions do not \
                 cover collections and large values",
                key_in_message(&key)
            );
            return Err(ServiceError::new(Code::ValueNotKept, detail));
        }
        reads.raise(namespace, record.as_ref().map_or(0, |one| one.value.len()));
        Ok(KeyState {
            key,
            namespace,
            record,
            revision,
            is_stale: false,
            is_past: true,
        })
    }

    /// Reads one page of a range as it was at `time`. The cursor carries the time of the first page.
    ///
    /// # Errors
    /// `VERSIONS_NOT_KEPT`, `PAST_COMPACTED`, `FUTURE_TIME`, or those of [`Strong::scan`].
    pub async fn scan_at(
        self,
        context: &RequestContext<'_>,
        scan: Scan,
        time: PastTime,
    ) -> Result<PastPage> {
        self.require_versions()?;
        let request = self.scan_request(scan)?;
        let at = match request.cursor.as_ref().map(ScanCursor::moment) {
            None => self.resolve(time)?,
            Some(Some(Moment::Time { time: first })) if time.may_mean(first) => first,
            Some(_) => {
                let detail = "the cursor belongs to a scan of another moment; use the time of the first page";
                return Err(ServiceError::new(Code::CursorInvalid, detail));
            }
        };
        let page = self.page_at(context, request, Some(at)).await?;
        Ok(PastPage {
            items: page.items,
            cursor: page.cursor.map(|cursor| cursor.to_string()),
            at,
        })
    }

    /// Lists up to `limit` versions of a key, and at most 1,000.
    ///
    /// # Errors
    /// `VERSIONS_NOT_KEPT`, `CURSOR_INVALID`, or the error of an unavailable shard.
    pub async fn versions(
        self,
        context: &RequestContext<'_>,
        key: Bytes,
        limit: usize,
        cursor: Option<&str>,
    ) -> Result<Versions> {
        self.require_versions()?;
        // The revisions of another namespace with the same name say nothing about this one.
        let origin = format!("{}.", self.namespace.id().get());
        let decode = |text: &str| {
            let revision = text
                .strip_prefix(&origin)
                .and_then(|rest| rest.parse().ok());
            revision.map(Revision::new).ok_or_else(|| {
                let detail = "the cursor is not from a list of versions in this namespace";
                ServiceError::new(Code::CursorInvalid, detail)
            })
        };
        let request = Request::Versions {
            key,
            before: cursor.map(decode).transpose()?,
            limit: u32::try_from(limit).unwrap_or(u32::MAX),
        };
        let Response::Versions(page) = self.call(request, &context.deadline).await? else {
            return Err(ServiceError::unexpected_reply());
        };
        Ok(Versions {
            cursor: page.next.map(|next| format!("{origin}{next}")),
            versions: page.versions,
        })
    }

    /// Reads a page at `time`, or in the present.
    pub(super) async fn page_at(
        self,
        context: &RequestContext<'_>,
        request: ScanRequest,
        time: Option<UnixMillis>,
    ) -> Result<ScanPage> {
        let request = match time {
            None => Request::Scan(request),
            Some(time) => Request::ScanAt {
                request: Box::new(request),
                at: Moment::Time { time },
            },
        };
        match self.call(request, &context.deadline).await? {
            Response::Page(page) => Ok(page),
            _ => Err(ServiceError::unexpected_reply()),
        }
    }

    pub(crate) fn resolve(self, time: PastTime) -> Result<UnixMillis> {
        let now = self.node().majority_time();
        time.resolve(now.reached, now.latest)
    }

    pub(super) fn require_versions(self) -> Result<()> {
        if self.namespace.policy().keep_versions_seconds.is_some() {
            return Ok(());
        }
        let detail = format!(
            "namespace {:?} keeps no past versions; the policy keep_versions_seconds keeps future ones",
            self.namespace.name()
        );
        Err(ServiceError::new(Code::VersionsNotKept, detail))
    }
}
