//! Checks, transactions, watches, leases and locks in strong namespaces.

use pb::check::Subject;
use pb::event::Change;
use pb::lease_service_client::LeaseServiceClient;
use pb::lock_service_client::LockServiceClient;
use pb::transaction_service_client::TransactionServiceClient;
use pb::watch_service_client::WatchServiceClient;
use serde_json::json;

use super::start_strong;
use super::*;

fn check(subject: Subject) -> pb::Check {
    pb::Check {
        subject: Some(subject),
        ..Default::default()
    }
}

/// Opens a watch of all keys.
pub(super) async fn watch(channel: &Channel, cursor: &str) -> Streaming<pb::WatchResponse> {
    let request = pb::WatchRequest {
        namespace: "s".into(),
        target: None,
        cursor: cursor.into(),
    };
    let mut watches = WatchServiceClient::new(channel.clone());
    watches.watch(request).await.unwrap().into_inner()
}

/// Skips the messages that report only progress.
pub(super) async fn events(
    stream: &mut Streaming<pb::WatchResponse>,
) -> Result<pb::WatchResponse, Status> {
    loop {
        let message = next(stream).await?.expect("a watch ends with an error");
        if !message.events.is_empty() {
            return Ok(message);
        }
    }
}

async fn grant(channel: &Channel) -> u64 {
    let request = pb::GrantLeaseRequest {
        namespace: "s".into(),
        ttl_seconds: 600,
        ..Default::default()
    };
    let granted = LeaseServiceClient::new(channel.clone())
        .grant_lease(request)
        .await;
    granted.unwrap().into_inner().lease.unwrap().id
}

fn lock(lease_id: u64, wait_ms: u32) -> pb::AcquireLockRequest {
    pb::AcquireLockRequest {
        namespace: "s".into(),
        key: bytes("lock"),
        lease_id,
        wait_ms,
        ..Default::default()
    }
}

#[tokio::test]
async fn checked_put_applies_once_and_is_replayed_with_its_idempotency_key() {
    let (_server, channel) = start_strong().await;
    let first = channel.put(put("s", "a", "one")).await.unwrap().revision;
    let mut request = put("s", "a", "two");
    request.checks = vec![check(Subject::Revision(first))];
    request.options = idempotent("1");
    let second = channel.put(request.clone()).await.unwrap();
    let again = channel.put(request.clone()).await.unwrap();
    assert_eq!((second.replayed, again.replayed), (false, true));
    request.options = None;
    let late = channel.put(request).await;
    refused(late, Code::FailedPrecondition, "PRECONDITION_FAILED");
    let value = channel.get("s", "a").await.unwrap().values.remove(0);
    assert_eq!(
        (value.create_revision, value.revision),
        (first, again.revision)
    );

    for existed in [true, false] {
        let delete = pb::DeleteRequest {
            namespace: "s".into(),
            key: bytes("a"),
            ..Default::default()
        };
        let deleted = channel.kv().delete(delete).await.unwrap().into_inner();
        assert_eq!(deleted.existed, Some(existed));
    }
}

