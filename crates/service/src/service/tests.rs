//! Tests that call the service directly, as a protocol adapter does.

use std::time::Duration;

use bytes::Bytes;
use ringwood_api::error::{Code, Outcome};
use ringwood_api::json::SetBody;
use ringwood_control::topology::Generation;
use ringwood_env::faulty::{Class, Delay, FaultPlan};
use ringwood_env::{FaultyDisk, SystemClock};
use ringwood_node::{Mode, NodeConfig, Policy, Put, SealRequest, StagedNamespace, StagingRequest};
use ringwood_protocol::quorum::Level;

use super::*;
use crate::admission::Deadline;
use crate::context::{Caller, Protocol};
use crate::data::PerMode::Eventual;
use crate::data::{Counter, Increment, Lookup, SetKey, WriteOptions};
use crate::operations::{ChangeOptions, Read};

fn service_on(disk: &FaultyDisk, tokens: Option<TokenStore>) -> Service {
    let mut config = NodeConfig::new("store");
    config.engine.disk = Arc::new(disk.clone());
    config.engine.log_segment_len = 256 << 10;
    config.engine.memory_budget = 2 << 20;
    let (node, (_, stage)) = (Node::open(config).unwrap(), watch::channel(Stage::Serving));
    Service::new(node, Limits::default(), tokens, &SystemClock, stage)
}

fn service() -> Service {
    service_on(&FaultyDisk::new(1), None)
}

fn context(timeout_ms: u64) -> RequestContext<'static> {
    static CALLER: Caller = Caller::new(Principal::Anonymous, None, Protocol::Http);
    RequestContext {
        caller: &CALLER,
        deadline: Deadline::after(Duration::from_millis(timeout_ms)),
        request_id: "test",
    }
}

async fn put(service: &Service, context: &RequestContext<'_>) -> Result<()> {
    let put = Put {
        key: "key".into(),
        value: "value".into(),
        ..Put::default()
    };
    let writer = service.keys().of(None).writer(ChangeOptions::default())?;
    writer.put(context, put).await.map(drop)
}

#[tokio::test]
async fn stored_value_is_read_back_synchronously() {
    let (service, context) = (service(), context(60_000));
    put(&service, &context).await.unwrap();
    let read = service.keys().begin_get(
        &context,
        None,
        b"key",
        crate::data::RequestedConsistency::default(),
    );
    assert!(
        matches!(read, Ok(Read::Ready(Eventual(Lookup::Found(entry)))) if entry.value() == b"value")
    );
}

#[tokio::test]
async fn write_that_misses_its_deadline_has_an_unknown_outcome() {
    let disk = FaultyDisk::new(1);
    let service = service_on(&disk, None);
    put(&service, &context(60_000)).await.unwrap();
    disk.on_delay(std::thread::sleep);
    let delay = Delay {
        on: Class::Writes,
        suffix: "",
        chance: 1.0,
        by: Duration::from_millis(500),
    };
    disk.set_plan(FaultPlan {
        delays: vec![delay],
        ..FaultPlan::default()
    });
    let error = put(&service, &context(0)).await.unwrap_err();
    disk.set_plan(FaultPlan::default());
    assert_eq!(
        (error.code(), error.outcome()),
        (Code::DeadlineExceeded, Outcome::Unknown)
    );
}

#[tokio::test]
async fn staging_5_write_to_a_sealed_namespace_is_not_acknowledged() {
    for mode in [Mode::Eventual, Mode::Strong] {
        let service = service();
        let node = &service.backend.node;
        let policy = Policy {
            mode,
            ..Policy::default()
        };
        let old = node
            .namespace_admin()
            .create("shop", policy.clone())
            .unwrap();
        let handle = service.keys().of(Some(&old));
        let write = async || {
            let put = Put {
                key: "key".into(),
                ..Put::default()
            };
            let writer = handle.writer(ChangeOptions::default())?;
            writer.put(&context(60_000), put).await.map(drop)
        };
        let stage = |request| node.stage_locally(&request, "test", b"").unwrap();
        let staged = vec![StagedNamespace {
            name: "shop".into(),
            policy,
            generation: Generation::new(9),
            home: None,
            keeps_tokens: true,
        }];
        let seal = SealRequest {
            namespaces: vec![old.id()],
        };
        stage(StagingRequest::Create(staged.clone()));
        assert!(!node.seal(&seal));
        stage(StagingRequest::SwitchEmpty(staged));
        write().await.unwrap();
        assert!(node.seal(&seal));
        assert_eq!(write().await.unwrap_err().outcome(), Outcome::Unknown);
        stage(StagingRequest::Keep(vec![("shop".into(), "kept".into())]));
        write().await.unwrap();
    }
}

