//! `/v1/namespaces…`: making, listing, changing and dropping namespaces.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use hyper::header::{self, HeaderValue};
use ringwood_node::{Cluster, ConflictPolicy, Namespace, NodeError, Policy, PolicyChange};
use ringwood_protocol::topology::{Command, Settings};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use utoipa::ToSchema;

use crate::cluster;
use crate::http::app::{App, FullResponse};
use crate::http::handlers::call::Call;
use crate::http::request::params::{self as request, decode_name};
use crate::http::response::json;
use crate::http::response::problem::{Code, Problem, Result, code_of_refused};
use crate::object::object;
use ringwood_service::runtime::Member;

/// A namespace to be made.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CreateBody {
    /// 1 to 63 of `a-z`, `0-9`, `.`, `_`, `-`, beginning with a letter or digit.
    name: String,
    /// What it promises; defaults fill in what is left out.
    #[serde(default, deserialize_with = "object")]
    #[schema(value_type = PolicyShape)]
    policy: Policy,
}

/// What a [`CreateBody`] says of replicas: a [`Policy`] does not tell 1 from nothing said.
#[derive(Debug, Deserialize)]
struct Asked {
    #[serde(default)]
    policy: AskedPolicy,
}

#[derive(Debug, Default, Deserialize)]
struct AskedPolicy {
    replicas: Option<u8>,
}

/// A namespace.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct NamespaceReply<'a> {
    name: &'a str,
    /// What it promises.
    #[schema(value_type = PolicyShape)]
    policy: Policy,
}

/// A page of the namespaces, by name.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct NamespaceList<'a> {
    namespaces: Vec<NamespaceReply<'a>>,
    /// To be sent for the next page; `null`: this was the last.
    cursor: Option<String>,
}

/// A namespace that is gone.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct DropReply<'a> {
    name: &'a str,
    /// `dropped`.
    status: &'static str,
}

/// How a policy stands in JSON; the node reads and writes it.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Policy)]
#[allow(dead_code)] // describes; a test compares it with the policy itself
pub(crate) struct PolicyShape {
    /// `eventual` or `strong`. Fixed when the namespace is created.
    mode: String,
    /// How many replicas each key is to have: the cluster's number, and no other.
    replicas: u8,
    /// What becomes of concurrent writes: `lww`, `siblings`, `pn-counter`, `g-counter`, `or-set`, `g-set` or
    /// `lww-register`. Fixed when the namespace is created.
    conflicts: String,
    /// Which part of a key is hashed. Fixed when the namespace is created.
    routing: String,
    /// Seconds to live of what is put without saying so.
    default_ttl: Option<u64>,
    /// When a write is acknowledged: `synced` or `buffered`.
    durability: String,
    /// Whether copies that other nodes keep for a replica count for writes.
    sloppy: bool,
    /// Longest value in bytes.
    value_len_max: Option<u64>,
    /// Requests a second, items of batches each for itself.
    requests_per_second: Option<u64>,
    /// Bytes, roughly, from which on puts are refused.
    bytes_max: Option<u64>,
}

/// How a change of a policy stands in JSON: what is left out stays.
#[derive(Debug, ToSchema)]
#[schema(as = PolicyChange)]
#[allow(dead_code)] // describes
pub(crate) struct PolicyChangeShape {
    /// Seconds; `null`: for ever.
    default_ttl: Option<u64>,
    /// `synced` or `buffered`.
    durability: Option<String>,
    /// Whether copies that other nodes keep for a replica count for writes.
    sloppy: Option<bool>,
    /// Bytes; `null`: the node's limit.
    value_len_max: Option<u64>,
    /// Requests a second; `null`: any number.
    requests_per_second: Option<u64>,
    /// Bytes; `null`: any number.
    bytes_max: Option<u64>,
}

/// A namespace as a cluster has it that keeps so many replicas of everything.
fn describe(namespace: &Namespace, replicas: u8) -> NamespaceReply<'_> {
    NamespaceReply {
        name: namespace.name(),
        policy: Policy {
            replicas,
            ..namespace.policy().clone()
        },
    }
}

/// Replicas that each key is to have: one where the node is alone.
async fn replicas(app: &App) -> u8 {
    let Some(member) = app.member.get() else {
        return 1;
    };
    let settings = |cluster: &Cluster| cluster.topology().map(|known| known.settings().replicas);
    member.look(settings).await.flatten().unwrap_or(1)
}

