//! The table of error codes, with the HTTP status, retryability and description of each.
//!
//! This table is the only list of codes. `docs/reference/errors.md` is generated from it.

/// Defines [`Code`] from rows of variant, status, name, retryability, title and meaning.
macro_rules! codes {
    ($($variant:ident $status:literal $name:literal $retryable:literal $title:literal $meaning:literal;)*) => {
        /// A stable error code. A code is never removed and never changes its meaning.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Code { $(#[doc = $meaning] $variant,)* }

        impl Code {
            /// Every code, in order of declaration: `code as usize` is an index into this slice.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)*];

            /// Returns the name that clients see, such as `KEY_NOT_FOUND`.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            /// Returns the HTTP status.
            #[must_use]
            pub const fn status(self) -> u16 {
                match self { $(Self::$variant => $status,)* }
            }

            /// Returns whether the same request may succeed later.
            #[must_use]
            pub const fn retryable(self) -> bool {
                match self { $(Self::$variant => $retryable,)* }
            }

            /// Returns a summary of a few words.
            #[must_use]
            pub const fn title(self) -> &'static str {
                match self { $(Self::$variant => $title,)* }
            }

            /// Returns a one-sentence explanation, in Markdown.
            #[must_use]
            pub const fn meaning(self) -> &'static str {
                match self { $(Self::$variant => $meaning,)* }
            }
        }
    };
}

