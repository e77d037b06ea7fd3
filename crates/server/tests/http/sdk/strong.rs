//! The SDK in strong namespaces.

use std::time::Duration;

use ringwood_client::admin::PolicySpec;
use ringwood_client::request::{Condition, DeleteCause, Event, Op, OpResult, Transaction};
use ringwood_client::{Client, Code, Namespace, Result};
use tokio::task::JoinSet;

use super::start;

const HOUR: Duration = Duration::from_secs(3600);

async fn create(client: &Client, shards: u32) -> Namespace {
    let policy = PolicySpec::strong().shards(shards);
    client.create_namespace("app", policy).await.unwrap()
}

fn plus_one(old: Option<&[u8]>) -> Vec<u8> {
    vec![old.map_or(0, |old| old[0]) + 1]
}

#[tokio::test]
async fn concurrent_updates_and_transactions_lose_nothing() {
    let (_server, client) = start().await;
    let (app, mut tasks) = (create(&client, 2).await, JoinSet::new());
    for _ in 0..4 {
        let app = app.clone();
        tasks.spawn(async move {
            app.modify("n", |old| Some(plus_one(old))).await?;
            app.transact(|txn| async move {
                txn.put("n", plus_one(txn.get("n").await?.as_deref()));
                Result::<()>::Ok(())
            })
            .await
        });
    }
    tasks.join_all().await.into_iter().for_each(Result::unwrap);
    assert_eq!(app.get("n").await.unwrap().unwrap().value[..], [8]);
}

#[tokio::test]
async fn transactions_check_conditions_and_read_their_own_writes() {
    let (_server, client) = start().await;
    let app = create(&client, 1).await;
    let revision = app.put("p/a", "1").if_absent().await.unwrap().revision;
    let taken = app.put("p/a", "2").if_absent().await.unwrap_err();
    assert!(taken.is(Code::PreconditionFailed));
    let txn = app
        .txn()
        .when(Condition::revision("p/a", revision.unwrap()));
    let txn = txn.then(Op::increment("p/a", 2)).then(Op::put("p/b", "x"));
    let txn = txn.then(Op::get("none")).then(Op::delete_prefix("q"));
    let results = txn.await.unwrap().results;
    use OpResult::{Deleted, Incremented, Read, Stored};
    assert!(matches!(
        results[..],
        [Incremented(3), Stored(_), Read(None), Deleted(0)]
    ));
    let seen = app.transact(|txn| async move {
        txn.apply(Op::increment("p/a", 1));
        txn.delete("p/b");
        txn.put("p/c", "y");
        txn.scan_prefix("p/").await
    });
    assert_eq!(
        Vec::from_iter(seen.await.unwrap().into_values()),
        ["4", "y"]
    );
}

#[tokio::test]
async fn watch_reports_the_end_of_a_lease() {
    let (_server, client) = start().await;
    let app = create(&client, 1).await;
    let mut watcher = app.watch_key("k").await.unwrap();
    let lease = app.grant_lease(HOUR).await.unwrap();
    app.put("k", "v").lease(lease.id()).await.unwrap();
    assert_eq!(lease.status().await.unwrap().keys, 1);
    assert_eq!(lease.revoke().await.unwrap(), 1);
    let mut events = Vec::new();
    while events.len() < 2 {
        events.extend(watcher.next().await.unwrap().unwrap().events);
    }
    assert!(matches!(&events[0], Event::Put(entry) if entry.lease == Some(lease.id())));
    assert!(matches!(
        events[1],
        Event::Delete {
            cause: DeleteCause::LeaseEnded,
            ..
        }
    ));
}

#[tokio::test]
async fn keep_alive_notices_a_revoked_lease() {
    let (_server, client) = start().await;
    let app = create(&client, 1).await;
    let lease = app.grant_lease(Duration::from_secs(6)).await.unwrap();
    let held = lease.hold().await.unwrap();
    lease.revoke().await.unwrap();
    let reason = held.lost().await;
    assert!(held.is_lost() && reason.is(Code::LeaseNotFound), "{reason}");
}

#[tokio::test]
async fn lock_excludes_others_until_it_is_dropped_and_then_fences_its_holder() {
    let (_server, client) = start().await;
    let app = create(&client, 2).await;
    let first = app.lock("l").ttl(HOUR).await.unwrap();
    let busy = app.lock("l").wait_at_most(Duration::from_millis(10)).await;
    assert!(busy.unwrap_err().is(Code::LockHeld));
    let (token, held) = (first.token(), first.condition());
    drop(first);
    let second = app.lock("l").ttl(HOUR).await.unwrap();
    assert!(second.token() > token);
    let guarded = |txn: Transaction| {
        txn.require(held.clone());
        txn.put("k", "late");
        std::future::ready(Result::<()>::Ok(()))
    };
    assert!(
        app.transact(guarded)
            .await
            .unwrap_err()
            .is(Code::PreconditionFailed)
    );
    second.release().await.unwrap();
    assert_eq!(app.get("l").await.unwrap(), None);
}

#[tokio::test]
async fn cache_does_not_trust_a_revision_of_a_recreated_namespace() {
    let (_server, client) = start().await;
    for value in ["old", "new"] {
        let app = create(&client, 1).await;
        app.put("k", value).await.unwrap();
        for _ in 0..2 {
            let entry = app.get("k").cached(Duration::ZERO).await.unwrap();
            assert_eq!(entry.unwrap().value, value);
        }
        client.drop_namespace("app").await.unwrap();
    }
}
