//! The transport-free error of all operations, and the mapping of lower-level errors to codes.

mod backup;
mod role;
mod strong;

use std::borrow::Cow;
use std::num::NonZeroU32;
use std::time::Duration;

use ringwood_api::error::{Code, Outcome, Reason};
use ringwood_control::topology::{HomeRefusal, Refused, RegionRefusal, TokenRefusal};
use ringwood_lsm as lsm;
use ringwood_node::{NodeError, Policy, QuorumFailure};
use ringwood_protocol::quorum::{Failure, read, write};

/// The result of an operation.
pub type Result<T, E = ServiceError> = std::result::Result<T, E>;

/// The suggested wait before retrying a temporary server-side failure.
const DEFAULT_RETRY_AFTER: Duration = Duration::from_secs(1);

/// The reason why an operation failed, and whether it changed anything.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{detail}")]
pub struct ServiceError {
    code: Code,
    detail: Cow<'static, str>,
    outcome: Outcome,
    retry_after: Option<Duration>,
    /// Few errors have a cause. The box keeps the result of every operation small.
    cause: Option<Box<Cause>>,
    /// The bytes to reserve for the reply, if only the lack of them has failed a Redis command.
    pub(crate) needed_room: Option<NonZeroU32>,
    /// Whether a write was refused because an engine is behind.
    pub(crate) is_stall: bool,
    /// Whether the request had no effect because it named a shard that has split.
    pub(crate) is_moved: bool,
    /// Whether a program had no effect because it needed a key of another shard.
    pub(crate) needs_other_shard: bool,
}

/// The parts of the detail that programs can match on.
#[derive(Clone, Debug, Default)]
struct Cause {
    parameter: Option<String>,
    reason: Option<Reason>,
    is_replayed: bool,
}

impl ServiceError {
    /// Creates an error with the outcome [`Outcome::NotApplied`].
    ///
    /// Clients may show `detail` without the title of the code, so it must be a complete statement.
    #[must_use]
    pub fn new(code: Code, detail: impl Into<Cow<'static, str>>) -> Self {
        Self {
            code,
            detail: detail.into(),
            outcome: Outcome::NotApplied,
            retry_after: (code.retryable() && code.status() >= 500).then_some(DEFAULT_RETRY_AFTER),
            cause: None,
            needed_room: None,
            is_stall: false,
            is_moved: false,
            needs_other_shard: false,
        }
    }

    /// Returns the stable error code.
    #[must_use]
    pub fn code(&self) -> Code {
        self.code
    }

    /// Returns the cause, in words.
    #[must_use]
    pub fn detail(&self) -> &str {
        &self.detail
    }