#[tokio::test]
async fn set_removal_keeps_an_element_that_was_added_concurrently() {
    let (service, context) = (service(), context(60_000));
    let key = SetKey::new(b"tags").unwrap();
    let change = async |change: SetBody| {
        let changed = service
            .sets()
            .change(&context, None, &key, &change, WriteOptions::default());
        changed.await.unwrap().unwrap()
    };
    let both = vec!["a".to_owned(), "b".to_owned()];
    let observed = change(SetBody {
        add: both.clone(),
        ..SetBody::default()
    })
    .await;
    change(SetBody {
        add: vec!["a".to_owned()],
        ..SetBody::default()
    })
    .await;
    let left = change(SetBody {
        add: Vec::new(),
        remove: both,
        context: observed.context,
    })
    .await;
    assert_eq!(left.elements, ["a"]);
}

#[tokio::test]
async fn increment_with_an_id_counts_once_and_is_unknown_without_a_quorum() {
    let (service, context) = (service(), context(60_000));
    let increment = async |id: Option<&'static str>, replicas| {
        let increment = Increment {
            ttl: ringwood_node::Ttl::Default,
            by: 5,
            id: id.map(Bytes::from),
            actor: None,
        };
        let mut options = ChangeOptions::default();
        options.write.consistency.write = Some(Level::Exactly(replicas));
        let writer = service.keys().of(None).writer(options).unwrap();
        writer
            .increment(&context, "hits".into(), increment, None)
            .await
    };
    for _ in 0..2 {
        let counter = increment(Some("first"), 1).await;
        assert!(matches!(
            counter,
            Ok(Eventual(Counter::Found { value: 5, .. }))
        ));
    }
    for (id, outcome) in [
        (Some("first"), Outcome::Unknown),
        (None, Outcome::NotApplied),
    ] {
        let error = increment(id, 2).await.unwrap_err();
        assert_eq!(
            (error.code(), error.outcome()),
            (Code::InsufficientReplicas, outcome)
        );
    }
}

#[tokio::test]
async fn authentication_identifies_the_token() {
    let cache = TokenCache::default();
    let principal = service().authenticate(Credentials::Missing, &cache);
    assert_eq!(principal.unwrap(), Principal::Anonymous);
    let tokens = TokenStore::parse(b"0123456789abcdef\nfedcba9876543210").unwrap();
    let service = service_on(&FaultyDisk::new(1), Some(tokens));
    let principal = service.authenticate(Credentials::Token(b"fedcba9876543210"), &cache);
    assert_eq!(principal.unwrap().name().unwrap(), "file:3465f6e6");
    for rejected in [
        Credentials::Missing,
        Credentials::Token(b"0123456789abcdeX"),
    ] {
        let error = service.authenticate(rejected, &cache).unwrap_err();
        assert_eq!(error.code(), Code::Unauthorized);
    }
}

/// An adapter may hold a principal for as long as an upload takes.
#[tokio::test]
async fn access_2_operation_is_refused_once_its_token_is_removed() {
    let tokens = TokenStore::parse(b"0123456789abcdef").unwrap();
    let service = service_on(&FaultyDisk::new(1), Some(tokens.clone()));
    let credentials = Credentials::Token(b"0123456789abcdef");
    let principal = service.authenticate(credentials, &TokenCache::default());
    let context = RequestContext {
        caller: &Caller::new(principal.unwrap(), None, Protocol::Http),
        ..context(60_000)
    };
    put(&service, &context).await.unwrap();
    tokens.replace(&TokenStore::parse(b"fedcba9876543210").unwrap());
    let error = put(&service, &context).await.unwrap_err();
    assert_eq!(error.code(), Code::Unauthorized);
}
