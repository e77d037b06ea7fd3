//! The per-request information that a protocol adapter passes to every operation.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed};

use ringwood_api::json::TermId;
use ringwood_strong::model::Revision;
use ringwood_types::NamespaceId;

use crate::admission::{Deadline, Tenant};
use crate::auth::Principal;

/// No namespace has this id.
const NO_NAMESPACE: u32 = NamespaceId::MAX.get() + 1;

/// The caller, time limit and id of one request.
#[derive(Clone, Copy, Debug)]
pub struct RequestContext<'a> {
    /// The sender of the request.
    pub caller: &'a Caller,
    /// The time at which the operation stops waiting and returns an error.
    pub deadline: Deadline,
    /// The id that links log lines to the client's request.
    pub request_id: &'a str,
}

/// The sender of one request. An adapter creates a new one for each request.
#[derive(Debug)]
pub struct Caller {
    /// The identity of the client.
    pub principal: Principal,
    /// The address of the client, if it is known.
    pub address: Option<IpAddr>,
    /// The name of the connection's client certificate, for the audit log.
    pub certificate: Option<Arc<str>>,
    /// The protocol of the request.
    pub protocol: Protocol,
    /// The term that the client has named as the feeder of a standby.
    pub term: Option<Arc<TermId>>,
    /// Whether the gate has taken on the request's line in the audit log.
    is_logged: AtomicBool,
    /// The id of the namespace that the request has looked up.
    namespace: AtomicU32,
    /// Whether the request has run a Redis script across shards.
    pub(crate) spans_shards: AtomicBool,
    /// See [`Caller::program_revision`]. The maximum stands for `None`.
    program_revision: AtomicU64,
}

/// The protocol in which a request arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP/1.1 or HTTP/2.
    Http,
    /// gRPC.
    Grpc,
    /// The Redis protocol.
    Redis,
    /// etcd's protocol, as gRPC or through its JSON gateway.
    Etcd,
    /// The node made the request on its own behalf.
    Internal,
}

impl<'a> RequestContext<'a> {
    /// Returns the identity of the client.
    #[inline]
    #[must_use]
    pub fn principal(&self) -> &'a Principal {
        &self.caller.principal
    }
}

impl Caller {
    /// Describes the sender of a new request.
    #[inline]
    #[must_use]
    pub const fn new(principal: Principal, address: Option<IpAddr>, protocol: Protocol) -> Self {
        Self {
            principal,
            address,
            certificate: None,
            term: None,
            protocol,
            is_logged: AtomicBool::new(false),
            namespace: AtomicU32::new(NO_NAMESPACE),
            spans_shards: AtomicBool::new(false),
            program_revision: AtomicU64::new(u64::MAX),
        }
    }

    /// Makes the sender the feeder of the term `text`. Returns `false` unless that has the form `UID.TERM`.
    #[cold]
    #[must_use]
    pub fn name_term(&mut self, text: &[u8]) -> bool {
        self.term = parse_term(text).map(Arc::new);
        self.term.is_some()
    }

    /// Returns the owner of the request's resources, once the request has looked up its namespace.
    #[inline]
    pub fn tenant(&self) -> Tenant {
        self.namespace().map_or(Tenant::NODE, Tenant::from)
    }

    /// Returns the namespace of the request, if it exists and the caller may use it.
    #[inline]
    pub(crate) fn namespace(&self) -> Option<NamespaceId> {
        let id = self.namespace.load(Relaxed);
        (id != NO_NAMESPACE).then_some(NamespaceId::new(id))
    }

    #[inline]
    pub(crate) fn set_namespace(&self, id: NamespaceId) {
        self.namespace.store(id.get(), Relaxed);
    }

    /// Returns the revision in the verdict of the request's Redis commands, if they ran in one shard and
    /// shared their program with no other request.
    pub(crate) fn program_revision(&self) -> Option<Revision> {
        let revision = self.program_revision.load(Relaxed);
        (revision != u64::MAX).then_some(Revision::new(revision))
    }

    #[inline]
    pub(crate) fn set_program_revision(&self, revision: Revision) {
        self.program_revision.store(revision.get(), Relaxed);
    }

    pub(crate) fn is_logged(&self) -> bool {
        self.is_logged.load(Relaxed)
    }

    pub(crate) fn set_logged(&self, is_logged: bool) {
        self.is_logged.store(is_logged, Relaxed);
    }
}

/// Parses `UID.TERM`.
pub(crate) fn parse_term(text: &[u8]) -> Option<TermId> {
    let (uid, term) = str::from_utf8(text).ok()?.rsplit_once('.')?;
    Some(TermId {
        uid: uid.to_owned(),
        term: term.parse().ok()?,
    })
}

/// A clone continues the same request, as a stream does after its first response.
impl Clone for Caller {
    fn clone(&self) -> Self {
        Self {
            principal: self.principal.clone(),
            certificate: self.certificate.clone(),
            term: self.term.clone(),
            is_logged: self.is_logged().into(),
            namespace: self.namespace.load(Relaxed).into(),
            spans_shards: self.spans_shards.load(Relaxed).into(),
            program_revision: self.program_revision.load(Relaxed).into(),
            ..*self
        }
    }
}

impl Protocol {
    /// Returns the name in the audit log.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Grpc => "grpc",
            Self::Redis => "redis",
            Self::Etcd => "etcd",
            Self::Internal => "internal",
        }
    }
}
