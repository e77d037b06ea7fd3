//! The messages of etcd's protocol, version 3.
//!
//! They are declared by hand from their field numbers. Each declaration yields a struct, its
//! [`prost::Message`] implementation and its [`schema::Schema`]. There are no client stubs: pass a
//! [`path`] and `tonic_prost::ProstCodec` to `tonic::client::Grpc`.

#![allow(missing_docs)] // The fields have the names and meanings that etcd's manual gives them.

#[macro_use]
mod declare;
pub mod schema;

use prost::bytes::Bytes;

/// The paths of the methods.
pub mod path {
    pub const RANGE: &str = "/etcdserverpb.KV/Range";
    pub const PUT: &str = "/etcdserverpb.KV/Put";
    pub const DELETE_RANGE: &str = "/etcdserverpb.KV/DeleteRange";
    pub const TXN: &str = "/etcdserverpb.KV/Txn";
    pub const COMPACT: &str = "/etcdserverpb.KV/Compact";
    pub const WATCH: &str = "/etcdserverpb.Watch/Watch";
    pub const LEASE_GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
    pub const LEASE_REVOKE: &str = "/etcdserverpb.Lease/LeaseRevoke";
    pub const LEASE_KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
    pub const LEASE_TIME_TO_LIVE: &str = "/etcdserverpb.Lease/LeaseTimeToLive";
    pub const LEASE_LEASES: &str = "/etcdserverpb.Lease/LeaseLeases";
    pub const MEMBER_LIST: &str = "/etcdserverpb.Cluster/MemberList";
    pub const STATUS: &str = "/etcdserverpb.Maintenance/Status";
    pub const ALARM: &str = "/etcdserverpb.Maintenance/Alarm";
    pub const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";
    pub const AUTH_STATUS: &str = "/etcdserverpb.Auth/AuthStatus";
    pub const LOCK: &str = "/v3lockpb.Lock/Lock";
    pub const UNLOCK: &str = "/v3lockpb.Lock/Unlock";
    pub const CAMPAIGN: &str = "/v3electionpb.Election/Campaign";
    pub const PROCLAIM: &str = "/v3electionpb.Election/Proclaim";
    pub const LEADER: &str = "/v3electionpb.Election/Leader";
    pub const OBSERVE: &str = "/v3electionpb.Election/Observe";
    pub const RESIGN: &str = "/v3electionpb.Election/Resign";
}

enumerations! {
    EventType { PUT = 0, DELETE = 1 }
    SortOrder { NONE = 0, ASCEND = 1, DESCEND = 2 }
    SortTarget { KEY = 0, VERSION = 1, CREATE = 2, MOD = 3, VALUE = 4 }
    CompareResult { EQUAL = 0, GREATER = 1, LESS = 2, NOT_EQUAL = 3 }
    CompareTarget { VERSION = 0, CREATE = 1, MOD = 2, VALUE = 3, LEASE = 4 }
    FilterType { NOPUT = 0, NODELETE = 1 }
    AlarmAction { GET = 0, ACTIVATE = 1, DEACTIVATE = 2 }
    AlarmType { NONE = 0, NOSPACE = 1, CORRUPT = 2 }
}

