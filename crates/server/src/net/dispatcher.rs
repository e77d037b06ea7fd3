//! [`Dispatcher`]: passes the requests of an HTTP connection to the adapter of its port.

use std::convert::Infallible;
use std::sync::Arc;

use hyper::Request;
use hyper::body::Incoming;
use hyper::service::Service;

use crate::http::remote::Remote;
use crate::http::response::FullResponse;
use crate::http::router::{ResponseFuture, Router};
use crate::{etcd, grpc};

/// The `hyper` service of a connection. Both ports use this one type, so that `hyper` is compiled once.
#[derive(Clone)]
pub(super) struct Dispatcher {
    router: Router,
    etcd: Option<Arc<etcd::Connection>>,
}

impl Dispatcher {
    pub(super) fn new(remote: Remote, is_etcd: bool) -> Self {
        let remote = Arc::new(remote);
        Self {
            etcd: is_etcd.then(|| Arc::new(etcd::Connection::new(Arc::clone(&remote)))),
            router: Router(remote),
        }
    }
}

impl Service<Request<Incoming>> for Dispatcher {
    type Response = FullResponse;
    type Error = Infallible;
    type Future = ResponseFuture;

    #[inline]
    fn call(&self, request: Request<Incoming>) -> ResponseFuture {
        match &self.etcd {
            Some(connection) if !etcd::is_shared_path(request.uri().path()) => {
                etcd::dispatch(connection, request)
            }
            _ if grpc::is_grpc(&request) => grpc::dispatch(&self.router.0, request),
            _ => self.router.call(request),
        }
    }
}
