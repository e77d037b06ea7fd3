//! The table that gives each action its OpenAPI summary, parameters, headers and bodies.

use hyper::Method;

use crate::http::routes::{Action, Dialect};

/// The type of a request or response body.
#[derive(Clone, Copy)]
pub(super) enum Shape {
    /// JSON with the named schema.
    Json(&'static str),
    /// Like `Json`, for a request body that may be omitted.
    OptionalJson(&'static str),
    /// Newline-delimited JSON whose lines have the named schema.
    Lines(&'static str),
    /// A JSON object without a schema.
    AnyJson,
    Problem,
    Bytes,
    Text,
    Nothing,
}

/// The description of an action, apart from its paths and methods.
#[derive(Clone, Copy)]
pub(super) struct Operation {
    pub(super) summary: &'static str,
    /// Whether the path can name a strong namespace.
    may_be_strong: bool,
    /// The query parameters and request headers that need such a path.
    strong_only: &'static [&'static str],
    query: &'static [&'static str],
    headers: &'static [&'static str],
    pub(super) body: Shape,
    pub(super) status: &'static str,
    pub(super) reply: Shape,
    pub(super) reply_headers: &'static [&'static str],
}

/// Defines lists of names from rows of words.
macro_rules! lists {
    ($($list:ident: $($name:literal)*;)*) => { $(const $list: &[&str] = &[$($name),*];)* };
}

/// The query parameters and request headers that only strong namespaces accept.
const STRONG_ONLY: &[&str] = &[
    "read",
    "max_stale_ms",
    "min_revision",
    "snapshot",
    "lease",
    "Idempotency-Key",
];

// Query parameters.
lists! {
    READ: "key64" "r" "w" "sloppy" "read" "max_stale_ms" "min_revision";
    WRITE: "key64" "r" "w" "sloppy" "durability";
    RAW_GET: "key64" "r" "w" "sloppy" "read" "max_stale_ms" "min_revision" "version";
    RAW_PUT: "key64" "r" "w" "sloppy" "durability" "ttl" "lease";
    JSON_GET: "key64" "r" "w" "sloppy" "encoding" "read" "max_stale_ms" "min_revision";
    JSON_PUT: "key64" "r" "w" "sloppy" "durability" "ttl" "encoding" "lease";
    SCAN: "start" "end" "prefix" "limit" "cursor" "reverse" "keys_only" "encoding" "r" "w" "sloppy"
        "read" "max_stale_ms" "min_revision" "snapshot";
    BATCH: "r" "w" "sloppy" "durability" "encoding";
    INCREMENT: "key64" "r" "w" "sloppy" "durability" "ttl";
    SET_GET: "key64" "r" "w" "sloppy" "limit" "cursor";
    WATCH: "key" "key64" "prefix" "cursor" "encoding";
    PAGE: "limit" "cursor";
    WHERE: "key" "key64" "namespace" "versions";
}

// Request headers.
lists! {
    IDEMPOTENT: "Idempotency-Key";
    KEY_WRITE: "Ringwood-Context" "If-Match" "If-None-Match" "Idempotency-Key";
    CONDITIONS: "If-Match" "If-None-Match";
    CONDITIONS_AND_RANGE: "If-Match" "If-None-Match" "Range" "If-Range";
}

// Response headers.
lists! {
    RAW_GET_REPLY: "ETag" "Ringwood-Context" "Ringwood-Expires-At" "Ringwood-Replicas"
        "Ringwood-Replica-Nodes" "Accept-Ranges" "Ringwood-Revision" "Ringwood-Create-Revision"
        "Ringwood-Lease" "Ringwood-Namespace-Id";
    RAW_PUT_REPLY: "ETag" "Ringwood-Context" "Ringwood-Expires-At" "Ringwood-Replicas"
        "Ringwood-Replica-Nodes" "Ringwood-Hints" "Ringwood-Revision" "Idempotent-Replayed";
    RAW_DELETE_REPLY: "Ringwood-Context" "Ringwood-Replicas" "Ringwood-Replica-Nodes"
        "Ringwood-Hints" "Ringwood-Revision" "Idempotent-Replayed";
    COUNTER_REPLY: "Ringwood-Actor" "Ringwood-Replicas" "Ringwood-Replica-Nodes" "Ringwood-Hints"
        "Ringwood-Revision" "Idempotent-Replayed";
    STRONG_READ_REPLY: "Ringwood-Replicas" "Ringwood-Revision";
    STRONG_WRITE_REPLY: "Ringwood-Replicas" "Ringwood-Revision" "Idempotent-Replayed";
    REPLAYED: "Idempotent-Replayed";
}

