//! Aliases for root exports that release 0.2.0 offered under another name.

/// The former name of [`ReplicaAcks`](crate::ReplicaAcks).
#[deprecated(since = "0.3.0", note = "renamed to `ReplicaAcks`")]
pub type Answered = crate::ReplicaAcks;

/// The former name of [`ReportRequest`](crate::ReportRequest).
#[deprecated(since = "0.3.0", note = "renamed to `ReportRequest`")]
pub type AskReport = crate::ReportRequest;

/// The former name of [`StatusRequest`](crate::StatusRequest).
#[deprecated(since = "0.3.0", note = "renamed to `StatusRequest`")]
pub type AskWords = crate::StatusRequest;

/// The former name of [`ScrubStep`](crate::ScrubStep).
#[deprecated(since = "0.3.0", note = "renamed to `ScrubStep`")]
pub type AuditStep = crate::ScrubStep;

/// The former name of [`ScrubOutcome`](crate::ScrubOutcome).
#[deprecated(since = "0.3.0", note = "renamed to `ScrubOutcome`")]
pub type Audited = crate::ScrubOutcome;

/// The former name of [`ScrubSession`](crate::ScrubSession).
#[deprecated(since = "0.3.0", note = "renamed to `ScrubSession`")]
pub type Auditor = crate::ScrubSession;

/// The former name of [`StartupBlocker`](crate::StartupBlocker).
#[deprecated(since = "0.3.0", note = "renamed to `StartupBlocker`")]
pub type Awaited = crate::StartupBlocker;

/// The former name of [`RepairBacklog`](crate::RepairBacklog).
#[deprecated(since = "0.3.0", note = "renamed to `RepairBacklog`")]
pub type Backlog = crate::RepairBacklog;

/// The former name of [`BatchCoordinator`](crate::BatchCoordinator).
#[deprecated(since = "0.3.0", note = "renamed to `BatchCoordinator`")]
pub type BatchOverReplicas = crate::BatchCoordinator;

/// The former name of [`Coordinator`](crate::Coordinator).
pub use crate::Coordinator as Coordinate;

/// The former name of [`ProposalResult`](crate::ProposalResult).
#[deprecated(since = "0.3.0", note = "renamed to `ProposalResult`")]
pub type Decided = crate::ProposalResult;

/// The former name of [`DurableWatermark`](crate::DurableWatermark).
#[deprecated(since = "0.3.0", note = "renamed to `DurableWatermark`")]
pub type DiskMark = crate::DurableWatermark;

/// The former name of [`InboundStream`](crate::InboundStream).
#[deprecated(since = "0.3.0", note = "renamed to `InboundStream`")]
pub type Fill = crate::InboundStream;

/// The former name of [`StreamTotals`](crate::StreamTotals).
#[deprecated(since = "0.3.0", note = "renamed to `StreamTotals`")]
pub type Filled = crate::StreamTotals;

/// The former name of [`ClusterParams`](crate::ClusterParams).
#[deprecated(since = "0.3.0", note = "renamed to `ClusterParams`")]
pub type Fixed = crate::ClusterParams;

/// The former name of [`ReplicaRecord`](crate::ReplicaRecord).
#[deprecated(since = "0.3.0", note = "renamed to `ReplicaRecord`")]
pub type Found = crate::ReplicaRecord;

/// The former name of [`CoverageGap`](crate::CoverageGap).
#[deprecated(since = "0.3.0", note = "renamed to `CoverageGap`")]
pub type Gap = crate::CoverageGap;

/// The former name of [`HintDelivery`](crate::HintDelivery).
#[deprecated(since = "0.3.0", note = "renamed to `HintDelivery`")]
pub type HandOver = crate::HintDelivery;

/// The former name of [`HintDeliveryResponse`](crate::HintDeliveryResponse).
#[deprecated(since = "0.3.0", note = "renamed to `HintDeliveryResponse`")]
pub type HandedOver = crate::HintDeliveryResponse;

/// The former name of [`HintPage`](crate::HintPage).
#[deprecated(since = "0.3.0", note = "renamed to `HintPage`")]
pub type HandingOver = crate::HintPage;