    /// Returns whether the operation took effect. The value has no meaning for reads.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        self.outcome
    }

    /// Returns how long the client should wait before it retries.
    #[must_use]
    pub fn retry_after(&self) -> Option<Duration> {
        self.retry_after
    }

    /// Returns the parameter or the field that was rejected.
    #[must_use]
    pub fn parameter(&self) -> Option<&str> {
        self.cause.as_ref()?.parameter.as_deref()
    }

    /// Returns the name of the [`Reason`].
    #[must_use]
    pub fn reason(&self) -> Option<&'static str> {
        self.cause.as_ref()?.reason.map(Reason::as_str)
    }

    /// Names the parameter or the field that was rejected.
    #[must_use]
    pub fn with_parameter(mut self, name: &str) -> Self {
        self.cause.get_or_insert_default().parameter = Some(name.to_owned());
        self
    }

    /// Tells the error apart from others with its code.
    #[must_use]
    pub fn with_reason(mut self, reason: Reason) -> Self {
        self.cause.get_or_insert_default().reason = Some(reason);
        self
    }

    /// Returns whether the error repeats the result of an earlier request with the same idempotency key.
    #[must_use]
    pub fn is_replayed(&self) -> bool {
        self.cause.as_ref().is_some_and(|cause| cause.is_replayed)
    }

    /// INVARIANT staging-5: fails a stored write if a restore has sealed its namespace.
    #[inline]
    pub(crate) fn check_unsealed(namespace: &ringwood_node::Namespace) -> Result<()> {
        if !namespace.is_sealed() {
            return Ok(());
        }
        let name = namespace.name().to_owned();
        Err(Self::from(NodeError::NamespaceReplaced { name }).with_outcome(Outcome::Unknown))
    }

    pub(crate) fn replayed_if(mut self, is_replayed: bool) -> Self {
        if is_replayed {
            self.cause.get_or_insert_default().is_replayed = true;
        }
        self
    }

    /// Replaces the outcome.
    #[must_use]
    pub fn with_outcome(self, outcome: Outcome) -> Self {
        Self { outcome, ..self }
    }

    /// Adds how to send a larger value, if the error is about the size of a value or a body.
    #[must_use]
    pub fn with_streaming_hint(mut self) -> Self {
        if matches!(self.code, Code::ValueTooLarge | Code::BodyTooLarge) {
            self.detail += "; a value above limits.value_len needs a raw HTTP PUT (/kv/{key} or \
                            /v1/namespaces/{ns}/raw/{key}) or gRPC PutStream";
        }
        self
    }

    /// Reports that a read has asked for a version that the key does not have.
    #[must_use]
    pub fn no_such_version() -> Self {
        let detail = "the key has no value with this version; it may have been replaced or deleted";
        Self::new(Code::KeyNotFound, detail)
    }

    /// Logs and reports a reply of the node that has the wrong type for its request, which is a bug.
    pub(crate) fn unexpected_reply() -> Self {
        const DETAIL: &str = "the node returned a reply of the wrong type for the request";
        tracing::error!("{DETAIL}");
        Self::new(Code::Internal, DETAIL)
    }

    /// Like `ServiceError::unexpected_reply`, for a write that may have been applied.
    #[must_use]
    pub fn unexpected_write_reply() -> Self {
        Self::unexpected_reply().with_outcome(Outcome::Unknown)
    }
}

impl From<NodeError> for ServiceError {
    fn from(error: NodeError) -> Self {
        let outcome = match error.outcome() {
            ringwood_node::Outcome::NotApplied => Outcome::NotApplied,
            ringwood_node::Outcome::Applied => Outcome::Applied,
            ringwood_node::Outcome::Unknown => Outcome::Unknown,
        };
        let detail = match &error {
            // The stored size would tell a tenant about the others in its namespace.
            NodeError::QuotaExceeded { name, limit, .. } => {
                format!("namespace {name:?} has reached its quota of {limit} bytes")
            }
            NodeError::Strong(error) => strong::detail_of(error),
            NodeError::Role { name, refusal }
                if let ringwood_node::RoleRefusal::Standby { origin, is_loading } = &**refusal =>
            {
                role::describe_standby(name, origin, *is_loading)
            }
            _ => error.to_string(),
        };
        let converted = Self::new(code_of(&error), detail).with_streaming_hint();
        let converted = match error {
            NodeError::UnsupportedPolicy { field, .. }
                if Policy::FIELDS.iter().any(|known| known.name == field) =>
            {
                converted.with_parameter(field)
            }
            NodeError::NotASetElement { .. } => converted.with_reason(Reason::StoresSets),
            NodeError::QuotaWithVersions => converted.with_reason(Reason::KeepsVersions),
            _ => converted,
        };
        Self {
            outcome,
            retry_after: error.retry_after().or(converted.retry_after),
            needed_room: match &error {
                NodeError::Strong(error) => strong::needed_room(error),
                _ => None,
            },
            is_stall: is_stall(&error),
            needs_other_shard: matches!(&error, NodeError::Strong(error) if error.is_other_shard()),
            is_moved: matches!(
                error,
                NodeError::Strong(ringwood_strong::model::Error::Moved)
            ),
            ..converted
        }
    }
}

impl From<Refused> for ServiceError {
    fn from(refused: Refused) -> Self {
        Self::new(code_of_refused(&refused), refused.to_string())
    }
}

fn is_stall(error: &NodeError) -> bool {
    use write::WriteFailure::{NobodyMints, TooFewAnswered};
    match error {
        NodeError::Replicas(error) => {
            let has = |wanted: Failure| error.failures.iter().any(|one| one.1 == wanted);
            matches!(
                error.why,
                QuorumFailure::Write(NobodyMints | TooFewAnswered)
            ) && has(Failure::Overloaded)
                && !has(Failure::NoResponse)
        }
        _ => matches!(error, NodeError::Engine(lsm::Error::Stalled)),
    }
}

