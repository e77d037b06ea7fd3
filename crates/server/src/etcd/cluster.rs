//! Handlers for the parts of the Cluster, Maintenance and Auth services that applications use.

use ringwood_api::error::Code;
use ringwood_proto::etcd as pb;
use ringwood_service::RequestContext;
use ringwood_service::auth::{Credentials, Principal, TokenCache};
use ringwood_strong::model::Revision;

use super::call::Call;
use super::error::{Error, Result};

/// The release of etcd whose behaviour the adapter follows. Clients choose features by it.
pub(super) const VERSION: &str = "3.6.0";

pub(super) async fn members(
    call: &Call,
    _: pb::MemberListRequest,
) -> Result<pb::MemberListResponse> {
    let cluster = call.app().service.etcd_cluster();
    let members = cluster
        .members(&call.context(), call.authority.as_deref())
        .await?;
    let members = members.into_iter().map(|member| pb::Member {
        id: member.id,
        name: member.name,
        // Some clients expect a peer URL, although they cannot use Ringwood's peer port.
        peer_urls: vec![member.url.clone()],
        client_urls: vec![member.url],
        is_learner: false,
    });
    Ok(pb::MemberListResponse {
        header: call.header(Revision::NONE),
        members: members.collect(),
    })
}

pub(super) async fn status(call: &Call, _: pb::Empty) -> Result<pb::StatusResponse> {
    let context = call.context();
    // Clients start watches at this revision, so it must be current.
    let revision = call.etcd()?.revision(&context).await?;
    let cluster = call.app().service.etcd_cluster();
    let shard = cluster.status(&context, call.namespace()).await?;
    let header = call.header(revision);
    let alarm = shard
        .is_full
        .then(|| format!("memberID:{} alarm:NOSPACE ", cluster.member_id()));
    Ok(pb::StatusResponse {
        header,
        version: VERSION.to_owned(),
        storage_version: VERSION.to_owned(),
        db_size: shard.bytes.cast_signed(),
        db_size_in_use: shard.bytes.cast_signed(),
        db_size_quota: call
            .namespace()
            .policy()
            .bytes_max
            .map_or(0, |bytes| bytes.try_into().unwrap_or(i64::MAX)),
        leader: shard.leader.unwrap_or(0),
        raft_index: revision.get(),
        raft_applied_index: revision.get(),
        raft_term: header.unwrap_or_default().raft_term,
        errors: alarm.into_iter().collect(),
        is_learner: false,
    })
}

/// An alarm ends with its cause, so a request to disarm it changes nothing and lists nothing.
pub(super) async fn alarm(call: &Call, request: pb::AlarmRequest) -> Result<pb::AlarmResponse> {
    if !matches!(
        request.action,
        pb::AlarmAction::GET | pb::AlarmAction::DEACTIVATE
    ) {
        let text = "ringwood: alarms cannot be raised by hand; to limit writes, set a quota with `ringwood namespace set`";
        return Err(Error::new(tonic::Code::Unimplemented, text));
    }
    let status = status(call, pb::Empty {}).await?;
    let is_listed = !status.errors.is_empty()
        && request.action == pb::AlarmAction::GET
        && matches!(request.alarm, pb::AlarmType::NONE | pb::AlarmType::NOSPACE);
    let alarm = pb::AlarmMember {
        member_id: status.header.unwrap_or_default().member_id,
        alarm: pb::AlarmType::NOSPACE,
    };
    Ok(pb::AlarmResponse {
        header: status.header,
        alarms: is_listed.then_some(alarm).into_iter().collect(),
    })
}

/// The password is a Ringwood token. It is also the session's token, so every node accepts it.
pub(super) async fn authenticate(
    call: &Call,
    request: pb::AuthenticateRequest,
) -> Result<pb::AuthenticateResponse> {
    let service = &call.app().service;
    let mut caller = call.caller().clone();
    let credentials = Credentials::Token(request.password.as_bytes());
    caller.principal = match service.authenticate(credentials, &TokenCache::default()) {
        Ok(Principal::Anonymous) => return Err(Error::AUTH_DISABLED),
        Err(error) if error.code() == Code::Unauthorized => {
            return Err(Error::WRONG_PASSWORD.caused_by(error));
        }
        principal => principal?,
    };
    service.etcd_cluster().confirm_identity(&RequestContext {
        caller: &caller,
        ..call.context()
    })?;
    Ok(pb::AuthenticateResponse {
        header: call.header(Revision::NONE),
        token: request.password,
    })
}

pub(super) async fn auth_status(call: &Call, _: pb::Empty) -> Result<pb::AuthStatusResponse> {
    call.app()
        .service
        .etcd_cluster()
        .confirm_identity(&call.context())?;
    Ok(pb::AuthStatusResponse {
        header: call.header(Revision::NONE),
        enabled: call.caller().principal != Principal::Anonymous,
        auth_revision: 1,
    })
}
