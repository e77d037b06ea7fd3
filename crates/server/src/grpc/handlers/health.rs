//! The standard health service, `grpc.health.v1.Health`. It reports the readiness of the node.

use std::time::Duration;

use ringwood_api::error::Code;
use ringwood_service::{Result, ServiceError};
use tokio::time::sleep;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use crate::grpc::call::Call;
use crate::grpc::message;
use crate::grpc::stream::Source;
use crate::http::transport::response_body::ResponseBody;

/// How often a watch checks the readiness, whose changes are not signalled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The services of the package `ringwood.v1`.
const SERVICES: [&str; 10] = [
    "ClusterService",
    "CounterService",
    "KvService",
    "LeaseService",
    "LockService",
    "NamespaceService",
    "SetService",
    "TransactionService",
    "VersionService",
    "WatchService",
];

pub(in crate::grpc) async fn check(
    call: &Call,
    request: HealthCheckRequest,
) -> Result<HealthCheckResponse> {
    match status(call, &request.service).await {
        ServingStatus::ServiceUnknown => {
            let detail = "the server has no such service; an empty name checks the whole server";
            Err(ServiceError::new(Code::ServiceNotFound, detail))
        }
        status => Ok(response(status)),
    }
}

/// The state of a health watch. It takes no waiter permit: it needs no token, so any client could
/// otherwise keep out the watches of keys.
pub(in crate::grpc) struct HealthWatcher {
    service: String,
    reported: Option<ServingStatus>,
}

pub(in crate::grpc) fn watch(_: &Call, request: HealthCheckRequest) -> Result<HealthWatcher> {
    Ok(HealthWatcher {
        service: request.service,
        reported: None,
    })
}

impl Source for HealthWatcher {
    /// Waits for a change. A stopping server reports that it is not serving, and then ends the stream.
    async fn next(&mut self, call: &Call) -> Result<Option<ResponseBody>> {
        let mut waited = Ok(());
        loop {
            let status = status(call, &self.service).await;
            if self.reported.replace(status) != Some(status) {
                return Ok(Some(message::encode(&response(status))));
            }
            waited?;
            waited = call.app.service.unless_stopping(sleep(POLL_INTERVAL)).await;
        }
    }
}

async fn status(call: &Call, service: &str) -> ServingStatus {
    let name = service.strip_prefix("ringwood.v1.");
    if !service.is_empty() && !name.is_some_and(|name| SERVICES.contains(&name)) {
        return ServingStatus::ServiceUnknown;
    }
    match call.app.admin.status().readiness(&call.context()).await {
        Ok(_) => ServingStatus::Serving,
        Err(_) => ServingStatus::NotServing,
    }
}

fn response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse {
        status: status.into(),
    }
}