/// The former name of [`HintBacklog`](crate::HintBacklog).
#[deprecated(since = "0.3.0", note = "renamed to `HintBacklog`")]
pub type HintsWaiting = crate::HintBacklog;

/// The former name of [`ScrubRequest`](crate::ScrubRequest).
#[deprecated(since = "0.3.0", note = "renamed to `ScrubRequest`")]
pub type Inquiry = crate::ScrubRequest;

/// The former name of [`StreamEntry`](crate::StreamEntry).
#[deprecated(since = "0.3.0", note = "renamed to `StreamEntry`")]
pub type Item = crate::StreamEntry;

/// The former name of [`JoinRequest`](crate::JoinRequest).
#[deprecated(since = "0.3.0", note = "renamed to `JoinRequest`")]
pub type Join = crate::JoinRequest;

/// The former name of [`JoinResponse`](crate::JoinResponse).
#[deprecated(since = "0.3.0", note = "renamed to `JoinResponse`")]
pub type Joined = crate::JoinResponse;

/// The former name of [`StoreHint`](crate::StoreHint).
#[deprecated(since = "0.3.0", note = "renamed to `StoreHint`")]
pub type Keep = crate::StoreHint;

/// The former name of [`PartitionKey`](crate::PartitionKey).
#[deprecated(since = "0.3.0", note = "renamed to `PartitionKey`")]
pub type KeyAt = crate::PartitionKey;

/// The former name of [`ReplyEnvelope`](crate::ReplyEnvelope).
#[deprecated(since = "0.3.0", note = "renamed to `ReplyEnvelope`")]
pub type Marked = crate::ReplyEnvelope;

/// The former name of [`KeyCoordinator`](crate::KeyCoordinator).
#[deprecated(since = "0.3.0", note = "renamed to `KeyCoordinator`")]
pub type OverReplicas = crate::KeyCoordinator;

/// The former name of [`ScanCoordinator`](crate::ScanCoordinator).
#[deprecated(since = "0.3.0", note = "renamed to `ScanCoordinator`")]
pub type PageOverReplicas = crate::ScanCoordinator;

/// The former name of [`PendingWrite`](crate::PendingWrite).
#[deprecated(since = "0.3.0", note = "renamed to `PendingWrite`")]
pub type Persisting = crate::PendingWrite;

/// The former name of [`KeyLocation`](crate::KeyLocation).
#[deprecated(since = "0.3.0", note = "renamed to `KeyLocation`")]
pub type Place = crate::KeyLocation;

/// The former name of [`ProposeRequest`](crate::ProposeRequest).
#[deprecated(since = "0.3.0", note = "renamed to `ProposeRequest`")]
pub type Propose = crate::ProposeRequest;

/// The former name of [`ProposeResponse`](crate::ProposeResponse).
#[deprecated(since = "0.3.0", note = "renamed to `ProposeResponse`")]
pub type Proposed = crate::ProposeResponse;

/// The former name of [`PullRequest`](crate::PullRequest).
#[deprecated(since = "0.3.0", note = "renamed to `PullRequest`")]
pub type Pull = crate::PullRequest;

/// The former name of [`PullResponse`](crate::PullResponse).
#[deprecated(since = "0.3.0", note = "renamed to `PullResponse`")]
pub type Pulled = crate::PullResponse;

/// The former name of [`PulledChunk`](crate::PulledChunk).
#[deprecated(since = "0.3.0", note = "renamed to `PulledChunk`")]
pub type PulledPage = crate::PulledChunk;

/// The former name of [`PurgeProgress`](crate::PurgeProgress).
#[deprecated(since = "0.3.0", note = "renamed to `PurgeProgress`")]
pub type Purged = crate::PurgeProgress;

/// The former name of [`RangeQuery`](crate::RangeQuery).
#[deprecated(since = "0.3.0", note = "renamed to `RangeQuery`")]
pub type RangePage = crate::RangeQuery;

/// The former name of [`CoverageProbe`](crate::CoverageProbe).
#[deprecated(since = "0.3.0", note = "renamed to `CoverageProbe`")]
pub type Rare = crate::CoverageProbe;

