//! Handlers for `/v1/backups`: backups, restores, their jobs and the schedule.

use hyper::StatusCode;
use ringwood_api::error::Code;
use ringwood_api::json::JobReply;

use super::call::Call;
use crate::http::response::problem::{Problem, Result};
use crate::http::response::{FullResponse, json};

actions! {
    /// List the backups in a target
    GET "/v1/backups" => list,
        "backup_list" AdminRead BackupList, reply: json::<BackupList>(), query: "url";
    /// Start a backup
    POST "/v1/backups" => create,
        "backup_create" AdminWrite BackupCreate, body: json::<BackupBody>(),
        reply: json::<JobReply>(), status: "202";
    /// Read the backup jobs and the schedule
    GET "/v1/backups/status" => forward(backups.status),
        "backup_status" Monitor BackupStatus, reply: json::<BackupStatus>();
    /// Start to verify a backup
    POST "/v1/backups/verify" => verify,
        "backup_verify" AdminWrite BackupVerify, body: json::<VerifyBackupBody>(),
        reply: json::<JobReply>(), status: "202";
    /// Start to remove backups
    POST "/v1/backups/prune" => prune,
        "backup_prune" AdminWrite BackupPrune, body: json::<PruneBody>(), reply: json::<JobReply>(),
        status: "202";
    /// Start or resume a restore
    POST "/v1/backups/restore" => restore,
        "backup_restore" AdminWrite BackupRestore, body: json::<RestoreBody>(),
        reply: json::<JobReply>(), status: "202";
    /// Cancel the running backup job
    POST "/v1/backups/cancel" => command(backups.cancel),
        "backup_cancel" AdminWrite BackupCancel, reply: json::<JobReply>();
    /// Set the backup schedule
    PUT "/v1/backups/schedule" => set_schedule,
        "backup_schedule" AdminWrite BackupSchedule, body: json::<ScheduleBody>(),
        reply: json::<BackupStatus>();
    /// Remove the backup schedule
    DELETE "/v1/backups/schedule" => forward(backups.remove_schedule),
        "backup_unschedule" AdminWrite BackupUnschedule, reply: json::<BackupStatus>();
}

async fn list(call: &mut Call<'_>) -> Result<FullResponse> {
    let url = call.query.take("url")?;
    call.query.finish()?;
    let url = url.ok_or_else(|| {
        let detail = "the request needs the parameter `url`, the backup target";
        Problem::new(Code::ParameterInvalid, detail)
    })?;
    let backups = call.app.admin.backups();
    Ok(json::ok(&backups.list(&call.context, &url).await?))
}

async fn create(call: &mut Call<'_>) -> Result<FullResponse> {
    let body = call.arguments().await?;
    let backups = call.app.admin.backups();
    Ok(started(&backups.create(&call.context, &body).await?))
}

async fn verify(call: &mut Call<'_>) -> Result<FullResponse> {
    let body = call.arguments().await?;
    let backups = call.app.admin.backups();
    Ok(started(&backups.verify(&call.context, &body).await?))
}

async fn prune(call: &mut Call<'_>) -> Result<FullResponse> {
    let body = call.arguments().await?;
    let backups = call.app.admin.backups();
    Ok(started(&backups.prune(&call.context, &body).await?))
}

async fn restore(call: &mut Call<'_>) -> Result<FullResponse> {
    let body = call.arguments().await?;
    let backups = call.app.admin.backups();
    Ok(started(&backups.restore(&call.context, &body).await?))
}

async fn set_schedule(call: &mut Call<'_>) -> Result<FullResponse> {
    let body = call.arguments().await?;
    let backups = call.app.admin.backups();
    Ok(json::ok(&backups.set_schedule(&call.context, &body).await?))
}

fn started(job: &JobReply) -> FullResponse {
    let mut response = json::ok(job);
    *response.status_mut() = StatusCode::ACCEPTED;
    response
}