codes! {
    KeyInvalid 400 "KEY_INVALID" false "Invalid key"
        "The key cannot be decoded, is given in two places, or is not allowed for a set.";
    KeyEmpty 400 "KEY_EMPTY" false "The key is empty"
        "A key must have at least one byte.";
    ParameterInvalid 400 "PARAMETER_INVALID" false "Invalid parameter"
        "A query parameter or a field of the body is unknown, repeated or has an invalid value.";
    HeaderInvalid 400 "HEADER_INVALID" false "Invalid header"
        "A header such as `Ringwood-Consistency` or `Content-Type` has an invalid value.";
    JsonInvalid 400 "JSON_INVALID" false "Invalid JSON body"
        "The body is not the JSON object that this route expects.";
    MessageInvalid 400 "MESSAGE_INVALID" false "Invalid gRPC message"
        "A gRPC request is not exactly one message of the type that its method expects.";
    Base64Invalid 400 "BASE64_INVALID" false "Invalid base64"
        "A value is not valid base64; send text with the encoding `utf8`.";
    PathInvalid 400 "PATH_INVALID" false "Invalid checkpoint path"
        "The target of a checkpoint is not an absolute path that the server can use.";
    HostInvalid 400 "HOST_INVALID" false "Invalid host"
        "The request does not name exactly one valid host.";
    RangeInverted 400 "RANGE_INVERTED" false "Inverted key range"
        "The start of the range sorts after its end.";
    ContextInvalid 400 "CONTEXT_INVALID" false "Invalid causal context"
        "The causal context is malformed or was not issued for this key.";
    CursorInvalid 400 "CURSOR_INVALID" false "Invalid cursor"
        "The cursor or range token is malformed, or was not issued for this range.";
    RevisionInvalid 400 "REVISION_INVALID" false "Invalid revision"
        "A revision or fencing token is not a decimal number in quotes, as responses return it.";
    LeaseInvalid 400 "LEASE_INVALID" false "Invalid lease id"
        "A lease id is not a decimal number, or a JSON body has it without quotes.";
    BodyIncomplete 400 "BODY_INCOMPLETE" false "Incomplete body"
        "The request body ended before its announced length or its last chunk.";
    DigestMismatch 400 "DIGEST_MISMATCH" false "Wrong digest"
        "The request body does not match its `Content-Digest`, `Repr-Digest` or `Content-MD5`.";
    PartialWrite 400 "CONTENT_RANGE_UNSUPPORTED" false "Partial writes not supported"
        "`Content-Range` marks the body as a part of a value; send the whole value.";
    BackupUrlInvalid 400 "BACKUP_URL_INVALID" false "Invalid backup URL"
        "The URL is not an `s3://`, `gs://`, `az://` or `file://` URL, or it could contain credentials.";
    TlsRequired 400 "TLS_REQUIRED" false "TLS required"
        "The request was sent in plain text to a port that accepts only TLS.";
    Unauthorized 401 "UNAUTHORIZED" false "Authentication required"
        "The request does not carry one of the server's bearer tokens.";
    Forbidden 403 "FORBIDDEN" false "Permission denied"
        "The role of the token does not allow the operation, or the request reaches outside the token's namespace or prefix.";
    HostForbidden 403 "HOST_FORBIDDEN" false "Host not allowed"
        "The request uses a host name that is not in `http.allowed_hosts`.";
    OriginForbidden 403 "ORIGIN_FORBIDDEN" false "Origin not allowed"
        "The request comes from a web page of another origin.";
    AddressForbidden 403 "ADDRESS_FORBIDDEN" false "Client address not allowed"
        "A trusted proxy forwarded the request for a client whose address is not in `allow_from`.";
    RouteNotFound 404 "ROUTE_NOT_FOUND" false "Route not found"
        "No route matches the path; `/openapi.json` lists all routes.";
    ServiceNotFound 404 "SERVICE_NOT_FOUND" false "gRPC service not found"
        "A gRPC health check or reflection request names a service, symbol or file that the server does not have.";
    KeyNotFound 404 "KEY_NOT_FOUND" false "Key not found"
        "The key was never written, was deleted or has expired.";
    NodeNotFound 404 "NODE_NOT_FOUND" false "Node not found"
        "No cluster member has this name or id.";
    RegionNotFound 404 "REGION_NOT_FOUND" false "Region not found"
        "No region has this name. A region exists once a node has joined with its name.";
    NamespaceNotFound 404 "NAMESPACE_NOT_FOUND" false "Namespace not found"
        "No namespace has this name.";
    LeaseNotFound 404 "LEASE_NOT_FOUND" false "Lease not found"
        "The lease has expired, was revoked or never existed.";
    TokenNotFound 404 "TOKEN_NOT_FOUND" false "Token not found"
        "No issued token has this name.";
    BackupNotFound 404 "BACKUP_NOT_FOUND" false "Backup not found"
        "The target holds no complete backup, or none with this id.";
    BackupJobNotFound 404 "BACKUP_JOB_NOT_FOUND" false "No backup job is running"
        "The cluster runs no backup, verification, prune or restore that could be cancelled.";
    MethodNotAllowed 405 "METHOD_NOT_ALLOWED" false "Method not allowed"
        "The route does not accept this method; the `Allow` header lists the accepted methods.";
    BodyTimeout 408 "BODY_TIMEOUT" true "Request body timed out"
        "The request body arrived more slowly than the server's minimum rate.";
    NamespaceExists 409 "NAMESPACE_EXISTS" false "Namespace already exists"
        "A namespace with this name already exists.";
    NamespacesExhausted 409 "NAMESPACES_EXHAUSTED" false "Namespace limit reached"
        "No more namespaces or shards can be created, the trash is full, or a name was reused too often.";
    NamespaceProtected 409 "NAMESPACE_PROTECTED" false "Namespace is protected"
        "A namespace with the policy `protected` cannot be dropped, flushed, overwritten by a restore, or given a weaker policy or fewer replicas. The default namespace can never be dropped.";
    TokenExists 409 "TOKEN_EXISTS" false "Token already exists"
        "A token with this name exists and has not expired; its secret cannot be shown again.";
    TokenLimitReached 409 "TOKEN_LIMIT_REACHED" false "Token limit reached"
        "No more tokens can be created until one is revoked or expires.";
    TargetExists 409 "TARGET_EXISTS" false "Checkpoint target is not empty"
        "The target of a checkpoint exists and is not an empty directory.";
    Siblings 409 "SIBLINGS" false "The key has several values"
        "Concurrent writes left several values; put one value with the returned context to replace them.";
    TooManySiblings 409 "TOO_MANY_SIBLINGS" false "Too many siblings"
        "The key has reached the limit on concurrent values; read it and write with its context.";
    CounterOverflow 409 "COUNTER_OVERFLOW" false "Counter overflow"
        "The value or the change does not fit in a signed 64-bit integer.";
    NotAnInteger 409 "NOT_AN_INTEGER" false "The value is not an integer"
        "A counter operation in a strong namespace found a value that is not a decimal 64-bit integer.";
    WrongType 409 "WRONG_TYPE" false "The key has another type"
        "The request needs a value but the key is a hash, set, list or sorted set, or the request needs a collection of another type.";
    LockHeld 409 "LOCK_HELD" true "The lock is held"
        "Another lease held the lock until the end of the wait, or the key is an ordinary key.";
    LeaseExists 409 "LEASE_EXISTS" false "Lease already exists"
        "The id that the client chose for a new lease is in use.";
    LeaseLimitReached 409 "LEASE_LIMIT_REACHED" false "Lease limit reached"
        "The shard has too many leases, or the lease has too many keys.";
    ActorGone 409 "ACTOR_GONE" false "Counter actor is no longer a replica"
        "The replica that the increment names as its `actor` no longer stores the counter.";
    OtherKind 409 "OTHER_KIND" false "Wrong namespace type"
        "The operation does not match the mode or the conflict policy of the namespace, for example a transaction in an eventual namespace.";
    NodeAlone 409 "NODE_ALONE" false "The node is standalone"
        "The operation needs a cluster, and the node was started without `--peer-listen`.";
    NodeLives 409 "NODE_LIVES" false "The node is not down"
        "The operation applies only to a node that is down or permanently failed.";
    NodeFailed 409 "NODE_FAILED" false "The node is down"
        "The operation needs a running node, and the node is down or permanently failed.";
    NodeLeaving 409 "NODE_LEAVING" false "The node is leaving"
        "The node is already leaving the cluster or being removed.";
    NodeRemoved 409 "NODE_REMOVED" false "The node was removed"
        "The node was removed from the cluster and cannot return with the same identity.";
    NodeExists 409 "NODE_EXISTS" false "Node name or address in use"
        "Another member has this name or address.";
    TooFewNodes 409 "TOO_FEW_NODES" false "Too few nodes would remain"
        "The change would leave fewer nodes than the replication factor, or no node at all.";
    LastCopy 409 "LAST_COPY" false "Data would be lost"
        "The change would discard the last copy of a partition.";
    PlanMissing 409 "PLAN_MISSING" false "No plan to apply"
        "This node has not produced a plan since it started, and the request names none.";
    RingChanged 409 "RING_CHANGED" false "The plan is out of date"
        "The ring changed after the plan was made; make a new plan.";
    ChangedMeanwhile 409 "CHANGED_MEANWHILE" true "Concurrent change"
        "Another request changed the same namespace or settings first.";
    ClusterRefused 409 "CLUSTER_REFUSED" false "The cluster rejected the change"
        "The change is not allowed in the current state of the cluster; the detail gives the reason.";
    HistoryCompacted 410 "HISTORY_COMPACTED" false "History compacted"
        "The changes after the watch's cursor have been dropped; scan the keys again and watch from the scan's `watch_cursor`.";
    SnapshotExpired 410 "SNAPSHOT_EXPIRED" false "Snapshot expired"
        "The snapshot of a scan was unused for too long, or was lost in a restart; start the scan again.";
    PreconditionFailed 412 "PRECONDITION_FAILED" false "Precondition failed"
        "The key is not in the state that `If-Match`, `If-None-Match` or a fencing token requires.";
    BackupJobRunning 409 "BACKUP_JOB_RUNNING" false "A backup job is running"
        "A cluster runs one backup, verification, prune or restore at a time.";
    NamespaceNotEmpty 409 "NAMESPACE_NOT_EMPTY" false "The namespace has data"
        "A restore would replace an existing namespace, and the request does not allow that.";
    NotEncrypted 409 "NOT_ENCRYPTED" false "The node is not encrypted"
        "The node was started without `encryption_key_file`, so it has no key to rotate.";
    RewriteInProgress 409 "REWRITE_IN_PROGRESS" false "Files are being rewritten"
        "The data key cannot be rotated until all files are encrypted with the current one.";
    KeyFileInvalid 409 "KEY_FILE_INVALID" false "A key file cannot be used"
        "The node cannot read its `encryption_key_file` or `backup_key_file`, or the file does not consist of keys.";
    BackupKeyMismatch 409 "BACKUP_KEY_MISMATCH" false "The backup key does not fit"
        "A node lacks the key of an encrypted backup, or has a backup key although the backup is not encrypted. Or a node is encrypted and has no backup key, and the request lacks `allow_plain`.";
    UpgradeRequired 409 "UPGRADE_REQUIRED" false "A node must be upgraded"
        "The operation needs a newer version of Ringwood on one of the nodes, or `ringwood cluster upgrade finish`.";
    KeyTooLarge 413 "KEY_TOO_LARGE" false "The key is too large"
        "The key, or a set's key together with one element, exceeds the key size limit.";
    ValueTooLarge 413 "VALUE_TOO_LARGE" false "The value is too large"
        "The value exceeds the size limit of the node or the namespace.";
    BodyTooLarge 413 "BODY_TOO_LARGE" false "The body is too large"
        "The JSON body or the gRPC message exceeds the size limit for batches.";
    BatchTooLarge 413 "BATCH_TOO_LARGE" false "The batch is too large"
        "The batch has too many items or too many bytes.";
    TransactionTooLarge 413 "TRANSACTION_TOO_LARGE" false "The transaction is too large"
        "The transaction has too many conditions or operations, or reads or writes too much data.";
    EncodingUnsupported 415 "CONTENT_ENCODING_UNSUPPORTED" false "Content encoding not supported"
        "The server does not accept compressed request bodies.";
    RangeNotSatisfiable 416 "RANGE_NOT_SATISFIABLE" false "Byte range not satisfiable"
        "The requested byte range lies outside the value.";
    TtlInvalid 422 "TTL_INVALID" false "Invalid TTL"
        "The time to live is neither `never` nor a whole number of seconds in the allowed range.";
    NamespaceInvalid 422 "NAMESPACE_INVALID" false "Invalid namespace"
        "The name of the namespace is invalid, or its policy is not supported.";
    TokenInvalid 422 "TOKEN_INVALID" false "Invalid token definition"
        "The name, the scope or the lifetime of a new token is invalid, or the scope does not suit its role.";
    SettingsInvalid 422 "SETTINGS_INVALID" false "Invalid cluster settings"
        "A cluster setting is out of range or contradicts another setting.";
    ValueNotUtf8 422 "VALUE_NOT_UTF8" false "The value is not UTF-8"
        "The request asked for the encoding `utf8`, and the value is not UTF-8 text.";
    ConditionUnsupported 422 "CONDITION_UNSUPPORTED" false "Condition not supported"
        "The write has a precondition that cannot be checked; `If-Match` and `If-None-Match` need a write of one key in a strong namespace.";
    FutureRevision 422 "FUTURE_REVISION" false "The revision is in the future"
        "The request names a revision that the shard has not reached, for example one from another shard or namespace.";
    TransactionInvalid 422 "TRANSACTION_INVALID" false "Invalid transaction"
        "The parts of the request cannot run together, for example an `else` branch across shards.";
    LeaseOfOtherShard 422 "LEASE_OF_OTHER_SHARD" false "The lease belongs to another shard"
        "A key can be attached only to a lease of its own shard; grant one with `for_key`.";
    IdempotencyKeyReused 422 "IDEMPOTENCY_KEY_REUSED" false "Idempotency key reused"
        "The `Idempotency-Key` belongs to a different request of the last ten minutes.";
    BackupUnreadable 422 "BACKUP_UNREADABLE" false "The backup cannot be read"
        "An object of the backup is missing or corrupt, or has a newer format.";
    BackupTargetRefused 422 "BACKUP_TARGET_REFUSED" false "The backup target cannot be used"
        "The bucket or directory is missing, full, read-only or not shared, or the credentials of a node were rejected.";
    RateLimited 429 "RATE_LIMITED" true "Rate limit exceeded"
        "The namespace exceeded its `requests_per_second`.";
    CorruptData 500 "CORRUPT_DATA" false "Stored data is corrupt"
        "Stored data failed its checksum or cannot be decoded.";
    OutcomeUnknown 500 "OUTCOME_UNKNOWN" false "Write outcome unknown"
        "A disk error occurred during the write, which may or may not have been applied.";
    IoError 500 "IO_ERROR" false "Disk I/O error"
        "A disk operation failed.";
    Internal 500 "INTERNAL" false "Internal server error"
        "The server hit a bug; its log has the details.";
    TransferUnsupported 501 "TRANSFER_ENCODING_UNSUPPORTED" false "Transfer encoding not supported"
        "The body must be sent with `Content-Length` or with `Transfer-Encoding: chunked` alone.";
    InsufficientReplicas 503 "INSUFFICIENT_REPLICAS" true "Quorum not reached"
        "Fewer replicas responded than the consistency level requires.";
    NoLeader 503 "NO_LEADER" true "The shard has no leader"
        "The node found no leader for a shard of a strong namespace; a majority of the shard's replicas may be down or unreachable.";
    WriteUnconfirmed 503 "WRITE_UNCONFIRMED" true "Write not confirmed"
        "A shard did not confirm a write, which may still take effect; a retry is safe with the same `Idempotency-Key`.";
    Contended 503 "CONTENDED" true "Write contention"
        "Later writes of the same key overtook every attempt of a sloppy write, or other transactions kept the keys locked until the deadline.";
    ClusterUndecided 503 "CLUSTER_UNDECIDED" true "Metadata quorum unavailable"
        "The metadata Raft group did not commit the change in time, and may still commit it.";
    RevocationUnconfirmed 503 "REVOCATION_UNCONFIRMED" true "Revocation not confirmed"
        "The members that the message names may still accept a revoked token; repeat the revocation until it succeeds.";
    Overloaded 503 "OVERLOADED" true "The server is overloaded"
        "The server reached a limit on connections, requests in flight, watches, disk reads or memory.";
    RegionLagging 503 "REGION_LAGGING" true "Another region is too far behind"
        "The write was refused because the lag of another region exceeds the cluster setting `max_lag_seconds`.";
    WritesStalled 503 "WRITES_STALLED" true "Writes are stalled"
        "Writes are paused until flushes and compactions catch up.";
    StoreFailed 503 "STORE_FAILED" false "The store has failed"
        "The store has been read-only since a disk failure.";
    Unprocessed 503 "UNPROCESSED" true "Batch item not processed"
        "The batch ran out of time or response space before this item; send the item again.";
    Unavailable 503 "UNAVAILABLE" true "The server is unavailable"
        "The server is stopping, or is not ready to serve.";
    AuditLogUnavailable 503 "AUDIT_LOG_UNAVAILABLE" true "The audit log cannot be written"
        "The node cannot write its audit log, and `audit.on_failure` is `refuse`.";
    BackupTargetUnavailable 503 "BACKUP_TARGET_UNAVAILABLE" true "The backup target is unavailable"
        "The object store did not respond, or responded with a temporary error.";
    DeadlineExceeded 504 "DEADLINE_EXCEEDED" true "Deadline exceeded"
        "The request did not complete within the request timeout.";
    QuotaExceeded 507 "QUOTA_EXCEEDED" false "Storage quota exceeded"
        "The namespace has reached its `bytes_max`.";
    DiskFull 507 "DISK_FULL" true "The disk is full"
        "The disk has no space for the write; reads and deletes still work.";
    ResultPending 424 "RESULT_PENDING" false "Stored without a result"
        "Other nodes hold the change of a counter or set. Do not repeat it.";
    VersionsNotKept 409 "VERSIONS_NOT_KEPT" false "The namespace keeps no versions"
        "The request needs past versions, and the namespace lacks the policy `keep_versions_seconds`.";
    PastCompacted 410 "PAST_COMPACTED" false "The moment is no longer kept"
        "The time or revision precedes the kept versions; the detail names the range that can be read.";
    ValueNotKept 410 "VALUE_NOT_KEPT" false "The value was not kept"
        "The key existed at that moment, but past values of collections and large values are not kept.";
    FutureTime 422 "FUTURE_TIME" false "The time is in the future"
        "The shard has not reached this time; the detail names the range that can be read.";
    ChangesNotKept 409 "CHANGES_NOT_KEPT" false "The namespace keeps no changes"
        "The change feed needs the policy `keep_changes_seconds`, or in a strong namespace a `history_seconds` above 0.";
    ChangesExpired 410 "CHANGES_EXPIRED" false "The changes are no longer kept"
        "The cursor of the change feed is older than the kept changes; start again with all keys.";
    ChangesReset 410 "CHANGES_RESET" false "The change feed was reset"
        "The namespace was restored, undropped, created again or set back to an older copy after the cursor was issued; start again with all keys.";
    NamespaceIsStandby 409 "NAMESPACE_IS_STANDBY" false "The namespace is a standby"
        "The namespace follows a source and accepts only the writes of its feeder; write to the source, or run `ringwood namespace promote`.";
    WritesStopped 503 "WRITES_STOPPED" true "Writes are stopped for a switch"
        "The namespace accepts no writes while it switches to a standby or to another mode.";
    NamespaceLoading 503 "NAMESPACE_LOADING" true "The namespace is loading"
        "A mirror or an import has not completed its first copy, so the namespace serves no other client.";
    TermEnded 409 "TERM_ENDED" false "The term has ended"
        "The request names a term of a namespace that has since changed its role or its feeder, or that was replaced.";
}

impl Code {
    /// Looks up a code by its name. Returns `None` for a code that only a newer server has.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|code| code.as_str() == name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_is_named_once_and_has_an_error_status() {
        let mut names: Vec<_> = Code::ALL.iter().map(|code| code.as_str()).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), Code::ALL.len());
        for code in Code::ALL {
            assert!((400..600).contains(&code.status()), "{code:?}");
        }
    }
}