fn code_of(error: &NodeError) -> Code {
    match error {
        NodeError::EmptyKey => Code::KeyEmpty,
        NodeError::KeyTooLarge { .. } => Code::KeyTooLarge,
        NodeError::ValueTooLarge { .. } => Code::ValueTooLarge,
        NodeError::InvalidContentType { .. } => Code::HeaderInvalid,
        NodeError::InvalidTtl { .. } => Code::TtlInvalid,
        NodeError::InvalidContext(_) => Code::ContextInvalid,
        NodeError::NoSuchNamespace { .. } => Code::NamespaceNotFound,
        NodeError::NamespaceInDoubt { .. } => Code::StoreFailed,
        NodeError::NamespaceExists { .. } => Code::NamespaceExists,
        NodeError::TooManyNamespaces { .. } | NodeError::NamespacesExhausted => {
            Code::NamespacesExhausted
        }
        NodeError::DefaultNamespace | NodeError::ProtectedNamespace { .. } => {
            Code::NamespaceProtected
        }
        NodeError::InvalidNamespaceName { .. } | NodeError::UnsupportedPolicy { .. } => {
            Code::NamespaceInvalid
        }
        NodeError::Token(why) => code_of_token(*why),
        NodeError::Refused(refused) => code_of_refused(refused),
        NodeError::InvertedRange => Code::RangeInverted,
        NodeError::InvalidLimit { .. } => Code::ParameterInvalid,
        NodeError::InvalidCursor(_) => Code::CursorInvalid,
        NodeError::BatchTooLarge { .. } => Code::BatchTooLarge,
        NodeError::Unprocessed => Code::Unprocessed,
        NodeError::RateLimited { .. } => Code::RateLimited,
        NodeError::QuotaExceeded { .. }
        | NodeError::QuotaWithVersions
        | NodeError::UploadOverQuota { .. } => Code::QuotaExceeded,
        NodeError::NoView | NodeError::UploadClosed | NodeError::NamespaceReplaced { .. } => {
            Code::Unavailable
        }
        NodeError::NotUpgraded { .. } => Code::UpgradeRequired,
        NodeError::HasReplicas | NodeError::TooFewReplicas => Code::InsufficientReplicas,
        NodeError::Replicas(error) => code_of_replicas(error.why),
        NodeError::DamagedRecord { .. }
        | NodeError::DoubtfulKeys { .. }
        | NodeError::UnreadableKeys { .. }
        | NodeError::DamagedLargeValue { .. } => Code::CorruptData,
        NodeError::Engine(error) => code_of_engine(error),
        NodeError::TooManySiblings => Code::TooManySiblings,
        NodeError::RegionLagging { .. } => Code::RegionLagging,
        NodeError::ActorGone => Code::ActorGone,
        NodeError::CounterOverflow => Code::CounterOverflow,
        NodeError::WrongNamespaceType { .. } | NodeError::NotASetElement { .. } => Code::OtherKind,
        NodeError::Strong(error) => strong::code_of(error),
        NodeError::HomeUnreachable { .. } => Code::NoLeader,
        NodeError::Role { refusal, .. } => role::code_of(refusal),
        _ => Code::Internal,
    }
}

fn code_of_replicas(why: QuorumFailure) -> Code {
    match why {
        QuorumFailure::Read(read::ReadFailure::Deadline)
        | QuorumFailure::Write(write::WriteFailure::Deadline) => Code::DeadlineExceeded,
        QuorumFailure::Write(write::WriteFailure::Contended) => Code::Contended,
        QuorumFailure::Read(_) | QuorumFailure::Write(_) | QuorumFailure::Ownerless(_) => {
            Code::InsufficientReplicas
        }
    }
}

