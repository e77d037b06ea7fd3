//! Handlers for `NamespaceService`, and the conversion of policies.

use ringwood_api::error::Code;
use ringwood_api::json::{HomeBody, NamespaceReply, UnsplitShard};
use ringwood_node::{
    ConflictPolicy, DefaultLevel, Durability, Mode, Partitioning, Policy, PolicyChange,
};
use ringwood_proto::v1 as pb;
use ringwood_service::{Result, ServiceError};

use super::options::{self, invalid, known, non_empty};
use crate::grpc::call::Call;

const MODES: [(pb::NamespaceMode, Mode); 2] = [
    (pb::NamespaceMode::Eventual, Mode::Eventual),
    (pb::NamespaceMode::Strong, Mode::Strong),
];
const PARTITIONINGS: [(pb::Partitioning, Partitioning); 2] = [
    (pb::Partitioning::Hash, Partitioning::Hash),
    (pb::Partitioning::Range, Partitioning::Range),
];
const CONFLICTS: [(pb::ConflictPolicy, ConflictPolicy); 7] = [
    (pb::ConflictPolicy::Lww, ConflictPolicy::Lww),
    (pb::ConflictPolicy::Siblings, ConflictPolicy::Siblings),
    (pb::ConflictPolicy::GCounter, ConflictPolicy::GCounter),
    (pb::ConflictPolicy::PnCounter, ConflictPolicy::PnCounter),
    (pb::ConflictPolicy::GSet, ConflictPolicy::GSet),
    (pb::ConflictPolicy::OrSet, ConflictPolicy::OrSet),
    (pb::ConflictPolicy::LwwRegister, ConflictPolicy::LwwRegister),
];
const LEVELS: [(pb::ConsistencyLevel, DefaultLevel); 4] = [
    (pb::ConsistencyLevel::One, DefaultLevel::One),
    (pb::ConsistencyLevel::Quorum, DefaultLevel::Quorum),
    (pb::ConsistencyLevel::All, DefaultLevel::All),
    (pb::ConsistencyLevel::EachQuorum, DefaultLevel::EachQuorum),
];
const DURABILITIES: [(pb::Durability, Durability); 2] = [
    (pb::Durability::Synced, Durability::Synced),
    (pb::Durability::Buffered, Durability::Buffered),
];

pub(in crate::grpc) async fn create(
    call: &Call,
    request: pb::CreateNamespaceRequest,
) -> Result<pb::CreateNamespaceResponse> {
    let given = request.policy.unwrap_or_default();
    let replicas = given.replicas.map(u8::try_from).transpose();
    let replicas = replicas.map_err(|_| invalid("`replicas` must be at most 255"))?;
    let (context, namespaces) = (call.context(), call.app.service.namespaces());
    let home = non_empty(request.home.as_str());
    let created = namespaces.create(&context, request.name, policy(&given)?, replicas, home);
    let namespace = Some(describe(created.await?));
    Ok(pb::CreateNamespaceResponse { namespace })
}

pub(in crate::grpc) async fn get(
    call: &Call,
    request: pb::GetNamespaceRequest,
) -> Result<pb::GetNamespaceResponse> {
    let (context, namespace) = (call.context(), call.namespace(&request.name)?);
    let namespaces = call.app.service.namespaces();
    let namespace = Some(describe(namespaces.describe(&context, &namespace).await?));
    Ok(pb::GetNamespaceResponse { namespace })
}

pub(in crate::grpc) async fn list(
    call: &Call,
    request: pb::ListNamespacesRequest,
) -> Result<pb::ListNamespacesResponse> {
    let (context, service) = (call.context(), &call.app.service);
    let limit = options::page_size(request.page_size, service.page_entries_max());
    let cursor = non_empty(request.cursor.as_str());
    let page = service.namespaces().list(&context, limit, cursor).await?;
    Ok(pb::ListNamespacesResponse {
        namespaces: page.namespaces.into_iter().map(describe).collect(),
        cursor: page.cursor,
    })
}

