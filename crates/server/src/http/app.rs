//! The state that all connections of the HTTP port share, and the admission that HTTP requests and
//! gRPC calls have in common.

use std::mem::take;
use std::sync::Arc;

use ringwood_admin::Admin;
use ringwood_api::error::Code;
use ringwood_env::{Clock, SystemClock};
use ringwood_node::{DEFAULT_NAMESPACE, Node};
use ringwood_service::admission::{
    Budget, ChunkMemory, RequestKind, RequestPermit, Reservation, Tenant, WaiterPermit,
};
use ringwood_service::network::{AllowList, TrustedProxies};
use ringwood_service::operations::implied_namespace;
use ringwood_service::telemetry::LogLimiter;
use ringwood_service::{Caller, Service, Stage};
use tokio::sync::watch;
use tokio::time::Instant;

use super::action::Action;
use super::limits::Limits;
use super::metrics::Metrics;
use super::request::allowed_hosts::AllowedHosts;
use super::request::request_id::RequestIds;
use super::request::style::ApiStyle;
use super::request::tokens::Tokens;
use super::response::FullResponse;
use super::response::problem::{Problem, Result};
use super::transport::response_body::ResponseBody;
use super::transport::response_budget::ResponseBudget;

/// The service, together with the limits, budgets and metrics of the HTTP adapter.
pub(crate) struct App {
    pub(crate) service: Service,
    pub(crate) admin: Admin,
    pub(crate) limits: Limits,
    pub(crate) hosts: AllowedHosts,
    /// The clients that may send requests through a trusted proxy.
    pub(crate) allow_from: AllowList,
    pub(crate) trusted_proxies: TrustedProxies,
    pub(crate) api_style: ApiStyle,
    pub(crate) metrics: Metrics,
    /// Limits the log lines about requests that failed with a 5xx status.
    pub(crate) failure_log: LogLimiter,
    /// The HTTP/1 and Redis connections that namespaces may use. Each request that waits occupies one.
    /// The rest of the limit on connections is the reserve for administration and probes.
    connections: Budget,
    /// The memory for request bodies.
    pub(crate) bodies: Budget,
    /// The part of `bodies` that uploads of large values may hold.
    uploads: Budget,
    /// The other part of `bodies`, as promised to the messages of gRPC uploads and to the first
    /// bytes of uploads without a length.
    pub(crate) turns: Budget,
    pub(crate) responses: Arc<ResponseBudget>,
    pub(crate) request_ids: RequestIds,
}

impl App {
    pub(crate) fn new(
        actions: &'static [Action],
        node: Node,
        limits: Limits,
        hosts: AllowedHosts,
        tokens: Option<Tokens>,
        responses: Arc<ResponseBudget>,
        stage: watch::Receiver<Stage>,
    ) -> Self {
        let tokens = tokens.map(Tokens::into_store);
        let service = Service::new(node, limits.service(), tokens, &SystemClock, stage);
        Self {
            admin: Admin::new(&service),
            service,
            connections: Budget::new(limits.connections - limits.connections / 32),
            bodies: Budget::new(limits.body_bytes),
            uploads: Budget::new(limits.body_bytes / 2),
            turns: Budget::new(limits.body_bytes / 2),
            request_ids: RequestIds::new(SystemClock.wall()),
            allow_from: AllowList::default(),
            trusted_proxies: TrustedProxies::default(),
            api_style: ApiStyle::default(),
            metrics: Metrics::new(actions),
            failure_log: LogLimiter::new(),
            limits,
            hosts,
            responses,
        }
    }

    /// Returns the memory for the chunks of uploads.
    pub(crate) fn upload_memory(&self, tenant: Tenant) -> ChunkMemory<'_> {
        ChunkMemory {
            total: &self.bodies,
            share: &self.uploads,
            tenant,
        }
    }

    /// Returns the owner of the resources of a request that names `namespace`, or that names none.
    pub(crate) fn tenant(
        &self,
        caller: &Caller,
        action: &Action,
        namespace: Option<&str>,
    ) -> Tenant {
        let namespace = match action.is_data() || action.is_waiting() {
            true => namespace
                .or(implied_namespace(action.operation))
                .or(Some(DEFAULT_NAMESPACE)),
            // A failover must not depend on the share of the namespace that it repairs.
            false => namespace.filter(|_| !action.is_write()),
        };
        self.service.tenant(&caller.principal, namespace)
    }

    /// Counts a connection against the share of `tenant`. Returns `None` if that share is used up.
    pub(crate) fn admit_connection(&self, tenant: Tenant) -> Option<Reservation> {
        self.connections.of(tenant).try_take(1)
    }

    /// Counts a request as in flight, unless its action is exempt from that limit.
    #[inline]
    pub(crate) fn admit(
        &self,
        action: &Action,
        tenant: impl FnOnce() -> Tenant,
    ) -> Result<Option<RequestPermit<'_>>> {
        match action.request_kind() {
            None => Ok(None),
            Some(RequestKind::Data) if self.responses.is_full() => Err(response_memory_exhausted()),
            Some(kind) => Ok(Some(self.service.admit(kind, tenant)?)),
        }
    }

    /// Reserves memory for a large response, waiting briefly if necessary. If no memory becomes
    /// free, `result` becomes an error with [`Code::Overloaded`].
    pub(crate) async fn reserve(&self, caller: &Caller, result: &mut Result<FullResponse>) {
        if let Ok(response) = result
            && response.body().needs_reservation()
        {
            // Without the box, the future of every request would have room for a second body.
            match Box::pin(self.reserve_body(caller, take(response.body_mut()))).await {
                Ok(reserved) => *response.body_mut() = reserved,
                Err(problem) => *result = Err(problem),
            }
        }
    }

    /// Like [`App::reserve`], for a body or a part of a streamed one.
    pub(crate) async fn reserve_body(
        &self,
        caller: &Caller,
        mut body: ResponseBody,
    ) -> Result<ResponseBody> {
        if body.needs_reservation() {
            let until = Instant::now() + self.limits.answer_wait;
            let reservation = self
                .responses
                .reserve_for_built(caller.tenant(), body.len(), until)
                .await;
            body.hold(reservation.ok_or_else(response_memory_exhausted)?);
        }
        Ok(body)
    }

    /// Admits a watch or a request for a lock.
    pub(crate) fn admit_waiter(&self, tenant: Tenant) -> Result<WaiterPermit> {
        match self.responses.is_full() {
            true => Err(response_memory_exhausted()),
            false => Ok(self.service.admit_waiter(tenant)?),
        }
    }

    /// Like [`App::reserve`], but without waiting. Returns `false` if memory is needed and not free.
    pub(crate) fn try_reserve(&self, caller: &Caller, result: &mut Result<FullResponse>) -> bool {
        let Some(body) = result.as_mut().ok().map(FullResponse::body_mut) else {
            return true;
        };
        if !body.needs_reservation() {
            return true;
        }
        let reservation = self
            .responses
            .large
            .of(caller.tenant())
            .try_take(body.len());
        reservation
            .map(|reservation| body.hold(reservation))
            .is_some()
    }
}

pub(crate) fn response_memory_exhausted() -> Box<Problem> {
    let detail = "the memory for responses is used up by responses that clients have not read yet";
    Problem::new(Code::Overloaded, detail)
}
