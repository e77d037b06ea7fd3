//! Handlers for `/kv/{key}`: the body is the value itself, and its metadata is in headers.
//!
//! Reads support preconditions and a single byte range. [`begin`] is synchronous, so that the router
//! can complete a cached read without a future.

mod encode;

use std::mem::take;
use std::sync::Arc;

use bytes::Bytes;
use hyper::{Method, StatusCode};
use ringwood_api::error::Code;
use ringwood_node::Put;
use ringwood_service::RequestContext;
use ringwood_service::data::{Download, Fetched};
use ringwood_service::operations::Read;

pub(crate) use self::encode::Chunks;
use self::encode::ReadEncoder;
use super::call::Call;
use super::large::{self, RawValue};
use super::strong::past;
use crate::http::action::Route;
use crate::http::app::App;
use crate::http::request::headers::KnownHeaders;
use crate::http::request::query::Query;
use crate::http::request::{params, strong};
use crate::http::response::problem::{Problem, Result};
use crate::http::response::{FullResponse, empty};

actions! {
    /// Read a value as raw bytes
    GET "/kv/{key}" "/v1/namespaces/{ns}/raw/{key}" => get,
        "raw_get" Read Get, reply: Shape::Bytes,
        query: "key64 r w sloppy read max_stale_ms min_revision version at revision",
        headers: "If-Match If-None-Match Range If-Range",
        reply_headers: "ETag Ringwood-Context Ringwood-Expires-At Ringwood-Replicas
            Ringwood-Replica-Nodes Accept-Ranges Ringwood-Revision Ringwood-Create-Revision
            Ringwood-Lease Ringwood-Namespace-Id Ringwood-Version-Count";
    /// Store the request body as a value
    PUT "/kv/{key}" "/v1/namespaces/{ns}/raw/{key}" => put,
        "raw_put" KeyWrite Put, body: Shape::Bytes, status: "204", classic_reply: Some(Shape::Nothing),
        query: "key64 r w sloppy durability ttl expires_at lease", headers: KEY_WRITE,
        reply_headers: "ETag Ringwood-Context Ringwood-Expires-At Ringwood-Replicas
            Ringwood-Replica-Nodes Ringwood-Hints Ringwood-Revision Idempotent-Replayed";
    /// Delete a key
    DELETE "/kv/{key}" "/v1/namespaces/{ns}/raw/{key}" => delete,
        "raw_delete" KeyWrite Delete, status: "204", query: "key64 r w sloppy durability",
        headers: KEY_WRITE,
        reply_headers: "Ringwood-Context Ringwood-Replicas Ringwood-Replica-Nodes
            Ringwood-Hints Ringwood-Revision Idempotent-Replayed";
}

/// Starts a `GET` or `HEAD`, and completes it if that needs no waiting. Returns `None` if the request
/// has further parameters, and must be dispatched like any other.
#[inline]
pub(crate) fn begin(
    app: &App,
    context: &RequestContext<'_>,
    headers: &KnownHeaders<'_>,
    route: Route<'_>,
    mut query: Query<'_>,
) -> Result<Option<Read>> {
    let key = params::key(route.key, &mut query)?;
    let consistency = params::consistency(headers, &mut query)?;
    if !query.is_empty() {
        return Ok(None);
    }
    let (keys, name) = (app.service.keys(), params::namespace(route.namespace)?);
    let read = keys.begin_get(context, name.as_deref(), &key, consistency)?;
    Ok(Some(read))
}

/// Encodes the result of a read. For a large value it sets `chunks`, and [`download`] adds the body.
#[inline]
pub(crate) fn respond(
    method: &Method,
    headers: &KnownHeaders<'_>,
    fetched: Fetched,
    chunks: &mut Option<Box<Chunks>>,
) -> Result<FullResponse> {
    let mut response = empty(StatusCode::OK);
    let encoder = ReadEncoder {
        method,
        headers,
        response: &mut response,
    };
    *chunks = encoder.encode(fetched)?;
    Ok(response)
}

/// Adds the body of a large value to `response`.
pub(crate) async fn download(
    app: &Arc<App>,
    context: &RequestContext<'_>,
    (route, key): (Route<'_>, &[u8]),
    mut response: FullResponse,
    chunks: Chunks,
) -> Result<FullResponse> {
    let (namespaces, name) = (
        app.service.namespaces(),
        params::namespace(route.namespace)?,
    );
    let namespace = namespaces.resolve(context, route.action.operation, name.as_deref())?;
    if chunks.namespace.is_some_and(|id| id != namespace.id()) {
        let detail = "the namespace was dropped during the read";
        return Err(Problem::new(Code::NamespaceNotFound, detail));
    }
    let mut download = Download::new(namespace, Bytes::copy_from_slice(key), chunks.value)?;
    if let Some(part) = chunks.part {
        download.select(part);
        *response.body_mut() = large::download(app, context, download).await?;
    }
    Ok(response)
}

async fn get(call: &mut Call<'_>) -> Result<FullResponse> {
    let (namespace, key) = (call.namespace()?, call.key()?);
    let version = call.query.take("version")?;
    let moment = strong::moment(&mut call.query)?;
    let (keys, options) = (call.keys(&namespace), call.get_options()?);
    let mut fetched = match moment {
        None => keys.get(&call.context, &key, options).await?,
        Some(moment) => Box::pin(past::get(call, &namespace, &key, moment)).await?,
    };
    if let Some(version) = version {
        fetched = fetched.select(&version)?;
    }
    let (mut chunks, target) = (None, (call.route, &*key));
    let response = respond(call.method, call.headers, fetched, &mut chunks)?;
    let Some(chunks) = chunks else {
        return Ok(response);
    };
    Box::pin(download(call.app, &call.context, target, response, *chunks)).await
}

pub(crate) async fn put(call: &mut Call<'_>) -> Result<FullResponse> {
    let namespace = call.namespace()?;
    let mut put = Put {
        key: Bytes::copy_from_slice(&call.key()?),
        ttl: params::put_ttl(&mut call.query)?,
        ..Put::default()
    };
    let writer = call.writer(call.keys(&namespace))?;
    put.content_type = params::content_type(call.headers)?;
    // The Python and Node.js clients stream to the path with a namespace, and cannot be recognised.
    let is_classic = call.is_classic()? && !call.route.has_namespace_in_path;
    let value = large::read_value(call, &namespace).await?;
    let applied = match value {
        // `received` keeps its memory reservation until the write is done.
        RawValue::Small(mut received) => {
            put.value = take(&mut received.bytes);
            writer.put(&call.context, put).await?
        }
        RawValue::Large(prefix) => Box::pin(large::upload(call, writer, put, prefix)).await?,
    };
    let mut response = encode::write(call, &applied);
    if is_classic {
        *response.status_mut() = StatusCode::OK;
    }
    Ok(response)
}

async fn delete(call: &mut Call<'_>) -> Result<FullResponse> {
    let (namespace, key) = (call.namespace()?, Bytes::copy_from_slice(&call.key()?));
    let writer = call.writer(call.keys(&namespace))?;
    let applied = writer.delete(&call.context, key).await?;
    Ok(encode::write(call, &applied))
}
