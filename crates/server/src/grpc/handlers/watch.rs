//! Handler for `WatchService.Watch`.
//!
//! The stream reads the next events from the shards' logs only after the previous message has been
//! sent. A slow watcher therefore falls behind in the log instead of using memory.

use std::mem::replace;
use std::sync::Arc;
use std::time::Duration;

use pb::watch_request::Target;
use ringwood_node::{Namespace, NodeError};
use ringwood_proto::v1 as pb;
use ringwood_service::Result;
use ringwood_service::admission::WaiterPermit;
use ringwood_strong::client::WatchCursor;
use ringwood_strong::model::{Change, DeleteCause, Event, KeyRange};

use super::options::non_empty;
use super::values;
use crate::grpc::call::Call;
use crate::grpc::message;
use crate::grpc::stream::Source;
use crate::http::transport::response_body::ResponseBody;

/// The longest time between two messages. They keep the client's cursor within the history, and
/// keep proxies from closing an idle stream.
const HEARTBEAT: Duration = Duration::from_secs(5);

/// The state of a watch between two messages.
pub(in crate::grpc) struct Watcher {
    namespace: Arc<Namespace>,
    range: KeyRange,
    cursor: Option<WatchCursor>,
    /// How long the next step waits for an event. The first one does not wait.
    wait: Duration,
    _permit: WaiterPermit,
}

pub(in crate::grpc) fn open(call: &Call, request: pb::WatchRequest) -> Result<Watcher> {
    let cursor = non_empty(request.cursor.as_str());
    Ok(Watcher {
        namespace: call.namespace(&request.namespace)?,
        range: match request.target {
            Some(Target::Key(key)) if key.is_empty() => return Err(NodeError::EmptyKey.into()),
            Some(Target::Key(key)) => KeyRange::key(key),
            Some(Target::Prefix(prefix)) => KeyRange::prefix(prefix),
            None => KeyRange::prefix(bytes::Bytes::new()),
        },
        cursor: cursor.map(str::parse).transpose()?,
        wait: Duration::ZERO,
        _permit: call.app.admit_waiter(call.caller.tenant())?,
    })
}

impl Source for Watcher {
    async fn next(&mut self, call: &Call) -> Result<Option<ResponseBody>> {
        let strong = call.app.service.strong(&self.namespace)?;
        let (range, wait) = (self.range.clone(), replace(&mut self.wait, HEARTBEAT));
        let context = call.waiting_context(wait);
        let page = strong.events(&context, range, self.cursor.take(), wait);
        let page = page.await?;
        let response = pb::WatchResponse {
            events: page.events.into_iter().map(describe).collect(),
            cursor: page.cursor.to_string(),
        };
        self.cursor = Some(page.cursor);
        Ok(Some(message::encode(&response)))
    }
}

fn describe(event: Event) -> pb::Event {
    let change = match event.change {
        Change::Put { record } => pb::event::Change::Put(values::of_record(record)),
        Change::Delete { cause } => pb::event::Change::Delete(i32::from(match cause {
            DeleteCause::Requested => pb::DeleteCause::Requested,
            DeleteCause::Expired => pb::DeleteCause::Expired,
            DeleteCause::LeaseEnded => pb::DeleteCause::LeaseEnded,
        })),
    };
    pb::Event {
        key: event.key,
        revision: event.revision.get(),
        change: Some(change),
    }
}
