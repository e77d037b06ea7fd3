//! The table of gRPC methods.
//!
//! The most frequent methods are `inline`: a call is one future with one allocation. The `unary`
//! methods box their handlers, so that they share the compiled code around them.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use hyper::Request;
use hyper::body::Incoming;
use ringwood_api::error::Code;
use ringwood_service::{Result, ServiceError};

use super::call::Call;
use super::handlers::{
    batch, changes, cluster, counters, get_stream, health, kv, leases, namespaces, past,
    put_stream, reflection, scan, sets, transactions, watch,
};
use super::{message, stream};
use crate::http::action::Action;
use crate::http::remote::Remote;
use crate::http::request::body::{Received, RequestBody};
use crate::http::request::headers::KnownHeaders;
use crate::http::router::ResponseFuture;
use crate::http::routes;
use crate::http::transport::response_body::ResponseBody;

type Handler = fn(Call, Incoming) -> ResponseFuture;
type UnaryHandler =
    for<'a> fn(&'a mut Call, &'a mut Received) -> BoxFuture<'a, Result<ResponseBody>>;
type OpenStream = fn(&mut Call, Received) -> Result<stream::BoxedSource>;

/// Starts a call.
pub(crate) fn dispatch(remote: &Remote, request: Request<Incoming>) -> ResponseFuture {
    let (parts, body) = request.into_parts();
    let headers = KnownHeaders::of(&parts.headers);
    let method = find(parts.uri.path());
    let mut call = Call::new(remote, method.map(|(action, _)| action), &parts, &headers);
    let checked = call.check_head(remote, &parts, &headers);
    match checked.and_then(|()| method.ok_or_else(unknown_method)) {
        Ok((_, handler)) => handler(call, body),
        Err(error) => {
            RequestBody::of_grpc(body).discard();
            ResponseFuture::Ready(Some(call.fail(&error)))
        }
    }
}

fn unknown_method() -> ServiceError {
    let detail = "the server has no such gRPC method; reflection lists all methods";
    ServiceError::new(Code::RouteNotFound, detail)
}

/// Makes a [`Handler`] that admits a call and sends the one message that `$respond` encodes.
macro_rules! single_response {
    (|$call:ident, $body:ident, $permit:ident| $respond:expr) => {
        move |mut $call: Call, body| {
            ResponseFuture::boxed(async move {
                let (app, mut $body) = (Arc::clone(&$call.app), RequestBody::of_grpc(body));
                let result: Result<_> = async {
                    let mut $permit = $call.admit(&app)?;
                    Ok($respond)
                }
                .await;
                if result.is_err() {
                    $body.discard();
                }
                $call.finish(result).await
            })
        }
    };
}

/// Makes a [`Handler`] from a function that takes a request and returns a response.
macro_rules! inline {
    ($handler:path) => {
        single_response!(|call, body, permit| {
            let mut received = call.receive(&mut body).await?;
            call.transfer(permit.as_mut(), &received)?;
            let request = call.decode(&mut received)?;
            message::encode(&$handler(&call, request).await?)
        })
    };
}

/// Like `inline`, with a second allocation and less code.
macro_rules! unary {
    ($handler:path) => {
        |call, body| {
            run_unary(call, body, |call, received| {
                Box::pin(async move {
                    let request = call.decode(received)?;
                    Ok(message::encode(&$handler(call, request).await?))
                })
            })
        }
    };
}

fn run_unary(call: Call, body: Incoming, handler: UnaryHandler) -> ResponseFuture {
    let start = single_response!(|call, body, permit| {
        let mut received = call.receive(&mut body).await?;
        call.transfer(permit.as_mut(), &received)?;
        handler(&mut call, &mut received).await?
    });
    start(call, body)
}

/// Makes a [`Handler`] from a function that takes a request and returns a [`stream::Source`].
macro_rules! streaming {
    ($open:path) => {
        |call, body| {
            run_streaming(call, body, |call, mut received| {
                let request = call.decode(&mut received)?;
                $open(call, request).map(stream::boxed)
            })
        }
    };
}

fn run_streaming(mut call: Call, body: Incoming, open: OpenStream) -> ResponseFuture {
    ResponseFuture::boxed(async move {
        let received = call.receive(&mut RequestBody::of_grpc(body)).await;
        let source = received.and_then(|received| open(&mut call, received));
        stream::respond(call, source).await
    })
}

/// Makes a [`Handler`] from a function that takes a stream of requests and returns a response.
macro_rules! client_streaming {
    ($handler:path) => {
        single_response!(|call, body, permit| {
            message::encode(&$handler(&mut call, &mut body, permit.as_mut()).await?)
        })
    };
}

/// Makes a [`Handler`] from a function that takes a stream of requests and returns a source.
macro_rules! bidirectional {
    ($open:path) => {
        |call, body| {
            ResponseFuture::boxed(async move {
                let source = $open(&call, body).await.map(stream::boxed);
                stream::respond(call, source).await
            })
        }
    };
}