/// The former name of [`QuorumRead`](crate::QuorumRead).
#[deprecated(since = "0.3.0", note = "renamed to `QuorumRead`")]
pub type ReadOf = crate::QuorumRead;

/// The former name of [`QuorumError`](crate::QuorumError).
#[deprecated(since = "0.3.0", note = "renamed to `QuorumError`")]
pub type ReplicasError = crate::QuorumError;

/// The former name of [`QuorumFailure`](crate::QuorumFailure).
#[deprecated(since = "0.3.0", note = "renamed to `QuorumFailure`")]
pub type ReplicasWhy = crate::QuorumFailure;

/// The former name of [`PreparedKeyOp`](crate::PreparedKeyOp).
#[deprecated(since = "0.3.0", note = "renamed to `PreparedKeyOp`")]
pub type Replicated = crate::PreparedKeyOp;

/// The former name of [`PreparedBatch`](crate::PreparedBatch).
#[deprecated(since = "0.3.0", note = "renamed to `PreparedBatch`")]
pub type ReplicatedBatch = crate::PreparedBatch;

/// The former name of [`PreparedScan`](crate::PreparedScan).
#[deprecated(since = "0.3.0", note = "renamed to `PreparedScan`")]
pub type ReplicatedPage = crate::PreparedScan;

/// The former name of [`NodeReport`](crate::NodeReport).
#[deprecated(since = "0.3.0", note = "renamed to `NodeReport`")]
pub type Report = crate::NodeReport;

/// The former name of [`QuorumScan`](crate::QuorumScan).
#[deprecated(since = "0.3.0", note = "renamed to `QuorumScan`")]
pub type ScanOf = crate::QuorumScan;

/// The former name of [`ReplicaExecution`](crate::ReplicaExecution).
#[deprecated(since = "0.3.0", note = "renamed to `ReplicaExecution`")]
pub type Serving = crate::ReplicaExecution;

/// The former name of [`NodeInfo`](crate::NodeInfo).
#[deprecated(since = "0.3.0", note = "renamed to `NodeInfo`")]
pub type Site = crate::NodeInfo;

/// The former name of [`StableClocks`](crate::StableClocks).
#[deprecated(since = "0.3.0", note = "renamed to `StableClocks`")]
pub type Stable = crate::StableClocks;

/// The former name of [`Execution`](crate::Execution).
#[deprecated(since = "0.3.0", note = "renamed to `Execution`")]
pub type Step = crate::Execution;

/// The former name of [`StopReason`](crate::StopReason).
#[deprecated(since = "0.3.0", note = "renamed to `StopReason`")]
pub type Stopped = crate::StopReason;

/// The former name of [`OfflineMember`](crate::OfflineMember).
#[deprecated(since = "0.3.0", note = "renamed to `OfflineMember`")]
pub type Survivor = crate::OfflineMember;

/// The former name of [`ScrubResponse`](crate::ScrubResponse).
#[deprecated(since = "0.3.0", note = "renamed to `ScrubResponse`")]
pub type Testimony = crate::ScrubResponse;

/// The former name of [`BootstrapState`](crate::BootstrapState).
#[deprecated(since = "0.3.0", note = "renamed to `BootstrapState`")]
pub type Welcome = crate::BootstrapState;

/// The former name of [`ReplicaStatus`](crate::ReplicaStatus).
#[deprecated(since = "0.3.0", note = "renamed to `ReplicaStatus`")]
pub type Word = crate::ReplicaStatus;

/// The former name of [`StatusResponse`](crate::StatusResponse).
#[deprecated(since = "0.3.0", note = "renamed to `StatusResponse`")]
pub type Words = crate::StatusResponse;

/// The former name of [`OpClass`](crate::OpClass).
#[deprecated(since = "0.3.0", note = "renamed to `OpClass`")]
pub type Work = crate::OpClass;

/// The former name of [`QuorumWrite`](crate::QuorumWrite).
#[deprecated(since = "0.3.0", note = "renamed to `QuorumWrite`")]
pub type WriteOf = crate::QuorumWrite;
