//! Watches, large ranges and deletes, and the revisions that clients see.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::*;
use crate::backup::run_job;

const PROGRESS: pb::WatchAction = pb::WatchAction::Progress(pb::Empty {});

/// The responses of one stream.
struct Stream {
    body: Incoming,
    unread: Vec<u8>,
}

impl Stream {
    /// Sends `requests`, and closes the client's side.
    async fn open(etcd: &Etcd, requests: impl IntoIterator<Item = pb::WatchAction>) -> Self {
        let mut body = Vec::new();
        for request in requests {
            let message = pb::WatchRequest {
                request: Some(request),
            }
            .encode_to_vec();
            body.push(0);
            body.extend(u32::try_from(message.len()).unwrap().to_be_bytes());
            body.extend(message);
        }
        let uri = format!("http://localhost{}", path::WATCH);
        let headers = [("content-type", "application/grpc"), ("hasleader", "true")];
        let response = etcd.0.clone().call("POST", &uri, &headers, &body).await;
        assert!(
            !response.headers().contains_key("grpc-status"),
            "{response:?}"
        );
        Self {
            body: response.into_body(),
            unread: Vec::new(),
        }
    }

    /// Opens a stream with one watch, and reads its confirmation.
    async fn of(etcd: &Etcd, request: pb::WatchCreateRequest) -> Self {
        let mut stream = Self::open(etcd, [pb::WatchAction::Create(request)]).await;
        let response = stream.next().await;
        assert!(response.created && !response.canceled, "{response:?}");
        stream
    }

    async fn next(&mut self) -> pb::WatchResponse {
        self.try_next().await.unwrap()
    }

    async fn try_next(&mut self) -> Result<pb::WatchResponse, Status> {
        loop {
            if let Some(len) = self.unread.get(1..5) {
                let end = 5 + u32::from_be_bytes(len.try_into().unwrap()) as usize;
                if self.unread.len() >= end {
                    return Ok(pb::WatchResponse::decode(
                        &self.unread.drain(..end).as_slice()[5..],
                    )
                    .unwrap());
                }
            }
            let frame = timeout(PATIENCE, self.body.frame())
                .await
                .unwrap()
                .unwrap()
                .unwrap();
            match frame.data_ref() {
                Some(data) => self.unread.extend_from_slice(data),
                None => return Err(Status::from_header_map(frame.trailers_ref().unwrap()).unwrap()),
            }
        }
    }

    async fn expect(&mut self, expected: &[i64]) {
        let mut received = Vec::new();
        while received.len() < expected.len() {
            let response = self.next().await;
            assert!(!response.canceled, "{response:?}");
            received.extend(revisions(&response));
        }
        assert_eq!(received, expected);
    }

    async fn expect_compacted(&mut self) -> i64 {
        let response = self.next().await;
        assert!(
            response.canceled && response.compact_revision > 0,
            "{response:?}"
        );
        response.compact_revision
    }
}

fn revisions(response: &pb::WatchResponse) -> impl Iterator<Item = i64> {
    response
        .events
        .iter()
        .map(|event| event.kv.as_ref().unwrap().mod_revision)
}

fn all_from(start_revision: i64) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        range_end: "\0".into(),
        start_revision,
        ..Default::default()
    }
}

/// Writes a value of `len` bytes, and returns its revision.
async fn write(etcd: &Etcd, key: impl Into<Bytes>, len: usize) -> i64 {
    let request = pb::PutRequest {
        key: key.into(),
        ..put(vec![7; len])
    };
    let response: pb::PutResponse = etcd.call(path::PUT, request).await.unwrap();
    response.header.unwrap().revision
}

async fn delete_all(etcd: &Etcd) -> i64 {
    let request = pb::DeleteRangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        prev_kv: false,
    };
    let response: pb::DeleteRangeResponse = etcd.call(path::DELETE_RANGE, request).await.unwrap();
    response.header.unwrap().revision
}