fn code_of_engine(error: &lsm::Error) -> Code {
    match error {
        _ if error.is_disk_full() => Code::DiskFull,
        lsm::Error::Corruption(_) => Code::CorruptData,
        lsm::Error::Failed { .. } => Code::StoreFailed,
        lsm::Error::OutcomeUnknown { .. } => Code::OutcomeUnknown,
        lsm::Error::Stalled | lsm::Error::Blocked { .. } => Code::WritesStalled,
        lsm::Error::KeyTooLarge { .. } => Code::KeyTooLarge,
        lsm::Error::ValueTooLarge { .. } => Code::ValueTooLarge,
        lsm::Error::BatchTooLarge { .. } => Code::BatchTooLarge,
        lsm::Error::InvertedRange => Code::RangeInverted,
        lsm::Error::Closed => Code::Unavailable,
        lsm::Error::CheckpointTarget {
            problem: lsm::TargetProblem::NotEmpty,
            ..
        } => Code::TargetExists,
        lsm::Error::CheckpointTarget { .. } => Code::PathInvalid,
        lsm::Error::CheckpointNotMade { cause, .. } => code_of_engine(cause),
        lsm::Error::Encryption {
            problem: lsm::EncryptionProblem::RewriteInProgress,
            ..
        } => Code::RewriteInProgress,
        lsm::Error::Io { .. } => Code::IoError,
        _ => Code::Internal,
    }
}

/// Maps the rejection of a topology command to its error code.
pub(crate) const fn code_of_refused(refused: &Refused) -> Code {
    match refused {
        Refused::UnknownNode { .. } => Code::NodeNotFound,
        Refused::NodeRemoved { .. } => Code::NodeRemoved,
        Refused::NameTaken { .. } | Refused::AddressTaken { .. } => Code::NodeExists,
        Refused::NodeActive { .. } => Code::NodeLives,
        Refused::NodeFailed { .. } => Code::NodeFailed,
        Refused::NodeDeparting { .. } => Code::NodeLeaving,
        Refused::TooFewNodes { .. } | Refused::LastNode => Code::TooFewNodes,
        Refused::LastCopy { .. } => Code::LastCopy,
        Refused::RingChanged { .. } => Code::RingChanged,
        Refused::InvalidNamespaceName | Refused::InvalidShards { .. } => Code::NamespaceInvalid,
        Refused::Home {
            why: HomeRefusal::NotStrong,
        } => Code::OtherKind,
        Refused::Home { .. } => Code::NamespaceInvalid,
        Refused::NamespaceExists { .. } => Code::NamespaceExists,
        Refused::UnknownNamespace { .. } => Code::NamespaceNotFound,
        Refused::DefaultNamespace => Code::NamespaceProtected,
        Refused::NamespacesExhausted
        | Refused::NameExhausted
        | Refused::TrashFull
        | Refused::TooManyGroups { .. } => Code::NamespacesExhausted,
        Refused::NamespaceChanged { .. }
        | Refused::AnotherGeneration { .. }
        | Refused::RevisionsWouldFall
        | Refused::SettingsChanged => Code::ChangedMeanwhile,
        Refused::NotUpgraded { .. } => Code::UpgradeRequired,
        Refused::InvalidSettings => Code::SettingsInvalid,
        Refused::Token { why } => code_of_token(*why),
        Refused::Region { why } => code_of_region(*why),
        _ => Code::ClusterRefused,
    }
}

const fn code_of_region(why: RegionRefusal) -> Code {
    match why {
        RegionRefusal::Unknown => Code::RegionNotFound,
        RegionRefusal::InvalidReplicas | RegionRefusal::ReplicasPerRegion => Code::SettingsInvalid,
        _ => Code::ClusterRefused,
    }
}

const fn code_of_token(why: TokenRefusal) -> Code {
    match why {
        TokenRefusal::InvalidName
        | TokenRefusal::ScopedMonitor
        | TokenRefusal::AdminWithPrefix
        | TokenRefusal::InvalidCertificate
        | TokenRefusal::InvalidIssuer
        | TokenRefusal::PrefixTooLong => Code::TokenInvalid,
        TokenRefusal::Exists | TokenRefusal::CertificateMapped => Code::TokenExists,
        TokenRefusal::Unknown => Code::TokenNotFound,
        TokenRefusal::TooMany => Code::TokenLimitReached,
    }
}