pub(in crate::grpc) async fn update(
    call: &Call,
    request: pb::UpdateNamespaceRequest,
) -> Result<pb::UpdateNamespaceResponse> {
    let mut change = policy_change(&request.policy.unwrap_or_default())?;
    for field in &request.clear_fields {
        clear(&mut change, field)?;
    }
    let (context, namespaces) = (call.context(), call.app.service.namespaces());
    let updated = namespaces.update(&context, &request.name, change).await?;
    let namespace = Some(describe(updated));
    Ok(pb::UpdateNamespaceResponse { namespace })
}

pub(in crate::grpc) async fn delete(
    call: &Call,
    request: pb::DeleteNamespaceRequest,
) -> Result<pb::DeleteNamespaceResponse> {
    let (context, namespaces) = (call.context(), call.app.service.namespaces());
    namespaces.remove(&context, &request.name).await?;
    Ok(pb::DeleteNamespaceResponse {})
}

pub(in crate::grpc) async fn set_home(
    call: &Call,
    request: pb::SetNamespaceHomeRequest,
) -> Result<pb::SetNamespaceHomeResponse> {
    let body = HomeBody {
        region: request.region,
        accept_loss: request.accept_loss,
    };
    let (context, namespaces) = (call.context(), call.app.service.namespaces());
    let reply = namespaces.set_home(&context, &request.name, &body).await?;
    let forced_shards = reply.forced_shards.into_iter().map(u32::from).collect();
    Ok(pb::SetNamespaceHomeResponse { forced_shards })
}

pub(in crate::grpc) async fn split(
    call: &Call,
    request: pb::SplitNamespaceRequest,
) -> Result<pb::SplitNamespaceResponse> {
    let (context, namespaces) = (call.context(), call.app.service.namespaces());
    let reply = namespaces
        .split(&context, &request.name, request.below)
        .await?;
    let entry = |one: UnsplitShard| (u32::from(one.shard), one.reason);
    Ok(pb::SplitNamespaceResponse {
        below: reply.below,
        shards: reply.shards,
        running: reply.running.into_iter().map(u32::from).collect(),
        waiting: reply.waiting.into_iter().map(entry).collect(),
        skipped: reply.skipped.into_iter().map(entry).collect(),
        done: reply.done,
    })
}

/// Decodes the policy of a new namespace. The node validates it.
fn policy(given: &pb::NamespacePolicy) -> Result<Policy> {
    let default = Policy::default();
    let routing = non_empty(&given.routing).map(|name| name.parse());
    let routing = routing.transpose().map_err(|error| {
        ServiceError::new(Code::NamespaceInvalid, format!("policy routing: {error}"))
    })?;
    Ok(Policy {
        mode: decode(&MODES, "mode", given.mode)?.unwrap_or_default(),
        shards: given.shards,
        history_seconds: given.history_seconds,
        conflicts: decode(&CONFLICTS, "conflicts", given.conflicts)?.unwrap_or_default(),
        routing: routing.unwrap_or(default.routing),
        default_ttl: given.default_ttl_seconds,
        durability: options::durability(given.durability)?.unwrap_or(default.durability),
        read_consistency: decode(&LEVELS, "read_consistency", given.read_consistency)?,
        write_consistency: decode(&LEVELS, "write_consistency", given.write_consistency)?,
        sloppy: given.sloppy.unwrap_or(default.sloppy),
        value_len_max: given.value_len_max,
        requests_per_second: given.requests_per_second,
        bytes_max: given.bytes_max,
        evict: given.evict.unwrap_or(default.evict),
        protected: given.protected.unwrap_or(default.protected),
        auto_split: given.auto_split.unwrap_or(default.auto_split),
        partitioning: decode(&PARTITIONINGS, "partitioning", given.partitioning)?
            .unwrap_or_default(),
        shards_max: given.shards_max,
        split_bytes: given.split_bytes,
        ..default
    })
}