#[tokio::test]
async fn transaction_runs_the_branch_that_its_conditions_select() {
    use pb::operation::{DeleteRange, Get, Increment, Kind};
    use pb::operation_result::Kind as Done;
    let (_server, channel) = start_strong().await;
    channel.put(put("s", "n", "1")).await.unwrap();
    let scan = pb::ScanRequest {
        namespace: "s".into(),
        ..Default::default()
    };
    let token = channel.scan(scan).await.remove(0).range_token;
    let exists = pb::condition::Kind::Key(pb::condition::Key {
        key: bytes("n"),
        check: Some(check(Subject::Exists(true))),
    });
    let conditions = [exists, pb::condition::Kind::RangeToken(token)];
    let only = |kind| vec![pb::Operation { kind: Some(kind) }];
    let mut request = pb::TransactRequest {
        namespace: "s".into(),
        conditions: conditions
            .map(|kind| pb::Condition { kind: Some(kind) })
            .into(),
        then: only(Kind::Increment(Increment {
            key: bytes("n"),
            ..Default::default()
        })),
        otherwise: only(Kind::Get(Get { key: bytes("n") })),
        options: None,
    };
    let mut transactions = TransactionServiceClient::new(channel.clone());
    let first = transactions
        .transact(request.clone())
        .await
        .unwrap()
        .into_inner();
    assert!(first.succeeded);
    assert!(matches!(first.results[0].kind, Some(Done::Increment(done)) if done.value == 2));
    let second = transactions
        .transact(request.clone())
        .await
        .unwrap()
        .into_inner();
    assert_eq!(
        (second.succeeded, second.failed_condition),
        (false, Some(1))
    );
    let Some(Done::Get(found)) = &second.results[0].kind else {
        panic!("{second:?}");
    };
    assert_eq!(found.value.as_ref().unwrap().data, "2");

    request.otherwise = only(Kind::DeleteRange(DeleteRange::default()));
    let unbounded = transactions.transact(request).await;
    refused(unbounded, Code::InvalidArgument, "PARAMETER_INVALID");
    assert_eq!(channel.data("s", "n").await, ["2"]);
}

#[tokio::test]
async fn watch_resumes_from_its_cursor_and_reports_the_end_of_a_lease() {
    let (server, channel) = start_strong().await;
    let lease_id = grant(&channel).await;
    let mut stream = watch(&channel, "").await;
    let mut request = put("s", "a", "one");
    request.lease_id = Some(lease_id);
    let revision = channel.put(request).await.unwrap().revision;
    let seen = events(&mut stream).await.unwrap();
    assert_eq!(seen.events[0].revision, revision);
    assert!(matches!(&seen.events[0].change, Some(Change::Put(value)) if value.data == "one"));
    drop(stream);
    wait_for_metric(server.address, "ringwood_http_waiters 0").await;

    let (mut leases, namespace) = (LeaseServiceClient::new(channel.clone()), || "s".into());
    let keep = pb::KeepLeaseAliveRequest {
        namespace: namespace(),
        lease_id,
    };
    let kept = leases.keep_lease_alive(keep).await.unwrap().into_inner();
    assert_eq!(kept.lease.unwrap().keys, 1);
    let revoke = pb::RevokeLeaseRequest {
        namespace: namespace(),
        lease_id,
        options: None,
    };
    assert_eq!(
        leases.revoke_lease(revoke).await.unwrap().get_ref().deleted,
        1
    );
    let get = pb::GetLeaseRequest {
        namespace: namespace(),
        lease_id,
    };
    fails(
        leases.get_lease(get).await,
        Code::NotFound,
        "LEASE_NOT_FOUND",
    );

    let missed = events(&mut watch(&channel, &seen.cursor).await)
        .await
        .unwrap();
    let ended = Change::Delete(pb::DeleteCause::LeaseEnded.into());
    let changes = Vec::from_iter(missed.events.into_iter().flat_map(|event| event.change));
    assert_eq!(changes, [ended]);
}

#[tokio::test]
async fn collection_shows_its_type_and_no_data() {
    let (server, channel) = start_strong().await;
    let list = json!({"type": "list", "elements": [{"value": "x"}], "encoding": "utf8"});
    let mut http = Client::connect(server.address).await;
    let stored = http.json("PUT", "/v1/namespaces/s/collections/a", &list);
    assert_eq!(stored.await.status, 200);
    let scan = pb::ScanRequest {
        namespace: "s".into(),
        ..Default::default()
    };
    let value = &channel.scan(scan).await[0].entries[0].values[0];
    assert_eq!(value.collection(), pb::CollectionType::List);
    assert!(value.data.is_empty());
    fails(
        channel.get("s", "a").await,
        Code::FailedPrecondition,
        "WRONG_TYPE",
    );
}

