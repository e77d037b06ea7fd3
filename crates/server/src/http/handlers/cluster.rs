//! Handlers for `/v1/cluster`: reports on the cluster, and operator changes to it.

use bytes::Bytes;
use ringwood_api::error::Code;
use ringwood_api::json::{ApplyBody, NodeBody, ReplaceBody, SettingsBody, base64_decode};
use ringwood_node::HotKeysReport;

use super::call::{Call, NoArguments};
use crate::http::request::params;
use crate::http::request::query::percent_decode;
use crate::http::response::problem::{Problem, Result};
use crate::http::response::{FullResponse, json};

pub(super) async fn summary(call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let view = call.app.service.cluster_view();
    Ok(json::ok(&view.summary(&call.context).await?))
}

pub(super) async fn nodes(call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let view = call.app.service.cluster_view();
    Ok(json::ok(&view.nodes(&call.context).await?))
}

pub(super) async fn regions(call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let view = call.app.service.cluster_view();
    Ok(json::ok(&view.regions(&call.context).await?))
}

pub(super) async fn partitions(call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let view = call.app.service.cluster_view();
    Ok(json::ok(&view.partitions(&call.context).await?))
}

pub(super) fn ring(call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let view = call.app.service.cluster_view();
    Ok(json::ok(&view.ring(&call.context)?))
}

pub(super) async fn leadership(call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let view = call.app.service.cluster_view();
    Ok(json::ok(&view.leadership(&call.context).await?))
}

pub(super) async fn shards(call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let view = call.app.service.cluster_view();
    Ok(json::ok(&view.shards(&call.context).await?))
}

pub(super) async fn moves(call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let view = call.app.service.cluster_view();
    Ok(json::ok(&view.moves(&call.context).await?))
}

pub(super) async fn hot_keys(mut call: Call<'_>) -> Result<FullResponse> {
    let limit = params::limit_up_to(&mut call.query, HotKeysReport::KEYS_MAX as u64)?;
    call.query.finish()?;
    let status = call.app.service.status();
    Ok(json::ok(&status.hot_keys(&call.context, limit).await?))
}

pub(super) async fn settings(call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let view = call.app.service.cluster_view();
    Ok(json::ok(&view.settings(&call.context).await?))
}

pub(super) async fn plan(mut call: Call<'_>) -> Result<FullResponse> {
    let NoArguments {} = call.arguments().await?;
    let control = call.app.service.cluster_control();
    Ok(json::ok(&control.plan(&call.context).await?))
}

pub(super) async fn apply(mut call: Call<'_>) -> Result<FullResponse> {
    let ApplyBody { based_on } = call.arguments().await?;
    let control = call.app.service.cluster_control();
    Ok(json::ok(&control.apply(&call.context, based_on).await?))
}

pub(super) async fn rebalance(mut call: Call<'_>) -> Result<FullResponse> {
    let NoArguments {} = call.arguments().await?;
    let control = call.app.service.cluster_control();
    Ok(json::ok(&control.rebalance(&call.context).await?))
}

pub(super) async fn cancel(mut call: Call<'_>) -> Result<FullResponse> {
    let NoArguments {} = call.arguments().await?;
    let control = call.app.service.cluster_control();
    Ok(json::ok(&control.cancel(&call.context).await?))
}

pub(super) async fn leave(mut call: Call<'_>) -> Result<FullResponse> {
    let NodeBody { node, fewer } = call.arguments().await?;
    let control = call.app.service.cluster_control();
    Ok(json::ok(&control.leave(&call.context, &node, fewer).await?))
}

pub(super) async fn stay(mut call: Call<'_>) -> Result<FullResponse> {
    let NodeBody { node, .. } = call.arguments().await?;
    let control = call.app.service.cluster_control();
    Ok(json::ok(&control.stay(&call.context, &node).await?))
}

pub(super) async fn remove(mut call: Call<'_>) -> Result<FullResponse> {
    let NodeBody { node, fewer } = call.arguments().await?;
    let control = call.app.service.cluster_control();
    Ok(json::ok(
        &control.remove(&call.context, &node, fewer).await?,
    ))
}

pub(super) async fn replace(mut call: Call<'_>) -> Result<FullResponse> {
    let ReplaceBody { old, new } = call.arguments().await?;
    let control = call.app.service.cluster_control();
    Ok(json::ok(&control.replace(&call.context, &old, &new).await?))
}

pub(super) async fn remove_region(mut call: Call<'_>) -> Result<FullResponse> {
    let NoArguments {} = call.arguments().await?;
    // No region has a name that cannot be decoded.
    let name = percent_decode(call.route.key, false).unwrap_or_default();
    let name = String::from_utf8_lossy(&name);
    let control = call.app.service.cluster_control();
    Ok(json::ok(
        &control.remove_region(&call.context, &name).await?,
    ))
}

pub(super) async fn accept_loss(mut call: Call<'_>) -> Result<FullResponse> {
    let NoArguments {} = call.arguments().await?;
    let control = call.app.service.cluster_control();
    Ok(json::ok(&control.accept_loss(&call.context).await?))
}

pub(super) async fn repair(mut call: Call<'_>) -> Result<FullResponse> {
    let NoArguments {} = call.arguments().await?;
    let control = call.app.service.cluster_control();
    Ok(json::ok(&control.repair(&call.context).await?))
}

pub(super) async fn update_settings(mut call: Call<'_>) -> Result<FullResponse> {
    let changes: SettingsBody = call.arguments().await?;
    let control = call.app.service.cluster_control();
    Ok(json::ok(
        &control.update_settings(&call.context, &changes).await?,
    ))
}

pub(super) async fn locate(mut call: Call<'_>) -> Result<FullResponse> {
    let key = match (call.query.take_bytes("key")?, call.query.take("key64")?) {
        (Some(key), None) => Some(key.into_owned()),
        (None, Some(key)) => base64_decode(&key),
        _ => None,
    };
    let key = key.map(Bytes::from).ok_or_else(|| {
        let detail =
            "the request needs exactly one of `key` (percent-encoded) and `key64` (base64url)";
        Problem::new(Code::KeyInvalid, detail)
    })?;
    let namespace = call.query.take("namespace")?;
    let with_versions = call.query.take_flag("versions")?;
    call.query.finish()?;
    let view = call.app.service.cluster_view();
    Ok(json::ok(
        &view
            .locate(&call.context, namespace.as_deref(), key, with_versions)
            .await?,
    ))
}