// A field is `NUMBER name: Type`. A string after the name is its spelling in JSON, if that differs.
messages! {
    /// The request of `LeaseLeases`, `Status` and `AuthStatus`.
    Empty {}
    /// The response of `Compact`, `LeaseRevoke`, `Unlock`, `Proclaim` and `Resign`.
    HeaderResponse { 1 header: Option<ResponseHeader> }
    #[derive(Copy)]
    ResponseHeader { 1 cluster_id: u64, 2 member_id: u64, 3 revision: i64, 4 raft_term: u64 }
    KeyValue {
        1 key: Bytes, 2 create_revision: i64, 3 mod_revision: i64, 4 version: i64, 5 value: Bytes,
        6 lease: i64
    }

    RangeRequest {
        1 key: Bytes, 2 range_end: Bytes, 3 limit: i64, 4 revision: i64, 5 sort_order: SortOrder,
        6 sort_target: SortTarget, 7 serializable: bool, 8 keys_only: bool, 9 count_only: bool,
        10 min_mod_revision: i64, 11 max_mod_revision: i64, 12 min_create_revision: i64,
        13 max_create_revision: i64
    }
    RangeResponse { 1 header: Option<ResponseHeader>, 2 kvs: Vec<KeyValue>, 3 more: bool, 4 count: i64 }
    PutRequest {
        1 key: Bytes, 2 value: Bytes, 3 lease: i64, 4 prev_kv: bool, 5 ignore_value: bool,
        6 ignore_lease: bool
    }
    PutResponse { 1 header: Option<ResponseHeader>, 2 prev_kv: Option<KeyValue> }
    DeleteRangeRequest { 1 key: Bytes, 2 range_end: Bytes, 3 prev_kv: bool }
    DeleteRangeResponse { 1 header: Option<ResponseHeader>, 2 deleted: i64, 3 prev_kvs: Vec<KeyValue> }
    RequestOp {} + request: Request {
        1 request_range: Range(RangeRequest), 2 request_put: Put(PutRequest),
        3 request_delete_range: DeleteRange(DeleteRangeRequest), 4 request_txn: Txn(TxnRequest)
    }
    ResponseOp {} + response: Response {
        1 response_range: Range(RangeResponse), 2 response_put: Put(PutResponse),
        3 response_delete_range: DeleteRange(DeleteRangeResponse), 4 response_txn: Txn(TxnResponse)
    }
    Compare {
        1 result: CompareResult, 2 target: CompareTarget, 3 key: Bytes, 64 range_end: Bytes
    } + operand: Operand {
        4 version: Version(i64), 5 create_revision: CreateRevision(i64),
        6 mod_revision: ModRevision(i64), 7 value: Value(Bytes), 8 lease: Lease(i64)
    }
    TxnRequest { 1 compare: Vec<Compare>, 2 success: Vec<RequestOp>, 3 failure: Vec<RequestOp> }
    TxnResponse { 1 header: Option<ResponseHeader>, 2 succeeded: bool, 3 responses: Vec<ResponseOp> }
    CompactionRequest { 1 revision: i64, 2 physical: bool }

    WatchRequest {} + request: WatchAction {
        1 create_request: Create(WatchCreateRequest), 2 cancel_request: Cancel(WatchCancelRequest),
        3 progress_request: Progress(Empty)
    }
    WatchCreateRequest {
        1 key: Bytes, 2 range_end: Bytes, 3 start_revision: i64, 4 progress_notify: bool,
        5 filters: Vec<FilterType>, 6 prev_kv: bool, 7 watch_id: i64, 8 fragment: bool
    }
    WatchCancelRequest { 1 watch_id: i64 }
    WatchResponse {
        1 header: Option<ResponseHeader>, 2 watch_id: i64, 3 created: bool, 4 canceled: bool,
        5 compact_revision: i64, 6 cancel_reason: String, 7 fragment: bool, 11 events: Vec<Event>
    }
    Event { 1 kind "type": EventType, 2 kv: Option<KeyValue>, 3 prev_kv: Option<KeyValue> }

    LeaseGrantRequest { 1 ttl "TTL": i64, 2 id "ID": i64 }
    /// The response of `LeaseGrant` and `LeaseKeepAlive`.
    LeaseResponse { 1 header: Option<ResponseHeader>, 2 id "ID": i64, 3 ttl "TTL": i64 }
    /// The request of `LeaseRevoke` and `LeaseKeepAlive`, and an item of the list of leases.
    LeaseRef { 1 id "ID": i64 }
    LeaseTimeToLiveRequest { 1 id "ID": i64, 2 keys: bool }
    LeaseTimeToLiveResponse {
        1 header: Option<ResponseHeader>, 2 id "ID": i64, 3 ttl "TTL": i64,
        4 granted_ttl "grantedTTL": i64, 5 keys: Vec<Bytes>
    }
    LeaseLeasesResponse { 1 header: Option<ResponseHeader>, 2 leases: Vec<LeaseRef> }

    LockRequest { 1 name: Bytes, 2 lease: i64 }
    LockResponse { 1 header: Option<ResponseHeader>, 2 key: Bytes }
    UnlockRequest { 1 key: Bytes }
    LeaderKey { 1 name: Bytes, 2 key: Bytes, 3 rev: i64, 4 lease: i64 }
    CampaignRequest { 1 name: Bytes, 2 lease: i64, 3 value: Bytes }
    CampaignResponse { 1 header: Option<ResponseHeader>, 2 leader: Option<LeaderKey> }
    ProclaimRequest { 1 leader: Option<LeaderKey>, 2 value: Bytes }
    /// The request of `Leader` and `Observe`.
    LeaderRequest { 1 name: Bytes }
    LeaderResponse { 1 header: Option<ResponseHeader>, 2 kv: Option<KeyValue> }
    ResignRequest { 1 leader: Option<LeaderKey> }

    MemberListRequest { 1 linearizable: bool }
    MemberListResponse { 1 header: Option<ResponseHeader>, 2 members: Vec<Member> }
    Member {
        1 id "ID": u64, 2 name: String, 3 peer_urls "peerURLs": Vec<String>,
        4 client_urls "clientURLs": Vec<String>, 5 is_learner "isLearner": bool
    }
    StatusResponse {
        1 header: Option<ResponseHeader>, 2 version: String, 3 db_size "dbSize": i64, 4 leader: u64,
        5 raft_index "raftIndex": u64, 6 raft_term "raftTerm": u64,
        7 raft_applied_index "raftAppliedIndex": u64, 8 errors: Vec<String>,
        9 db_size_in_use "dbSizeInUse": i64, 10 is_learner "isLearner": bool,
        11 storage_version "storageVersion": String, 12 db_size_quota "dbSizeQuota": i64
    }
    AlarmRequest { 1 action: AlarmAction, 2 member_id "memberID": u64, 3 alarm: AlarmType }
    AlarmResponse { 1 header: Option<ResponseHeader>, 2 alarms: Vec<AlarmMember> }
    AlarmMember { 1 member_id "memberID": u64, 2 alarm: AlarmType }
    AuthenticateRequest { 1 name: String, 2 password: String }
    AuthenticateResponse { 1 header: Option<ResponseHeader>, 2 token: String }
    AuthStatusResponse {
        1 header: Option<ResponseHeader>, 2 enabled: bool, 3 auth_revision "authRevision": u64
    }
}
