//! [`Action`]: one operation of the HTTP API, as its row beside the handler declares it.

pub(crate) mod description;

use hyper::Method;
use ringwood_service::admission::RequestKind;
use ringwood_service::auth::Operation;
use ringwood_strong::driver::OnOutage;

use self::description::Description;

/// An operation of the HTTP API.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Action {
    /// The position in the table of all actions.
    pub(crate) index: usize,
    /// The name in metrics and in the OpenAPI document.
    pub(crate) name: &'static str,
    pub(crate) method: &'static Method,
    /// A path consists of literal segments, `{ns}`, `{id}` and `{name}` for one segment each, and
    /// `{key}` for the rest of the path including slashes.
    pub(crate) paths: &'static [&'static str],
    pub(crate) class: Class,
    /// The operation of the service that the handler calls. It determines the permission.
    pub(crate) operation: Operation,
    pub(crate) description: Description,
}

/// The treatment that the router gives to an action.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Class {
    /// An action on data that changes no state, or reports no outcome.
    Read,
    /// An action that changes data, so its errors report an outcome.
    Write,
    /// A `Write` of one key, which a strong namespace can make conditional.
    KeyWrite,
    /// Like `Read`, for an administrative action.
    AdminRead,
    /// Like `Write`, for an administrative action.
    AdminWrite,
    /// A read that waits for other clients. It counts against a limit of its own.
    WaitingRead,
    /// A write that waits for other clients. It counts against the same limit.
    WaitingWrite,
    /// A write that must work under overload, because it can end the overload.
    UrgentWrite,
    /// A read that must work under overload.
    Monitor,
    /// A health check. It must work under overload and for any client.
    Probe,
}

impl Action {
    /// Returns whether the action changes state, in which case its errors report an outcome.
    pub(crate) fn is_write(&self) -> bool {
        use Class::{AdminWrite, KeyWrite, UrgentWrite, WaitingWrite, Write};
        matches!(
            self.class,
            Write | KeyWrite | AdminWrite | WaitingWrite | UrgentWrite
        )
    }

    /// Returns whether the action is a health check. These need no token and no allowed host,
    /// because load balancers and supervisors often cannot send either.
    pub(crate) fn is_health_check(&self) -> bool {
        matches!(self.class, Class::Probe)
    }

    /// Returns the limit on requests in flight that the action counts against. Monitoring has none, so
    /// that it works under overload.
    #[inline]
    pub(crate) fn request_kind(&self) -> Option<RequestKind> {
        match self.class {
            _ if self.operation == Operation::LeaseKeepAlive => Some(RequestKind::KeepAlive),
            Class::Read | Class::Write | Class::KeyWrite => Some(RequestKind::Data),
            Class::AdminRead | Class::AdminWrite => Some(RequestKind::Administration),
            _ => None,
        }
    }

    /// Returns whether the action waits for a shard that has long had no leader.
    #[inline]
    pub(crate) fn on_outage(&self) -> OnOutage {
        match self.request_kind() {
            Some(RequestKind::Data) => OnOutage::Refuse,
            _ => OnOutage::Wait,
        }
    }

    /// Returns whether the action reads or writes data without waiting for other clients.
    pub(crate) fn is_data(&self) -> bool {
        matches!(self.class, Class::Read | Class::Write | Class::KeyWrite)
    }

    /// Returns whether the action waits for other clients.
    pub(crate) fn is_waiting(&self) -> bool {
        matches!(self.class, Class::WaitingRead | Class::WaitingWrite)
    }

    /// Returns whether the path names a key, a token or a region.
    pub(crate) fn names_object(&self) -> bool {
        (self.paths.iter()).any(|path| path.contains("{key}") || path.contains("{name}"))
    }

    /// Returns whether the handler checks the preconditions, against the version of one key.
    pub(crate) fn checks_preconditions(&self) -> bool {
        self.operation == Operation::Get || self.writes_one_key()
    }

    /// Returns whether the action writes one key, which a strong namespace can do conditionally.
    pub(crate) fn writes_one_key(&self) -> bool {
        matches!(self.class, Class::KeyWrite)
    }
}

impl PartialEq for Action {
    fn eq(&self, other: &Self) -> bool {
        self.index == other.index
    }
}

impl Eq for Action {}

/// The family of JSON bodies that a path uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dialect {
    Native,
    /// The `/api/v1` routes, whose bodies have additional fields.
    Compat,
}

impl Dialect {
    /// Returns the dialect of a request path or of a path pattern.
    pub(crate) fn of(path: &str) -> Self {
        match path.starts_with("/api/v1/") {
            true => Self::Compat,
            false => Self::Native,
        }
    }
}

/// A matched route. The path segments are still percent-encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Route<'a> {
    pub(crate) action: &'static Action,
    pub(crate) dialect: Dialect,
    /// The namespace in the path, or else in the header `Ringwood-Namespace`.
    pub(crate) namespace: Option<&'a str>,
    pub(crate) has_namespace_in_path: bool,
    /// The part of the path that matches `{key}`, `{id}` or `{name}`.
    pub(crate) key: &'a str,
}