async fn list(
    etcd: &Etcd,
    key: &'static str,
    limit: i64,
    revision: i64,
) -> Result<pb::RangeResponse, Status> {
    let request = pb::RangeRequest {
        key: key.into(),
        range_end: "\0".into(),
        limit,
        revision,
        ..Default::default()
    };
    etcd.call(path::RANGE, request).await
}

#[tokio::test]
async fn progress_follows_the_backlogs_of_all_watches_on_a_stream() {
    let (_server, etcd) = started().await;
    let [a, b, deleted] = [
        write(&etcd, "a", 1).await,
        write(&etcd, "b", 1).await,
        delete_all(&etcd).await,
    ];
    let _other = Stream::of(&etcd, all_from(0)).await;
    // This entry has no event, so it does not end the running poll.
    etcd.must(path::LEASE_GRANT, pb::LeaseGrantRequest { ttl: 600, id: 1 })
        .await;
    let creates = [
        pb::WatchCreateRequest {
            watch_id: 1,
            filters: vec![pb::FilterType::NOPUT],
            ..all_from(a)
        },
        all_from(1),
        pb::WatchCreateRequest {
            filters: vec![pb::FilterType::NODELETE],
            ..all_from(b)
        },
        pb::WatchCreateRequest {
            watch_id: 1,
            ..all_from(0)
        },
        all_from(0),
    ];
    let cancel = pb::WatchAction::Cancel(pb::WatchCancelRequest { watch_id: 3 });
    let mut stream = Stream::open(
        &etcd,
        creates
            .into_iter()
            .map(pb::WatchAction::Create)
            .chain([cancel, PROGRESS]),
    )
    .await;
    let mut received = BTreeMap::<i64, Vec<i64>>::new();
    let mut cancelled = Vec::new();
    loop {
        let response = stream.next().await;
        if response.canceled {
            cancelled.push(response.watch_id);
        } else if response.watch_id == -1 {
            assert_eq!(response.header.unwrap().revision, deleted);
            break;
        } else {
            received
                .entry(response.watch_id)
                .or_default()
                .extend(revisions(&response));
        }
    }
    let expected = [
        (0, vec![a, b, deleted, deleted]),
        (1, vec![deleted, deleted]),
        (2, vec![b]),
        (3, vec![]),
    ];
    assert_eq!(received, BTreeMap::from(expected));
    assert_eq!(cancelled, [-1, 3]);

    etcd.must(
        path::COMPACT,
        pb::CompactionRequest {
            revision: b,
            physical: false,
        },
    )
    .await;
    for first in [1, a] {
        assert_eq!(
            Stream::of(&etcd, all_from(first))
                .await
                .expect_compacted()
                .await,
            b
        );
    }
    Stream::of(&etcd, all_from(b))
        .await
        .expect(&[b, deleted, deleted])
        .await;
}

#[tokio::test]
async fn stalled_watcher_catches_up_and_large_results_arrive_whole() {
    let directory = tempfile::tempdir().unwrap();
    let mut settings = crate::settings(&directory);
    // The deleted values must fit into one log entry.
    settings.engine.memory_budget = 256 << 20;
    settings.engine.log_segment_len = 32 << 20;
    let server = Running::over(
        ringwood_node::Node::open(settings).unwrap(),
        directory,
        resp::config(),
    );
    let etcd = Etcd::connect(server.etcd_address).await;
    let narrow = Etcd(Http2::with_window(server.etcd_address.unwrap(), 1 << 16).await);
    let mut stalled = Stream::of(
        &narrow,
        pb::WatchCreateRequest {
            prev_kv: true,
            fragment: true,
            ..all_from(0)
        },
    )
    .await;
    let mut prompt = Stream::of(&etcd, all_from(0)).await;
    // The values exceed the buffer of the feed, and the results of one call to the shard.
    let mut written = Vec::new();
    for key in 0..10 {
        written.push(write(&etcd, key.to_string(), 900_000).await);
        prompt.expect(&written[key..]).await;
    }
    assert_eq!(
        Vec::from_iter(etcd.all().await.iter().map(|kv| kv.mod_revision)),
        written
    );
    let deleted = delete_all(&etcd).await;
    stalled.expect(&written).await;
    for key in 0..10 {
        let response = stalled.next().await;
        assert!(revisions(&response).eq([deleted]));
        assert_eq!(response.fragment, key < 9);
        assert_eq!(
            response.events[0].prev_kv.as_ref().unwrap().value.len(),
            900_000
        );
    }
    for (start, count) in [("0", 10), ("0\0", 9), ("5", 5), ("3", 7), ("9", 1)] {
        let page = list(&etcd, start, 1, written[9]).await.unwrap();
        assert_eq!(
            (page.kvs.len(), page.count, page.more),
            (1, count, count > 1)
        );
    }
}