#[tokio::test]
async fn deadline_and_cancellation_end_the_wait_for_a_lock() {
    let (server, channel) = start_strong().await;
    let (holder, waiter) = (grant(&channel).await, grant(&channel).await);
    let mut locks = LockServiceClient::new(channel.clone());
    let token = locks
        .acquire_lock(lock(holder, 0))
        .await
        .unwrap()
        .get_ref()
        .token;
    refused(
        locks.acquire_lock(lock(waiter, 0)).await,
        Code::Aborted,
        "LOCK_HELD",
    );

    let mut hurried = LockServiceClient::new(channel.with("grpc-timeout", "50m"));
    let ended = timeout(PATIENCE, hurried.acquire_lock(lock(waiter, 60_000))).await;
    assert!(ended.expect("the server ignored the deadline").is_err());

    let mut patient = locks.clone();
    let waiting = tokio::spawn(async move { patient.acquire_lock(lock(waiter, 60_000)).await });
    wait_for_metric(server.address, "ringwood_http_waiters 1").await;
    waiting.abort();
    wait_for_metric(server.address, "ringwood_http_waiters 0").await;

    let release = pb::ReleaseLockRequest {
        namespace: "s".into(),
        key: bytes("lock"),
        token,
        options: None,
    };
    locks.release_lock(release).await.unwrap();
    let other = grant(&channel).await;
    let later = locks.acquire_lock(lock(other, 0)).await.unwrap();
    assert!(later.get_ref().token > token);
}

#[tokio::test]
async fn expire_needs_a_ttl_and_keeps_the_value_and_the_lease() {
    let (_server, channel) = start_strong().await;
    let lease_id = Some(grant(&channel).await);
    channel
        .put(pb::PutRequest {
            lease_id,
            ..put("s", "k", "v")
        })
        .await
        .unwrap();
    let mut kv = channel.kv();
    let request = |key, seconds: Option<i64>| pb::ExpireRequest {
        namespace: "s".into(),
        key: bytes(key),
        ttl: seconds.map(|seconds| pb::Ttl {
            kind: Some(pb::ttl::Kind::Seconds(seconds)),
        }),
        ..Default::default()
    };
    refused(
        kv.expire(request("k", None)).await,
        Code::InvalidArgument,
        "TTL_INVALID",
    );
    refused(
        kv.expire(request("x", Some(600))).await,
        Code::NotFound,
        "KEY_NOT_FOUND",
    );
    let done = kv
        .expire(request("k", Some(600)))
        .await
        .unwrap()
        .into_inner();
    let value = channel.get("s", "k").await.unwrap().values.remove(0);
    assert_eq!(value.expires_at_ms.unwrap(), done.expires_at_ms());
    assert_eq!((value.data, value.lease_id), (bytes("v"), lease_id));
    for (key, expected) in [("k", true), ("x", false)] {
        let request = pb::ExistsRequest {
            namespace: "s".into(),
            key: bytes(key),
            options: None,
        };
        assert_eq!(kv.exists(request).await.unwrap().get_ref().exists, expected);
    }
    let request = pb::ListLeasesRequest {
        namespace: "s".into(),
        ..Default::default()
    };
    let page = LeaseServiceClient::new(channel)
        .list_leases(request)
        .await
        .unwrap()
        .into_inner();
    assert_eq!((Some(page.leases[0].id), page.cursor), (lease_id, None));
}

#[tokio::test]
async fn call_counts_against_the_share_of_the_namespace_in_its_message() {
    let mut config = ringwood_server::ServerConfig::default();
    config.limits.requests = 16;
    let server = Running::with(config).await;
    let (channel, mut watches) = (Channel::connect(server.address).await, Vec::new());
    channel.create_strong().await;
    while watches.len() < 14 {
        watches.push(watch(&channel, "").await);
    }
    for (namespace, is_refused) in [("s", true), ("default", false)] {
        let request = pb::AcquireLockRequest {
            namespace: namespace.into(),
            ..Default::default()
        };
        let status = LockServiceClient::new(channel.clone())
            .acquire_lock(request)
            .await
            .unwrap_err();
        assert_eq!(
            status.message().contains("its share"),
            is_refused,
            "{status}"
        );
    }
}
