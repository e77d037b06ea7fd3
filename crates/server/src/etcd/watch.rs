//! The Watch service: the requests and responses of one stream.
//!
//! The service's [`EtcdWatches`] orders events and progress. This module assigns the ids, applies each watch's
//! options and encodes the responses. It produces output only when the connection has taken the previous one.

use std::collections::BTreeMap;
use std::future::pending;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use ringwood_node::Namespace;
use ringwood_proto::etcd as pb;
use ringwood_service::data::{EtcdWatches, WatchMessage};
use ringwood_strong::model::{Change, Event, Previous, Revision};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

use super::call::Call;
use super::convert::{key_range, key_value, number};
use super::error::{Error, Result};
use super::requests::Requests;
use crate::grpc::message;

/// The watch id of a refusal, and of progress that concerns the whole stream.
const NO_WATCH: i64 = -1;
/// How often an idle watch with `progress_notify` gets a report.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The size of the events in one fragment, in bytes.
const FRAGMENT_LEN: usize = 3 << 19;
/// The output is sent once it has this many bytes.
const OUTPUT_LEN: usize = 64 << 10;

const EMPTY_RANGE: &str = "mvcc: watcher range is empty";
const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";

/// The state of one stream.
pub(super) struct Watches {
    /// Present from the first watch until its namespace is dropped or replaced.
    source: Option<EtcdWatches>,
    /// The watches by their ids in `source`.
    open: BTreeMap<u64, Watch>,
    /// Maps the client's ids to those in `source`.
    ids: BTreeMap<i64, u64>,
    next_id: i64,
    /// The revision in the headers, which never decreases.
    revision: Revision,
    output: Vec<u8>,
    ticks: Interval,
    /// Whether the client waits for the progress of the whole stream.
    owes_progress: bool,
    /// Whether `source` may have further messages.
    has_more: bool,
    is_input_open: bool,
}

struct Watch {
    id: i64,
    first: Revision,
    hides_puts: bool,
    hides_deletes: bool,
    wants_previous: bool,
    may_fragment: bool,
    progress: Progress,
}

/// The state of the periodic reports of one watch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    Off,
    /// The watch has had events in this interval, and needs no report.
    Busy,
    Idle,
    Due,
}

impl Watches {
    pub(super) fn new() -> Self {
        let mut ticks = interval_at(Instant::now() + PROGRESS_INTERVAL, PROGRESS_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            source: None,
            open: BTreeMap::new(),
            ids: BTreeMap::new(),
            next_id: 0,
            revision: Revision::NONE,
            output: Vec::new(),
            ticks,
            owes_progress: false,
            has_more: false,
            is_input_open: true,
        }
    }

    /// Returns the next framed responses. The stream continues after the client has closed its side.
    pub(super) async fn next(
        &mut self,
        call: &Call,
        requests: &mut Requests,
    ) -> Result<Option<Bytes>> {
        while self.output.is_empty() {
            let etcd = call.app().service.etcd(call.namespace())?;
            let context = call.step_context();
            match etcd.while_valid(&context, self.wait(requests)).await?? {
                Some(pb::WatchAction::Create(request)) => {
                    Box::pin(self.create(call, request)).await?
                }
                Some(pb::WatchAction::Cancel(request)) => {
                    self.cancel(call, request.watch_id, Revision::NONE)
                }
                Some(pb::WatchAction::Progress(_)) => Box::pin(self.request_progress(call)).await?,
                None => {}
            }
            if call.requires_leader() && self.source.as_ref().is_some_and(EtcdWatches::has_outage) {
                return Err(Error::NO_LEADER);
            }
            self.deliver(call).await;
        }
        Ok(Some(mem::take(&mut self.output).into()))
    }

    /// Waits until there may be work, and returns the client's request if that is the reason.
    async fn wait(&mut self, requests: &mut Requests) -> Result<Option<pb::WatchAction>> {
        tokio::select! {
            biased;
            request = requests.next::<pb::WatchRequest>(), if self.is_input_open => {
                let request = request?;
                self.is_input_open = request.is_some();
                return Ok(request.and_then(|request| request.request));
            }
            _ = self.ticks.tick() => self.end_interval(),
            () = changed(self.source.as_ref(), self.has_more) => {}
        }
        Ok(None)
    }