/// Defines `find` from rows of path, name of the [`Action`], and handler.
macro_rules! methods {
    ($($path:literal $action:literal $kind:ident $handler:path;)*) => {
        fn find(path: &str) -> Option<(&'static Action, Handler)> {
            match path {
                $($path => {
                    let handler: Handler = $kind!($handler);
                    const ACTION: &Action = routes::named($action);
                    Some((ACTION, handler))
                })*
                _ => None,
            }
        }
    };
}

methods! {
    "/ringwood.v1.KvService/Get" "get" inline kv::get;
    "/ringwood.v1.KvService/Put" "put" inline kv::put;
    "/ringwood.v1.KvService/PutStream" "raw_put" client_streaming put_stream::run;
    "/ringwood.v1.KvService/GetStream" "raw_get" streaming get_stream::open;
    "/ringwood.v1.KvService/Delete" "delete" inline kv::delete;
    "/ringwood.v1.KvService/Exists" "exists" unary kv::exists;
    "/ringwood.v1.KvService/Expire" "expire" unary kv::expire;
    "/ringwood.v1.KvService/Batch" "batch" unary batch::run;
    "/ringwood.v1.KvService/Scan" "scan" streaming scan::open;
    "/ringwood.v1.KvService/ReadChanges" "changes" unary changes::read;
    "/ringwood.v1.CounterService/GetCounter" "counter_get" unary counters::get;
    "/ringwood.v1.CounterService/IncrementCounter" "counter_count" unary counters::increment;
    "/ringwood.v1.CounterService/DeleteCounter" "counter_delete" unary counters::delete;
    "/ringwood.v1.SetService/GetSet" "set_get" unary sets::get;
    "/ringwood.v1.SetService/UpdateSet" "set_change" unary sets::update;
    "/ringwood.v1.SetService/DeleteSet" "set_delete" unary sets::delete;
    "/ringwood.v1.TransactionService/Transact" "txn" unary transactions::run;
    "/ringwood.v1.WatchService/Watch" "watch" streaming watch::open;
    "/ringwood.v1.WatchService/WatchWithOptions" "watch" streaming watch::open_with_options;
    "/ringwood.v1.VersionService/GetAt" "get" unary past::get;
    "/ringwood.v1.VersionService/ScanAt" "scan" unary past::scan;
    "/ringwood.v1.VersionService/ListVersions" "versions" unary past::versions;
    "/ringwood.v1.VersionService/Revert" "revert" unary past::revert;
    "/ringwood.v1.LeaseService/GrantLease" "lease_grant" unary leases::grant;
    "/ringwood.v1.LeaseService/GetLease" "lease_get" unary leases::get;
    "/ringwood.v1.LeaseService/ListLeases" "lease_list" unary leases::list;
    "/ringwood.v1.LeaseService/KeepLeaseAlive" "lease_keep_alive" unary leases::keep_alive;
    "/ringwood.v1.LeaseService/RevokeLease" "lease_revoke" unary leases::revoke;
    "/ringwood.v1.LockService/AcquireLock" "lock_acquire" unary leases::lock;
    "/ringwood.v1.LockService/ReleaseLock" "lock_release" unary leases::unlock;
    "/ringwood.v1.NamespaceService/CreateNamespace" "namespace_create" unary namespaces::create;
    "/ringwood.v1.NamespaceService/GetNamespace" "namespace_get" unary namespaces::get;
    "/ringwood.v1.NamespaceService/ListNamespaces" "namespace_list" unary namespaces::list;
    "/ringwood.v1.NamespaceService/UpdateNamespace" "namespace_set" unary namespaces::update;
    "/ringwood.v1.NamespaceService/DeleteNamespace" "namespace_drop" unary namespaces::delete;
    "/ringwood.v1.NamespaceService/ListDroppedNamespaces" "trash_list" unary namespaces::list_dropped;
    "/ringwood.v1.NamespaceService/UndropNamespace" "namespace_undrop" unary namespaces::undrop;
    "/ringwood.v1.NamespaceService/PurgeNamespace" "namespace_purge" unary namespaces::purge;
    "/ringwood.v1.NamespaceService/SetNamespaceHome" "namespace_home" unary namespaces::set_home;
    "/ringwood.v1.NamespaceService/SplitNamespace" "namespace_split" unary namespaces::split;
    "/ringwood.v1.ClusterService/GetClusterStatus" "cluster_get" unary cluster::status;
    "/ringwood.v1.ClusterService/ListNodes" "cluster_nodes" unary cluster::nodes;
    "/ringwood.v1.ClusterService/GetVersion" "node_get" unary cluster::version;
    "/ringwood.v1.ClusterService/ListSizes" "cluster_sizes" unary cluster::sizes;
    "/ringwood.v1.ClusterService/Compact" "node_compact" unary cluster::compact;
    "/ringwood.v1.ClusterService/WaiveProtections" "cluster_waive" unary cluster::waive;
    "/grpc.health.v1.Health/Check" "readyz" unary health::check;
    "/grpc.health.v1.Health/Watch" "readyz" streaming health::watch;
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo" "openapi" bidirectional reflection::v1;
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo" "openapi" bidirectional reflection::v1alpha;
}