fn policy_change(given: &pb::NamespacePolicy) -> Result<PolicyChange> {
    let fixed = [
        ("mode", given.mode != 0),
        ("shards", given.shards.is_some()),
        ("partitioning", given.partitioning != 0),
        ("replicas", given.replicas.is_some()),
        ("conflicts", given.conflicts != 0),
        ("routing", !given.routing.is_empty()),
    ];
    if let Some((field, _)) = fixed.into_iter().find(|(_, is_set)| *is_set) {
        let detail = format!("`{field}` cannot be changed in a namespace; omit the field");
        return Err(invalid(detail));
    }
    let policy = policy(given)?;
    Ok(PolicyChange {
        keyspace_events: None,
        history_seconds: policy.history_seconds,
        default_ttl: policy.default_ttl.map(Some),
        durability: options::durability(given.durability)?,
        read_consistency: policy.read_consistency.map(Some),
        write_consistency: policy.write_consistency.map(Some),
        sloppy: given.sloppy,
        value_len_max: policy.value_len_max.map(Some),
        requests_per_second: policy.requests_per_second.map(Some),
        bytes_max: policy.bytes_max.map(Some),
        evict: given.evict,
        protected: given.protected,
        auto_split: given.auto_split,
        shards_max: given.shards_max,
        split_bytes: given.split_bytes,
    })
}

/// Makes `change` unset `field`.
fn clear(change: &mut PolicyChange, field: &str) -> Result<()> {
    fn was_set<T>(field: &mut Option<Option<T>>) -> bool {
        field.replace(None).flatten().is_some()
    }
    let was_set = match field {
        "default_ttl_seconds" => was_set(&mut change.default_ttl),
        "read_consistency" => was_set(&mut change.read_consistency),
        "write_consistency" => was_set(&mut change.write_consistency),
        "value_len_max" => was_set(&mut change.value_len_max),
        "requests_per_second" => was_set(&mut change.requests_per_second),
        "bytes_max" => was_set(&mut change.bytes_max),
        _ => return Err(invalid(format!("`clear_fields` cannot unset {field:?}"))),
    };
    match was_set {
        true => Err(invalid(format!("`{field}` is both set and cleared"))),
        false => Ok(()),
    }
}

fn describe(
    NamespaceReply {
        name,
        policy,
        home,
        shards,
    }: NamespaceReply<Policy>,
) -> pb::Namespace {
    let policy = Some(pb::NamespacePolicy {
        mode: encode(&MODES, Some(policy.mode)),
        shards: policy.shards,
        replicas: Some(policy.replicas.into()),
        conflicts: encode(&CONFLICTS, Some(policy.conflicts)),
        routing: policy.routing.to_string(),
        history_seconds: policy.history_seconds,
        default_ttl_seconds: policy.default_ttl,
        durability: encode(&DURABILITIES, Some(policy.durability)),
        read_consistency: encode(&LEVELS, policy.read_consistency),
        write_consistency: encode(&LEVELS, policy.write_consistency),
        sloppy: Some(policy.sloppy),
        value_len_max: policy.value_len_max,
        requests_per_second: policy.requests_per_second,
        bytes_max: policy.bytes_max,
        evict: policy.evict.then_some(true),
        protected: policy.protected.then_some(true),
        auto_split: policy.auto_split.then_some(true),
        partitioning: encode(
            &PARTITIONINGS,
            policy.auto_split.then_some(policy.partitioning),
        ),
        shards_max: policy.shards_max,
        split_bytes: policy.split_bytes,
    });
    let home = home.unwrap_or_default();
    pb::Namespace {
        name,
        policy,
        home,
        shards,
    }
}

/// Decodes an enum with `table`. Returns `None` for the unspecified value.
fn decode<P, T>(table: &[(P, T)], field: &str, number: i32) -> Result<Option<T>>
where
    P: TryFrom<i32> + PartialEq,
    T: Copy,
{
    let given: P = known(field, number)?;
    Ok(table.iter().find(|row| row.0 == given).map(|row| row.1))
}

/// Encodes an enum with `table`. `None` becomes the unspecified value.
fn encode<P: Copy + Into<i32>, T: PartialEq>(table: &[(P, T)], value: Option<T>) -> i32 {
    let row = table.iter().find(|row| Some(&row.1) == value.as_ref());
    row.map_or(0, |row| row.0.into())
}