    async fn create(&mut self, call: &Call, mut request: pb::WatchCreateRequest) -> Result<()> {
        let namespace = self.resolve(call).await?;
        let etcd = call.app().service.etcd(&namespace)?;
        let context = call.step_context();
        if request.key.is_empty() {
            request.key = Bytes::from_static(&[0]);
        }
        let range = key_range(request.key.clone(), request.range_end.clone());
        let reason = match (range, u64::try_from(request.start_revision)) {
            (_, Err(_)) => Error::COMPACTED.message().to_owned(),
            (None, _) => EMPTY_RANGE.to_owned(),
            _ if request.watch_id != 0 && self.ids.contains_key(&request.watch_id) => {
                DUPLICATE_ID.to_owned()
            }
            (Some(range), Ok(first)) => {
                let first = (first > 0).then_some(Revision::new(first));
                match etcd.start_watch(&context, range, first).await {
                    Ok(start) => {
                        let source = self
                            .source
                            .take()
                            .map_or_else(|| etcd.watches(&context, &start), Ok)?;
                        self.revision = self.revision.max(start.present);
                        match self.source.insert(source).add(&start) {
                            Ok(watch) => {
                                self.confirm(call, watch, &request, start.compacted);
                                return Ok(());
                            }
                            Err(error) => Error::from(error).to_string(),
                        }
                    }
                    // Clients resume their watches on a new stream, but give up on a refused watch.
                    Err(error) if error.code().retryable() => {
                        return Err(Error::new(tonic::Code::Unavailable, error.to_string()));
                    }
                    Err(error) => Error::from(error).to_string(),
                }
            }
        };
        self.revision = self.revision.max(etcd.revision(&context).await?);
        let refusal = pb::WatchResponse {
            created: true,
            canceled: true,
            cancel_reason: reason,
            ..self.response(call, NO_WATCH)
        };
        message::append(&mut self.output, &refusal);
        Ok(())
    }

    /// Gives a new watch its id. A watch whose start is compacted is created and then cancelled.
    fn confirm(
        &mut self,
        call: &Call,
        watch: u64,
        request: &pb::WatchCreateRequest,
        compacted: Option<Revision>,
    ) {
        let mut id = request.watch_id;
        if id == 0 {
            while self.ids.contains_key(&self.next_id) {
                self.next_id += 1;
            }
            id = self.next_id;
            self.next_id += 1;
        }
        self.ids.insert(id, watch);
        self.open.insert(watch, Watch::new(id, request));
        let response = pb::WatchResponse {
            created: true,
            ..self.response(call, id)
        };
        message::append(&mut self.output, &response);
        if let Some(oldest) = compacted {
            self.cancel(call, id, oldest);
        }
    }

    /// Ends the watch `id`, if it exists. With a revision in `oldest`, the reason is a compaction.
    fn cancel(&mut self, call: &Call, id: i64, oldest: Revision) {
        let Some((watch, source)) = self.ids.remove(&id).zip(self.source.as_mut()) else {
            return;
        };
        source.remove(watch);
        self.open.remove(&watch);
        let response = pb::WatchResponse {
            canceled: true,
            compact_revision: number(oldest),
            ..self.response(call, id)
        };
        message::append(&mut self.output, &response);
    }

    /// Tells all watchers to list again, because their namespace was dropped or replaced.
    fn cancel_all(&mut self, call: &Call) {
        while let Some((&id, _)) = self.ids.first_key_value() {
            self.cancel(call, id, self.revision.next());
        }
        self.source = None;
        self.owes_progress = false;
    }

    /// Returns the namespace that the caller has now, and ends the watches of an earlier one.
    async fn resolve(&mut self, call: &Call) -> Result<Arc<Namespace>> {
        let namespace = call
            .app()
            .service
            .etcd_namespace(&call.step_context())
            .await?;
        if self
            .source
            .as_ref()
            .is_some_and(|source| !source.is_of(&namespace))
        {
            self.cancel_all(call);
        }
        Ok(namespace)
    }

    async fn request_progress(&mut self, call: &Call) -> Result<()> {
        let namespace = self.resolve(call).await?;
        if let Some(source) = &mut self.source {
            // During an outage, the stream reports the revision that it has reached.
            let mut present = Revision::NONE;
            if !source.has_outage() {
                let etcd = call.app().service.etcd(&namespace)?;
                present = etcd
                    .revision(&call.step_context())
                    .await
                    .unwrap_or_default();
            }
            source.request_progress(present);
            self.owes_progress = true;
        }
        Ok(())
    }

    fn end_interval(&mut self) {
        let mut is_due = false;
        for watch in self.open.values_mut() {
            watch.progress = match watch.progress {
                Progress::Off => Progress::Off,
                Progress::Busy => Progress::Idle,
                Progress::Idle | Progress::Due => Progress::Due,
            };
            is_due |= watch.progress == Progress::Due;
        }
        if let Some(source) = self.source.as_mut().filter(|_| is_due) {
            source.request_progress(self.revision);
        }
    }