/// Describes an action as `path` offers it.
pub(super) fn describe(action: Action, path: &str) -> Operation {
    let may_be_strong = path.contains("{ns}");
    let native = Operation {
        may_be_strong,
        ..native(action)
    };
    match (Dialect::of(path), action) {
        (_, Action::CounterIncrement) => Operation {
            strong_only: &["ttl"],
            ..native
        },
        (Dialect::Compat, Action::Batch) => native.body(Shape::Json("CompatBatchBody")),
        (Dialect::Compat, Action::Scan) => native.reply(Shape::Json("CompatPageReply")),
        (Dialect::Compat, Action::JsonDelete) => native.reply(Shape::Json("CompatDeleteReply")),
        _ => native,
    }
}

const fn native(action: Action) -> Operation {
    use Shape::{AnyJson, Bytes, Json, Lines, Nothing, OptionalJson, Text};
    match action {
        Action::RawGet => op("Read a value as raw bytes", Bytes)
            .query(RAW_GET)
            .headers(CONDITIONS_AND_RANGE)
            .reply_headers(RAW_GET_REPLY),
        Action::RawPut => op("Store the request body as a value", Nothing)
            .query(RAW_PUT)
            .headers(KEY_WRITE)
            .reply_headers(RAW_PUT_REPLY)
            .body(Bytes)
            .status("204"),
        Action::RawDelete => op("Delete a key", Nothing)
            .query(WRITE)
            .headers(KEY_WRITE)
            .reply_headers(RAW_DELETE_REPLY)
            .status("204"),
        Action::JsonGet => op("Read a key", Json("EntryReply"))
            .query(JSON_GET)
            .headers(CONDITIONS)
            .reply_headers(STRONG_READ_REPLY),
        Action::JsonPut => op("Store a value", Json("WriteReply"))
            .query(JSON_PUT)
            .headers(KEY_WRITE)
            .reply_headers(STRONG_WRITE_REPLY)
            .body(Json("PutBody")),
        Action::JsonDelete => op("Delete a key", Json("WriteReply"))
            .query(WRITE)
            .headers(KEY_WRITE)
            .reply_headers(STRONG_WRITE_REPLY),
        Action::Scan => op("Scan one page of a key range", Json("PageReply")).query(SCAN),
        Action::Batch => op("Run several gets, puts and deletes", Json("BatchReply"))
            .query(BATCH)
            .headers(IDEMPOTENT)
            .reply_headers(REPLAYED)
            .body(Json("BatchBody")),
        Action::CounterGet => op("Read a counter", Json("CounterReply"))
            .query(READ)
            .reply_headers(COUNTER_REPLY),
        Action::CounterIncrement => op("Increment or decrement a counter", Json("CounterReply"))
            .query(INCREMENT)
            .headers(&["If-Match", "If-None-Match", "Idempotency-Key"])
            .body(OptionalJson("CountBody"))
            .reply_headers(COUNTER_REPLY),
        Action::CounterDelete => op("Delete a counter", Json("WriteReply"))
            .query(WRITE)
            .headers(KEY_WRITE)
            .reply_headers(STRONG_WRITE_REPLY),
        Action::SetGet => op("List the elements of a set", Json("SetReply")).query(SET_GET),
        Action::SetChange => op("Add and remove set elements", Json("SetReply"))
            .query(WRITE)
            .headers(&["Ringwood-Context", "Prefer"])
            .reply_headers(&["Preference-Applied"])
            .body(Json("SetBody")),
        Action::Txn => op("Run a transaction", Json("TxnReply"))
            .query(&["durability", "encoding"])
            .headers(IDEMPOTENT)
            .reply_headers(REPLAYED)
            .body(Json("TxnBody")),
        Action::Watch => op("Stream the changes of keys", Lines("WatchLine"))
            .query(WATCH)
            .reply_headers(&["X-Accel-Buffering"]),
        Action::LeaseGrant => op("Grant a lease", Json("LeaseReply"))
            .headers(IDEMPOTENT)
            .reply_headers(STRONG_WRITE_REPLY)
            .body(Json("LeaseBody")),
        Action::LeaseGet => op("Read a lease", Json("LeaseReply")),
        Action::LeaseKeepAlive => op("Restart the timer of a lease", Json("LeaseReply")),
        Action::LeaseRevoke => op("End a lease and delete its keys", Json("RevokeReply"))
            .headers(IDEMPOTENT)
            .reply_headers(STRONG_WRITE_REPLY),
        Action::CollectionGet => op("Read a part of a collection", Json("CollectionReply"))
            .query(&["key64", "offset", "limit", "encoding", "as_of"]),
        Action::CollectionPut => op("Store a part of a collection", Json("WriteReply"))
            .query(&["key64", "durability"])
            .headers(IDEMPOTENT)
            .body(Json("CollectionBody"))
            .reply_headers(STRONG_WRITE_REPLY),
        Action::LockAcquire => op("Acquire a lock", Json("LockReply"))
            .query(&["key64", "encoding"])
            .body(Json("LockBody")),
        Action::LockRelease => op("Release a lock", Json("LockReply"))
            .query(&["key64", "token"])
            .headers(IDEMPOTENT)
            .reply_headers(STRONG_WRITE_REPLY),
        Action::NamespaceList => op("List namespaces", Json("NamespaceList")).query(PAGE),
        Action::NamespaceCreate => op("Create a namespace", Json("NamespaceReply"))
            .body(Json("CreateBody"))
            .status("201")
            .reply_headers(&["Location"]),
        Action::NamespaceGet => op("Read the policy of a namespace", Json("NamespaceReply")),
        Action::NamespaceSet => op("Change the policy of a namespace", Json("NamespaceReply"))
            .body(Json("PolicyChange")),
        Action::NamespaceDrop => op("Drop a namespace and all its keys", Json("DropReply")),
        Action::NamespaceHome => {
            op("Move the home of a strong namespace", Json("HomeReply")).body(Json("HomeBody"))
        }
        Action::TokenList => op("List the issued tokens", Json("TokenList")),
        Action::TokenCreate => op(
            "Create a token and return its secret",
            Json("NewTokenReply"),
        )
        .body(Json("TokenBody"))
        .status("201")
        .reply_headers(&["Cache-Control"]),
        Action::TokenRevoke => op("Revoke a token", Json("RevokeTokenReply")),
        Action::WhoAmI => op("Describe the identity of the client", Json("WhoAmIReply")),
        Action::ClusterGet => op("Summarize the cluster", Json("ClusterReply")),
        Action::ClusterNodes => op("List the nodes and their states", Json("NodesReply")),
        Action::ClusterPartitions => op(
            "List the partitions and their replicas",
            Json("PartitionsReply"),
        ),
        Action::ClusterRing => op("Get the routing table for clients", Json("RingReply")),
        Action::ClusterRegions => op("List the regions with their lag", Json("RegionsReply")),
        Action::ClusterRemoveRegion => op("Remove a region and its nodes", Json("ChangeReply")),
        Action::ClusterShards => op("List the shards of strong namespaces", Json("ShardsReply")),
        Action::ClusterMoves => op("List running and planned moves", Json("MovesReply")),
        Action::ClusterHotKeys => {
            op("List the keys with the most requests", Json("HotKeysReply")).query(&["limit"])
        }
        Action::ClusterHistory => {
            op("Read the recent load", Json("HistoryReply")).query(&["node", "seconds"])
        }
        Action::ClusterQuotas => op("List the quotas and their use", Json("QuotasReply")),
        Action::ClusterWhere => op("Find the replicas of a key", Json("WhereReply")).query(WHERE),
        Action::ClusterPlan => op("Compute a rebalancing plan", Json("PlanReply")),
        Action::ClusterApply => op("Apply a plan if the ring is unchanged", Json("ChangeReply"))
            .body(OptionalJson("ApplyBody")),
        Action::ClusterLeave => {
            op("Decommission a running node", Json("ChangeReply")).body(Json("NodeBody"))
        }
        Action::ClusterRemove => {
            op("Remove a node that is down", Json("ChangeReply")).body(Json("NodeBody"))
        }
        Action::ClusterReplace => {
            op("Replace one node with another", Json("ChangeReply")).body(Json("ReplaceBody"))
        }
        Action::ClusterAcceptLoss => op(
            "Accept data loss in stuck partitions and shards",
            Json("ChangeReply"),
        ),
        Action::ClusterRebalance => op("Compute and apply a rebalancing plan", Json("ChangeReply")),
        Action::ClusterCancel => op("Cancel rebalancing moves", Json("ChangeReply")),
        Action::ClusterRepair => op("Start an anti-entropy repair", Json("RepairReply")),
        Action::ClusterStay => {
            op("Cancel the decommissioning of a node", Json("ChangeReply")).body(Json("NodeBody"))
        }
        Action::ClusterSettings => op("Read the cluster settings", Json("SettingsReply")),
        Action::ClusterSet => {
            op("Change the cluster settings", Json("SettingsReply")).body(Json("SettingsBody"))
        }
        Action::NodeGet => op("Read the status of this node", Json("NodeReply")),
        Action::NodeLeadership => op(
            "List the shards that this node leads",
            Json("LeadershipReply"),
        ),
        Action::NodeCheckpoint => op("Take a checkpoint of this node", Json("CheckpointReply"))
            .body(Json("CheckpointBody")),
        Action::NodeVerify => op("Verify all checksums on this node", Json("VerifyReply")),
        Action::NodeRotateMasterKey => op(
            "Switch this node to the first key of its key file",
            Json("EncryptionState"),
        ),
        Action::NodeRotateDataKey => op(
            "Start to rewrite this node's files with a new data key",
            Json("EncryptionState"),
        ),
        Action::BackupList => {
            op("List the backups in a target", Json("BackupList")).query(&["url"])
        }
        Action::BackupCreate => job("Start a backup", "BackupBody"),
        Action::BackupVerify => job("Start to verify a backup", "VerifyBackupBody"),
        Action::BackupPrune => job("Start to remove backups", "PruneBody"),
        Action::BackupRestore => job("Start or resume a restore", "RestoreBody"),
        Action::BackupStatus => op(
            "Read the backup jobs and the schedule",
            Json("BackupStatus"),
        ),
        Action::BackupCancel => op("Cancel the running backup job", Json("JobReply")),
        Action::BackupSchedule => {
            op("Set the backup schedule", Json("BackupStatus")).body(Json("ScheduleBody"))
        }
        Action::BackupUnschedule => op("Remove the backup schedule", Json("BackupStatus")),
        Action::Live => op("Liveness probe", Text).reply_headers(&["Ringwood-Node"]),
        Action::Ready => op("Readiness probe", Text),
        Action::Metrics => op("Metrics in Prometheus text format", Text).query(&["names"]),
        Action::OpenApi => op("This OpenAPI document", AnyJson),
        Action::Welcome => op("A start page with examples", Text),
    }
}