/// All namespaces lie in the same partitions, so they have the cluster's number of replicas (decision 63). A node that is
/// alone also takes the number that it will want as the first of a cluster.
fn check_replicas(asked: u8, replicas: u8, is_alone: bool) -> Result<()> {
    let later = Settings::default().replicas;
    let has = match is_alone {
        _ if asked == replicas => return Ok(()),
        true if asked == later => return Ok(()),
        true => format!("1 while this node is alone, and {later} once it is a cluster"),
        false => format!("{replicas}, which `ringwood cluster settings --replicas` changes"),
    };
    let detail = format!(
        "policy replicas: {asked} cannot be had, as all namespaces share their partitions and have the same number: {has}; leave it out"
    );
    Err(Problem::new(Code::NamespaceInvalid, detail))
}

pub(crate) async fn list(mut call: Call<'_>) -> Result<FullResponse> {
    let limit = request::limit(&mut call.query, call.app.node.page_entries_max())?;
    let cursor = call.query.take("cursor")?;
    call.query.finish()?;
    let page = call.app.node.namespaces(limit, cursor.as_deref())?;
    let replicas = replicas(call.app).await;
    let namespaces = page.namespaces.iter();
    let reply = NamespaceList {
        namespaces: namespaces.map(|one| describe(one, replicas)).collect(),
        cursor: page.cursor,
    };
    Ok(json::respond(StatusCode::OK, &reply))
}

pub(crate) async fn get(call: Call<'_>) -> Result<FullResponse> {
    let namespace = call.app.namespace(&call.route)?;
    call.query.finish()?;
    let reply = describe(&namespace, replicas(call.app).await);
    Ok(json::respond(StatusCode::OK, &reply))
}

/// The namespace that a route names, or the one that is there for all, with the name of what it keeps (`kind`): where
/// that is missing, it is made for whoever `writes`. `None`: nobody has yet.
///
/// In a cluster it is made for readers too. Others may have written there, of which this node has not heard: only those
/// who decide can say, and once it is there its replicas are asked.
pub(crate) async fn of_kind(
    call: &Call<'_>,
    kind: &str,
    conflicts: ConflictPolicy,
    writes: bool,
) -> Result<Option<Arc<Namespace>>> {
    let is_alone = call.app.member.get().is_none();
    let namespace = match call.route.namespace {
        Some(_) => call.app.namespace(&call.route)?,
        None => match call.app.node.namespace(kind) {
            Ok(namespace) => namespace,
            Err(NodeError::NoSuchNamespace { .. }) if is_alone && !writes => return Ok(None),
            Err(NodeError::NoSuchNamespace { .. }) => make_for_all(call, kind, conflicts).await?,
            Err(error) => return Err(error.into()),
        },
    };
    let keeps = namespace.policy().conflicts;
    if (keeps.counts(), keeps.has_sets()) == (conflicts.counts(), conflicts.has_sets()) {
        return Ok(Some(namespace));
    }
    let name = namespace.name();
    let detail =
        format!("namespace {name:?} keeps no {kind}: what it keeps was said when it was made");
    Err(Problem::new(Code::OtherKind, detail))
}

async fn make_for_all(
    call: &Call<'_>,
    name: &str,
    conflicts: ConflictPolicy,
) -> Result<Arc<Namespace>> {
    let policy = Policy {
        conflicts,
        ..Policy::default()
    };
    match make(call, name.to_owned(), policy).await {
        // Somebody else was faster.
        Err(problem) if problem.code == Code::NamespaceExists => until_known(call, name).await,
        made => made,
    }
}

/// A namespace that the cluster has decided on: the node makes its own a moment later.
async fn until_known(call: &Call<'_>, name: &str) -> Result<Arc<Namespace>> {
    const LOOK: Duration = Duration::from_millis(5);
    while Instant::now() < call.deadline.until {
        match call.app.node.namespace(name) {
            Err(NodeError::NoSuchNamespace { .. }) => sleep(LOOK).await,
            known => return Ok(known?),
        }
    }
    Err(NodeError::NoView.into())
}

