//! Handlers for `/v1/backups`: backups, restores, their jobs and the schedule.

use hyper::StatusCode;
use ringwood_api::error::Code;
use ringwood_api::json::JobReply;

use super::call::{Call, NoArguments};
use crate::http::response::problem::{Problem, Result};
use crate::http::response::{FullResponse, json};

pub(super) async fn list(mut call: Call<'_>) -> Result<FullResponse> {
    let url = call.query.take("url")?;
    call.query.finish()?;
    let url = url.ok_or_else(|| {
        let detail = "the request needs the parameter `url`, the backup target";
        Problem::new(Code::ParameterInvalid, detail)
    })?;
    let backups = call.app.service.backups();
    Ok(json::ok(&backups.list(&call.context, &url).await?))
}

pub(super) async fn status(call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let backups = call.app.service.backups();
    Ok(json::ok(&backups.status(&call.context).await?))
}

pub(super) async fn create(mut call: Call<'_>) -> Result<FullResponse> {
    let body = call.arguments().await?;
    let backups = call.app.service.backups();
    Ok(started(&backups.create(&call.context, &body).await?))
}

pub(super) async fn verify(mut call: Call<'_>) -> Result<FullResponse> {
    let body = call.arguments().await?;
    let backups = call.app.service.backups();
    Ok(started(&backups.verify(&call.context, &body).await?))
}

pub(super) async fn prune(mut call: Call<'_>) -> Result<FullResponse> {
    let body = call.arguments().await?;
    let backups = call.app.service.backups();
    Ok(started(&backups.prune(&call.context, &body).await?))
}

pub(super) async fn restore(mut call: Call<'_>) -> Result<FullResponse> {
    let body = call.arguments().await?;
    let backups = call.app.service.backups();
    Ok(started(&backups.restore(&call.context, &body).await?))
}

pub(super) async fn cancel(mut call: Call<'_>) -> Result<FullResponse> {
    let NoArguments {} = call.arguments().await?;
    let backups = call.app.service.backups();
    Ok(json::ok(&backups.cancel(&call.context).await?))
}

pub(super) async fn set_schedule(mut call: Call<'_>) -> Result<FullResponse> {
    let body = call.arguments().await?;
    let backups = call.app.service.backups();
    Ok(json::ok(&backups.set_schedule(&call.context, &body).await?))
}

pub(super) async fn remove_schedule(call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let backups = call.app.service.backups();
    Ok(json::ok(&backups.remove_schedule(&call.context).await?))
}

fn started(job: &JobReply) -> FullResponse {
    let mut response = json::ok(job);
    *response.status_mut() = StatusCode::ACCEPTED;
    response
}