/// Returns an operation that starts a backup job.
const fn job(summary: &'static str, body: &'static str) -> Operation {
    let operation = op(summary, Shape::Json("JobReply"));
    operation.body(Shape::Json(body)).status("202")
}

/// Returns an operation with status 200, no parameters and no request body.
const fn op(summary: &'static str, reply: Shape) -> Operation {
    Operation {
        summary,
        may_be_strong: false,
        strong_only: STRONG_ONLY,
        query: &[],
        headers: &[],
        body: Shape::Nothing,
        status: "200",
        reply,
        reply_headers: &[],
    }
}

impl Operation {
    /// Returns the query parameters that the operation accepts.
    pub(super) fn query_parameters(&self) -> Vec<&'static str> {
        let mut names = self.accepted(self.query);
        names.extend(self.may_have_long_query().then_some("query_in_header"));
        names
    }

    /// Returns the request headers that the operation accepts with `method`.
    pub(super) fn request_headers(&self, method: &Method) -> Vec<&'static str> {
        let mut names = self.accepted(self.headers);
        if !self.is_conditional(method) {
            names.retain(|name| !CONDITIONS.contains(name));
        }
        if !self.has_ranges(method) {
            names.retain(|name| !matches!(*name, "Range" | "If-Range"));
        }
        if self.query.contains(&"r") {
            names.insert(0, "Ringwood-Consistency");
        }
        names.extend(self.may_have_long_query().then_some("Ringwood-Query"));
        names.extend(["Ringwood-Timeout-Ms", "Ringwood-Epoch", "X-Request-Id"]);
        names
    }

    pub(super) fn is_conditional(&self, method: &Method) -> bool {
        let is_read = matches!(*method, Method::GET | Method::HEAD);
        self.headers.contains(&"If-Match") && (is_read || self.may_be_strong)
    }

    pub(super) fn has_minimal_response(&self) -> bool {
        self.headers.contains(&"Prefer")
    }

    pub(super) fn has_ranges(&self, method: &Method) -> bool {
        *method == Method::GET && self.headers.contains(&"Range")
    }

    fn may_have_long_query(&self) -> bool {
        self.query.contains(&"key64") || self.query.contains(&"start")
    }

    fn accepted(&self, names: &[&'static str]) -> Vec<&'static str> {
        let is_accepted = |name: &&str| self.may_be_strong || !self.strong_only.contains(name);
        names.iter().copied().filter(is_accepted).collect()
    }

    const fn headers(self, headers: &'static [&'static str]) -> Self {
        Self { headers, ..self }
    }

    const fn reply(self, reply: Shape) -> Self {
        Self { reply, ..self }
    }

    const fn reply_headers(self, reply_headers: &'static [&'static str]) -> Self {
        Self {
            reply_headers,
            ..self
        }
    }

    const fn query(self, query: &'static [&'static str]) -> Self {
        Self { query, ..self }
    }

    const fn body(self, body: Shape) -> Self {
        Self { body, ..self }
    }

    const fn status(self, status: &'static str) -> Self {
        Self { status, ..self }
    }
}