    /// Encodes the messages that are ready, until the output is large enough.
    async fn deliver(&mut self, call: &Call) {
        self.has_more = true;
        while self.output.len() < OUTPUT_LEN {
            let Some(source) = &mut self.source else {
                return;
            };
            let Some(next) = source.next().await else {
                self.has_more = false;
                return;
            };
            let reached = source.revision();
            self.revision = self.revision.max(reached);
            match next {
                // A long backlog without events must not delay the output or the client's requests.
                WatchMessage::Events { events, .. } if events.is_empty() => return,
                WatchMessage::Events { watch, events } => self.send_events(call, watch, &events),
                WatchMessage::Compacted { watch, oldest } => {
                    self.cancel(call, self.open[&watch].id, oldest)
                }
                WatchMessage::Progress if reached < self.revision => {
                    source.request_progress(self.revision)
                }
                WatchMessage::Progress => self.send_progress(call),
                WatchMessage::Ended => self.cancel_all(call),
            }
        }
    }

    fn send_events(&mut self, call: &Call, watch: u64, events: &[Arc<Event>]) {
        let mut response = self.response(call, NO_WATCH);
        let watch = self
            .open
            .get_mut(&watch)
            .expect("the source has only open watches");
        response.watch_id = watch.id;
        let mut len = 0;
        for event in events.iter().filter_map(|event| watch.convert(event)) {
            let event_len = if watch.may_fragment {
                event.encoded_len()
            } else {
                0
            };
            if len > 0 && len + event_len > FRAGMENT_LEN {
                response.fragment = true;
                message::append(&mut self.output, &response);
                response.events.clear();
                len = 0;
            }
            len += event_len;
            response.events.push(event);
        }
        if !response.events.is_empty() {
            response.fragment = false;
            message::append(&mut self.output, &response);
            if watch.progress != Progress::Off {
                watch.progress = Progress::Busy;
            }
        }
    }

    fn send_progress(&mut self, call: &Call) {
        let mut response = self.response(call, NO_WATCH);
        // A client resumes after the reported revision, which would be too early for a watch of the future.
        let next = self.revision.next();
        let have_all_started =
            !self.open.is_empty() && self.open.values().all(|watch| watch.first <= next);
        if mem::take(&mut self.owes_progress) && have_all_started {
            message::append(&mut self.output, &response);
        }
        for watch in self.open.values_mut() {
            if watch.progress == Progress::Due && watch.first <= next {
                watch.progress = Progress::Idle;
                response.watch_id = watch.id;
                message::append(&mut self.output, &response);
            }
        }
    }

    fn response(&self, call: &Call, watch_id: i64) -> pb::WatchResponse {
        pb::WatchResponse {
            header: call.header(self.revision),
            watch_id,
            ..Default::default()
        }
    }
}

impl Watch {
    fn new(id: i64, request: &pb::WatchCreateRequest) -> Self {
        Self {
            id,
            first: Revision::new(request.start_revision.unsigned_abs()),
            hides_puts: request.filters.contains(&pb::FilterType::NOPUT),
            hides_deletes: request.filters.contains(&pb::FilterType::NODELETE),
            wants_previous: request.prev_kv,
            may_fragment: request.fragment,
            progress: if request.progress_notify {
                Progress::Idle
            } else {
                Progress::Off
            },
        }
    }

    /// Returns `None` if a filter hides the event.
    fn convert(&self, event: &Event) -> Option<pb::Event> {
        let key = event.key.clone();
        let (kind, mut kv) = match &event.change {
            Change::Put { record } if !self.hides_puts => {
                (pb::EventType::PUT, key_value(key, record.clone()))
            }
            Change::Delete { .. } if !self.hides_deletes => (
                pb::EventType::DELETE,
                pb::KeyValue {
                    key,
                    ..Default::default()
                },
            ),
            _ => return None,
        };
        // Clients resume after this field, and the record of an imported key has an earlier revision.
        kv.mod_revision = number(event.revision);
        let prev_kv = match &event.previous {
            Previous::Record(record) if self.wants_previous => {
                Some(key_value(event.key.clone(), (**record).clone()))
            }
            _ => None,
        };
        Some(pb::Event {
            kind,
            kv: Some(kv),
            prev_kv,
        })
    }
}

/// Waits until `source` may have a message.
async fn changed(source: Option<&EtcdWatches>, has_more: bool) {
    match source {
        Some(_) if has_more => {}
        Some(source) => source.changed().await,
        None => pending().await,
    }
}