#[tokio::test]
async fn revisions_rise_and_watchers_list_again_after_each_restore_and_undrop() {
    let (server, etcd) = started().await;
    let http = &mut Client::connect(server.address).await;
    http.json("PUT", "/v1/cluster/settings", &json!({"trash_period": 600}))
        .await;
    write(&etcd, "large", 1_400_000).await;
    let mut last = write(&etcd, "a", 1).await;
    let target = tempfile::tempdir().unwrap();
    let url = format!("file://{}/backups", target.path().display());
    run_job(http, "/v1/backups", json!({"url": url})).await;

    for step in [
        "restore", "undrop", "undrop", "restore", "drop", "undrop", "purge",
    ] {
        let mut running = Stream::of(&etcd, all_from(0)).await;
        match step {
            "restore" => {
                run_job(
                    http,
                    "/v1/backups/restore",
                    json!({"url": url, "namespace": "etcd", "overwrite": true}),
                )
                .await
            }
            "undrop" => {
                let trash = http.get("/v1/trash").await.json();
                let body = json!({"id": trash["namespaces"][0]["id"], "replace": true});
                let reply = http.json("POST", "/v1/trash/etcd/undrop", &body).await;
                assert_eq!(reply.status, 200);
            }
            "purge" => {
                for path in ["/v1/trash/etcd", "/v1/namespaces/etcd?purge=true"] {
                    assert_eq!(http.delete(path).await.status, 200);
                }
            }
            _ => assert_eq!(http.delete("/v1/namespaces/etcd").await.status, 200),
        }
        running.expect_compacted().await;
        if matches!(step, "drop" | "purge") {
            // A read does not replace a dropped namespace.
            etcd.must(path::LEASE_GRANT, pb::LeaseGrantRequest { ttl: 600, id: 0 })
                .await;
        }
        Stream::of(&etcd, all_from(last + 1))
            .await
            .expect_compacted()
            .await;
        assert!(
            list(&etcd, "a", 1, last)
                .await
                .unwrap_err()
                .message()
                .ends_with("compacted"),
            "{step}"
        );
        let keys = etcd.all().await;
        assert_eq!(
            keys.len(),
            if matches!(step, "drop" | "purge") {
                0
            } else {
                2
            }
        );
        assert!(keys.iter().all(|kv| kv.create_revision > last), "{step}");

        let mut update = txn(pb::Request::Put(put("2")), 1);
        update.compare.push(pb::Compare {
            key: "a".into(),
            target: pb::CompareTarget::MOD,
            operand: Some(pb::Operand::ModRevision(
                keys.first().map_or(0, |kv| kv.mod_revision),
            )),
            ..Default::default()
        });
        let updated: pb::TxnResponse = etcd.call(path::TXN, update).await.unwrap();
        let revision = updated.header.unwrap().revision;
        assert!(updated.succeeded && revision > last, "{step}");
        // APISIX keeps 14 digits of a revision, and Vineyard 32 bits.
        assert!(revision < 1 << 32, "{step}: {revision}");
        Stream::of(&etcd, all_from(revision))
            .await
            .expect(&[revision])
            .await;
        last = revision;
    }
    let split = http
        .json("PUT", "/v1/namespaces/etcd", &json!({"auto_split": true}))
        .await;
    assert!(
        split.json()["detail"]
            .as_str()
            .unwrap()
            .contains("single shard"),
        "{}",
        split.json()
    );
}

