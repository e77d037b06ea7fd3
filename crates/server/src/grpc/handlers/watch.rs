//! Handlers for `WatchService`.
//!
//! The stream reads the next events from the shards' logs only after the previous message has been
//! sent. A slow watcher therefore falls behind in the log instead of using memory.

use std::mem::replace;
use std::sync::Arc;
use std::time::Duration;

use pb::watch_with_options_request::Target;
use ringwood_node::{Namespace, NodeError};
use ringwood_proto::v1 as pb;
use ringwood_service::Result;
use ringwood_service::admission::WaiterPermit;
use ringwood_service::data::Watch;
use ringwood_strong::model::{Change, Event, KeyRange, Previous, Revision};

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
    watch: Watch,
    /// How long the next step waits for an event. The first one does not wait.
    wait: Duration,
    _permit: WaiterPermit,
}

pub(in crate::grpc) fn open(call: &Call, request: pb::WatchRequest) -> Result<Watcher> {
    let request = pb::WatchWithOptionsRequest {
        namespace: request.namespace,
        target: request.target.map(|target| match target {
            pb::watch_request::Target::Key(key) => Target::Key(key),
            pb::watch_request::Target::Prefix(prefix) => Target::Prefix(prefix),
        }),
        cursor: request.cursor,
        ..pb::WatchWithOptionsRequest::default()
    };
    open_with_options(call, request)
}

pub(in crate::grpc) fn open_with_options(
    call: &Call,
    request: pb::WatchWithOptionsRequest,
) -> Result<Watcher> {
    let namespace = call.namespace(&request.namespace)?;
    let mut watch = Watch::new(match request.target {
        Some(Target::Key(key)) if key.is_empty() => return Err(NodeError::EmptyKey.into()),
        Some(Target::Key(key)) => KeyRange::key(key),
        Some(Target::Prefix(prefix)) => KeyRange::prefix(prefix),
        None => KeyRange::prefix(bytes::Bytes::new()),
    });
    watch.cursor = non_empty(request.cursor.as_str())
        .map(str::parse)
        .transpose()?;
    watch.start_revision = request.start_revision.map(Revision::new);
    watch.wants_previous = request.previous;
    watch.wants_progress = request.progress;
    Ok(Watcher {
        namespace,
        watch,
        wait: Duration::ZERO,
        _permit: call.app.admit_waiter(call.caller.tenant())?,
    })
}

impl Source for Watcher {
    async fn next(&mut self, call: &Call) -> Result<Option<ResponseBody>> {
        let strong = call.app.service.strong(&self.namespace)?;
        let wait = replace(&mut self.wait, HEARTBEAT);
        let context = call.waiting_context(wait);
        let step = strong.watch(&context, &mut self.watch, wait).await?;
        Ok(Some(message::encode(&pb::WatchResponse {
            revision: step.revision().map(Revision::get),
            progress: step.is_progress,
            cursor: step.cursor.to_string(),
            events: step.events.into_iter().map(describe).collect(),
        })))
    }
}

fn describe(event: Event) -> pb::Event {
    let change = match event.change {
        Change::Put { record } => pb::event::Change::Put(values::of_record(record)),
        Change::Delete { cause } => pb::event::Change::Delete(values::cause(cause)),
    };
    pb::Event {
        key: event.key,
        revision: event.revision.get(),
        change: Some(change),
        previous: match event.previous {
            Previous::Absent => None,
            Previous::Record(record) => Some(values::of_record(*record)),
            Previous::Unknown => Some(pb::Value {
                collection: pb::CollectionType::NotKept.into(),
                ..pb::Value::default()
            }),
        },
    }
}
