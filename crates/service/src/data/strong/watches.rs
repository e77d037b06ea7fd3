//! Watches in a strong namespace.
//!
//! A watch is a series of calls to [`Strong::watch`], each from the cursor of the previous one. The
//! service keeps nothing between the calls, so a watcher that stops reading uses no memory here.

use std::time::Duration;

use ringwood_api::error::Code;
use ringwood_node::NodeError;
use ringwood_strong::client::{Request, Response, WatchCursor, WatchPage, WatchRequest};
use ringwood_strong::model::{self, Event, KeyRange, Previous, Revision};

use super::Strong;
use crate::context::RequestContext;
use crate::error::{Result, ServiceError};

/// The size of the keys and values, in bytes, after which a step of a watch ends.
pub(in crate::data) const EVENTS_LEN: u32 = 256 << 10;
/// The longest wait of a step while a report of progress is pending.
pub(in crate::data) const PROGRESS_WAIT: Duration = Duration::from_millis(20);

/// The options and the position of a watch.
#[derive(Clone, Debug)]
pub struct Watch {
    pub(crate) range: KeyRange,
    /// The position after which events are wanted. `None` is the present.
    pub cursor: Option<WatchCursor>,
    /// Instead of a cursor: the first revision to deliver. The range must be in one shard.
    pub start_revision: Option<Revision>,
    /// Whether events have their previous record.
    pub wants_previous: bool,
    /// Requests one [report of progress](WatchStep::is_progress). It can be set before any step.
    pub wants_progress: bool,
    /// The position that the pending report waits for.
    progress_target: Option<WatchCursor>,
}

/// The result of one step of a watch.
#[derive(Clone, Debug)]
pub struct WatchStep {
    /// The changes. Their previous record is [`Previous::Absent`] unless the watch wants it.
    pub events: Vec<Event>,
    /// The position after the events.
    pub cursor: WatchCursor,
    /// Whether the watch has now delivered all writes from before the request for progress.
    pub is_progress: bool,
}

impl Watch {
    /// Describes a watch of `range` that starts at the present.
    #[must_use]
    pub const fn new(range: KeyRange) -> Self {
        Self {
            range,
            cursor: None,
            start_revision: None,
            wants_previous: false,
            wants_progress: false,
            progress_target: None,
        }
    }
}

impl WatchStep {
    /// Returns the revision up to which all events are delivered, if the watch covers one shard.
    #[must_use]
    pub fn revision(&self) -> Option<Revision> {
        match *self.cursor.revisions() {
            [(_, revision)] => Some(revision),
            _ => None,
        }
    }
}

impl Strong<'_> {
    /// Returns the next changes of `watch` and advances it. It waits up to `wait` for the first one.
    ///
    /// # Errors
    /// `VERSIONS_NOT_KEPT`, `PARAMETER_INVALID`, or those of [`Strong::events`].
    pub async fn watch(
        self,
        context: &RequestContext<'_>,
        watch: &mut Watch,
        mut wait: Duration,
    ) -> Result<WatchStep> {
        if watch.wants_previous {
            self.require_versions()?;
        }
        if let Some(first) = watch.start_revision {
            watch.cursor = Some(self.cursor_before(watch, first)?);
            watch.start_revision = None;
        }
        if watch.wants_progress {
            let present = self.events(context, watch.range.clone(), None, Duration::ZERO);
            watch.progress_target = Some(Box::pin(present).await?.cursor);
            watch.wants_progress = false;
        }
        if watch.progress_target.is_some() {
            wait = wait.min(PROGRESS_WAIT);
        }
        let page = self.events(context, watch.range.clone(), watch.cursor.clone(), wait);
        let WatchPage { mut events, cursor } = page.await?;
        if !watch.wants_previous {
            for event in &mut events {
                event.previous = Previous::Absent;
            }
        }
        watch.cursor = Some(cursor.clone());
        let is_reached = |target: &mut WatchCursor| cursor.has_reached(target, &self.layout());
        Ok(WatchStep {
            is_progress: watch.progress_target.take_if(is_reached).is_some(),
            events,
            cursor,
        })
    }

    /// Returns the position from which `watch` delivers the revision `first`.
    fn cursor_before(self, watch: &Watch, first: Revision) -> Result<WatchCursor> {
        let invalid = |detail: &'static str| {
            ServiceError::new(Code::ParameterInvalid, detail).with_parameter("start_revision")
        };
        if watch.cursor.is_some() {
            return Err(invalid(
                "a watch takes a cursor or a start revision, but not both",
            ));
        }
        let after = Revision::new(first.get().saturating_sub(1));
        WatchCursor::after_revision(&self.layout(), &watch.range, after).map_err(|error| match error {
            model::Error::Invalid { .. } => invalid(
                "the watched keys are in several shards, each with its own revisions; start from a cursor",
            ),
            error => error.into(),
        })
    }

    /// Returns the changes in `range` that follow `cursor`, and waits up to `wait` for the first one.
    /// Without a cursor, it returns the present position and no events.
    ///
    /// # Errors
    /// `HISTORY_COMPACTED`, `CURSOR_INVALID`, `UNAVAILABLE` if the server stops, or the error of an
    /// unavailable shard.
    pub async fn events(
        self,
        context: &RequestContext<'_>,
        range: KeyRange,
        cursor: Option<WatchCursor>,
        wait: Duration,
    ) -> Result<WatchPage> {
        let request = WatchRequest {
            range,
            cursor,
            len_max: EVENTS_LEN,
            wait,
        };
        self.watch_step(context, request).await
    }

    /// Like [`Self::events`], with any size of the step.
    pub(in crate::data) async fn watch_step(
        self,
        context: &RequestContext<'_>,
        request: WatchRequest,
    ) -> Result<WatchPage> {
        self.require_history()?;
        let deadline = context.deadline.extended(request.wait);
        let has_rows = request.len_max == Event::WITH_ROWS;
        let events = self.call(Request::Watch(request), &deadline);
        match self.waiters.unless_stopping(events).await?? {
            Response::Events(page) if has_rows => Ok(page),
            Response::Events(page) => require_values(&page).map(|()| page),
            _ => Err(ServiceError::unexpected_reply()),
        }
    }

    pub(super) fn require_history(self) -> Result<()> {
        if self.namespace.policy().history().is_zero() {
            let detail = format!(
                "namespace {:?} keeps no history, so it cannot be watched; raise its \
                 history_seconds",
                self.namespace.name()
            );
            return Err(ServiceError::new(Code::OtherKind, detail));
        }
        Ok(())
    }

    /// Returns whether a restore separates `cursor` from the history of this namespace.
    pub(crate) fn is_across_restore(self, cursor: &WatchCursor) -> bool {
        let (issuer, admin) = (cursor.namespace(), self.backend.node.namespace_admin());
        issuer != self.namespace.id() && admin.is_counterpart(self.namespace, issuer)
    }
}

/// Fails if the value of an event is not in the log. Only a write from a time when the namespace kept no
/// history can lack it.
fn require_values(page: &WatchPage) -> Result<()> {
    for event in page.events.iter().rev() {
        if matches!(&event.change, model::Change::Put { record } if record.is_joined()) {
            let floor = event.revision;
            return Err(NodeError::Strong(model::Error::HistoryCompacted { floor }).into());
        }
    }
    Ok(())
}