#[tokio::test]
async fn revisions_stay_small_after_another_drop_an_import_and_a_restore_elsewhere() {
    let (server, etcd) = started().await;
    let http = &mut Client::connect(server.address).await;
    http.json("POST", "/v1/namespaces", &json!({"name": "other"}))
        .await;
    assert_eq!(http.delete("/v1/namespaces/other").await.status, 200);
    assert!(write(&etcd, "a", 1).await < 100);

    assert_eq!(
        http.delete("/v1/namespaces/etcd?purge=true").await.status,
        200
    );
    let import = "/v1/namespaces/etcd/etcd-import";
    let item = json!({
        "key64": "YQ", "value": "dg==", "revision": "90000000", "create_revision": "5", "version_count": 3,
    });
    let begun = http
        .json("PUT", import, &json!({"revision": "90000007"}))
        .await;
    let loaded = http.json("POST", import, &json!({"items": [item]})).await;
    assert_eq!([begun.status, loaded.status], [200; 2]);
    let imported = &etcd.all().await[0];
    assert_eq!(
        [imported.create_revision, imported.mod_revision],
        [5, 90_000_000]
    );
    let written = write(&etcd, "b", 1).await;
    assert!((90_000_008..90_000_100).contains(&written), "{written}");

    let target = tempfile::tempdir().unwrap();
    let url = json!({"url": format!("file://{}/backups", target.path().display())});
    run_job(http, "/v1/backups", url.clone()).await;
    let (other, restored) = started().await;
    run_job(
        &mut Client::connect(other.address).await,
        "/v1/backups/restore",
        url,
    )
    .await;
    let revision = restored.all().await[0].create_revision;
    assert!(
        (written + (1 << 32)..1 << 37).contains(&revision),
        "{revision}"
    );
}

/// Vineyard waits until the events of its watch have reached the revision of a read.
#[tokio::test]
async fn entries_without_events_do_not_advance_the_revision() {
    let (_server, etcd) = started().await;
    let head = async || {
        list(&etcd, "a", 1, 0)
            .await
            .unwrap()
            .header
            .unwrap()
            .revision
    };
    let grant = async |id| {
        let request = pb::LeaseGrantRequest { ttl: 600, id };
        let response: pb::LeaseResponse = etcd.call(path::LEASE_GRANT, request).await.unwrap();
        response.header.unwrap().revision
    };
    let start = head().await;
    let mut stream = Stream::of(&etcd, all_from(start + 1)).await;
    assert_eq!([grant(1).await, head().await], [start; 2]);
    let revision = write(&etcd, "a", 1).await;
    stream.expect(&[revision]).await;
    let revoked: pb::HeaderResponse = etcd
        .call(path::LEASE_REVOKE, pb::LeaseRef { id: 1 })
        .await
        .unwrap();
    let physical = false;
    let compacted: pb::HeaderResponse = etcd
        .call(path::COMPACT, pb::CompactionRequest { revision, physical })
        .await
        .unwrap();
    let headers = [revoked, compacted].map(|one| one.header.unwrap().revision);
    assert_eq!(
        [headers[0], headers[1], grant(2).await, head().await],
        [revision; 4]
    );
    assert_eq!(list(&etcd, "a", 1, revision).await.unwrap().count, 1);
}