async fn make(call: &Call<'_>, name: String, policy: Policy) -> Result<Arc<Namespace>> {
    let node = call.app.node.clone();
    let Some(member) = call.app.member.get() else {
        return change(call, move || node.create_namespace(&name, policy)).await;
    };
    let wanted = name.clone();
    let command = move |cluster: &Cluster| cluster.create_namespace(&wanted, &policy);
    decide(call, member, command).await?;
    Ok(node.namespace(&name)?)
}

pub(crate) async fn create(mut call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let received = call.read_json().await?;
    let body: CreateBody = json::parse(&received.bytes)?;
    let CreateBody { name, mut policy } = body;
    let replicas = replicas(call.app).await;
    if let Some(asked) = json::parse::<Asked>(&received.bytes)?.policy.replicas {
        check_replicas(asked, replicas, call.app.member.get().is_none())?;
        // It is the cluster's, and stands nowhere else.
        policy.replicas = Policy::default().replicas;
    }
    let namespace = make(&call, name, policy).await?;
    let mut response = json::respond(StatusCode::CREATED, &describe(&namespace, replicas));
    let location = format!("/v1/namespaces/{}", namespace.name());
    let location = HeaderValue::from_str(&location).expect("names are plain ASCII");
    response.headers_mut().insert(header::LOCATION, location);
    Ok(response)
}

pub(crate) async fn set(mut call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let name = name(&call)?;
    let received = call.read_json().await?;
    let policy: PolicyChange = json::parse(&received.bytes)?;
    let node = call.app.node.clone();
    let namespace = match call.app.member.get() {
        None => change(&call, move || node.update_namespace(&name, &policy)).await?,
        Some(member) => {
            let wanted = name.clone();
            let command = move |cluster: &Cluster| cluster.update_namespace(&wanted, &policy);
            decide(&call, member, command).await?;
            node.namespace(&name)?
        }
    };
    let reply = describe(&namespace, replicas(call.app).await);
    Ok(json::respond(StatusCode::OK, &reply))
}

pub(crate) async fn drop(call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let name = name(&call)?;
    let node = call.app.node.clone();
    let dropped = name.clone();
    match call.app.member.get() {
        None => change(&call, move || node.drop_namespace(&dropped)).await?,
        Some(member) => {
            let command = move |cluster: &Cluster| cluster.drop_namespace(&dropped);
            decide(&call, member, command).await?;
        }
    }
    let reply = DropReply {
        name: &name,
        status: "dropped",
    };
    Ok(json::respond(StatusCode::OK, &reply))
}

fn name(call: &Call<'_>) -> Result<String> {
    let segment = call.route.namespace.unwrap_or_default();
    decode_name(segment).map(Cow::into_owned)
}

/// Changes of the catalog are rare, and wait for the disk.
async fn change<T: Send + 'static>(
    call: &Call<'_>,
    work: impl FnOnce() -> Result<T, NodeError> + Send + 'static,
) -> Result<T> {
    call.app.on_disk_thread(call.app.deadline(), work).await
}

/// Where there is a cluster, its namespaces are its own: what is wanted is decided there.
async fn decide(
    call: &Call<'_>,
    member: &Member,
    command: impl FnOnce(&Cluster) -> Result<Command, NodeError> + Send + 'static,
) -> Result<()> {
    let command = member.look(command).await;
    let command = command.ok_or_else(|| Problem::new(Code::Unavailable, "this node stops"))??;
    let decided = cluster::decide(call.app, command, call.app.deadline()).await?;
    let applied = decided.map_err(|refused| {
        let code = code_of_refused(&refused);
        Problem::new(code, refused.to_string())
    })?;
    cluster::until_others_know(call.app, applied.epoch).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_description_of_a_policy_has_the_policy_s_fields() {
        let fields = |value: serde_json::Value| {
            let object = value.as_object().unwrap().clone();
            object.into_iter().map(|(name, _)| name).collect::<Vec<_>>()
        };
        let shape = PolicyShape {
            mode: String::new(),
            replicas: 0,
            conflicts: String::new(),
            routing: String::new(),
            default_ttl: None,
            durability: String::new(),
            sloppy: false,
            value_len_max: None,
            requests_per_second: None,
            bytes_max: None,
        };
        assert_eq!(
            fields(serde_json::to_value(&shape).unwrap()),
            fields(serde_json::to_value(Policy::default()).unwrap())
        );
    }
}