#[tokio::test]
#[ignore = "slow"]
async fn watch_from_the_last_change_outlasts_the_log() {
    let (server, etcd) = started().await;
    let http = &mut Client::connect(server.address).await;
    let revision = write(&etcd, "a", 1).await;
    http.json("PUT", "/v1/namespaces/etcd", &json!({"history_seconds": 1}))
        .await;
    until(async || {
        etcd.must(path::LEASE_GRANT, pb::LeaseGrantRequest { ttl: 600, id: 0 })
            .await;
        let mut stream = Stream::of(&etcd, all_from(revision)).await;
        stream.next().await.canceled
    })
    .await;
    sleep(Duration::from_secs(1)).await;
    let mut stream = Stream::of(&etcd, all_from(revision + 1)).await;
    sleep(Duration::from_millis(200)).await;
    stream.expect(&[write(&etcd, "a", 1).await]).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn prefixes_and_leases_of_any_size_can_be_deleted() {
    let mut config = resp::config();
    config.limits.request_timeout = PATIENCE;
    let server = Running::with(config).await;
    let etcd = Etcd::connect(server.etcd_address).await;
    etcd.must(path::LEASE_GRANT, pb::LeaseGrantRequest { ttl: 600, id: 1 })
        .await;
    for (count, len, lease, prev_kv) in [
        (10_100, 1, 0, false),
        (10_100, 1, 1, false),
        (40, 500_000, 0, true),
    ] {
        for first in (0..count).step_by(if len == 1 { 100 } else { 1 }) {
            let mut batch = pb::TxnRequest::default();
            for number in first..first + if len == 1 { 100 } else { 1 } {
                let key = format!("a{number:05}").into();
                let request = pb::PutRequest {
                    key,
                    lease,
                    ..put(vec![7; len])
                };
                batch
                    .success
                    .extend(txn(pb::Request::Put(request), 1).success);
            }
            etcd.must(path::TXN, batch).await;
        }
        let mut stream = Stream::of(
            &etcd,
            pb::WatchCreateRequest {
                prev_kv: true,
                ..all_from(0)
            },
        )
        .await;
        let header = if lease == 0 {
            let request = pb::DeleteRangeRequest {
                key: "a".into(),
                range_end: "b".into(),
                prev_kv,
            };
            let response: pb::DeleteRangeResponse =
                etcd.call(path::DELETE_RANGE, request).await.unwrap();
            assert_eq!(usize::try_from(response.deleted), Ok(count));
            let returned = response.prev_kvs.iter().filter(|kv| kv.value.len() == len);
            assert_eq!(returned.count(), if prev_kv { count } else { 0 });
            response.header
        } else {
            let revoked =
                etcd.call::<pb::HeaderResponse>(path::LEASE_REVOKE, pb::LeaseRef { id: lease });
            revoked.await.unwrap().header
        };
        let rest = list(&etcd, "a", 1, 0).await.unwrap();
        assert_eq!((rest.count, &rest.header), (0, &header));
        let mut events = Vec::new();
        while events.len() < count {
            events.extend(stream.next().await.events);
        }
        assert!(
            events
                .iter()
                .all(|event| event.prev_kv.as_ref().unwrap().value.len() == len)
        );
        assert_eq!(
            events[count - 1].kv.as_ref().unwrap().mod_revision,
            header.unwrap().revision
        );
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn watches_outlast_the_leader_and_report_a_lost_quorum() {
    let mut nodes = Whole::three_with_shards(resp::config(), resp::config(), 1).await;
    for (index, node) in nodes.iter().enumerate() {
        let etcd = Etcd::connect(node.etcd_address).await;
        let revision = write(&etcd, "a", 1).await;
        if index == 0 {
            Stream::of(&etcd, all_from(1))
                .await
                .expect(&[revision])
                .await;
        }
    }
    let leader = take_leader(&mut nodes).await;
    let etcd = Etcd::connect(nodes[0].etcd_address).await;
    let mut streams = join_all((0..100).map(|_| Stream::of(&etcd, all_from(0)))).await;
    let mut idle = Stream::of(
        &etcd,
        pb::WatchCreateRequest {
            key: "b".into(),
            progress_notify: true,
            ..all_from(0)
        },
    )
    .await;
    let before = write(&etcd, "a", 1).await;
    drop(leader);
    until(async || list(&etcd, "a", 1, 0).await.is_ok()).await;
    let after = write(&etcd, "a", 1).await;
    for stream in &mut streams {
        stream.expect(&[before, after]).await;
    }
    until(async || idle.next().await.header.unwrap().revision >= after).await;
    nodes.pop();
    assert_eq!(
        streams[0].try_next().await.unwrap_err().message(),
        "etcdserver: no leader"
    );
}
