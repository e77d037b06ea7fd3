//! Issued tokens through the SDK: their life on a standalone node, and their spread in a cluster.

use std::net::SocketAddr;
use std::time::{Duration, UNIX_EPOCH};

use ringwood_client::admin::{PolicySpec, Role, TokenSpec};
use ringwood_client::{Client, Code, Routing};
use ringwood_server::{MemberConfig, ServerConfig, Tokens};

use super::{Whole, config};
use crate::{Running, config_with_tokens};

const ROOT: &str = "0123456789abcdef0123456789abcdef";

fn guarded() -> ServerConfig {
    config_with_tokens(Tokens::parse(ROOT.as_bytes()).unwrap())
}

fn client(address: SocketAddr, token: &str) -> Client {
    let builder = Client::builder([address.to_string()]).routing(Routing::Failover);
    builder.retry(false).token(token).build().unwrap()
}

/// Returns the name under which a node knows a token, or its error code.
async fn name_at(address: SocketAddr, token: &str) -> Result<String, Option<Code>> {
    let identity = client(address, token).whoami().await;
    identity.map(|me| me.name).map_err(|error| error.code())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_is_shown_once_and_survives_a_restart_until_it_is_revoked() {
    let server = Running::with(guarded()).await;
    let root = client(server.address, ROOT);
    root.create_namespace("shop", PolicySpec::new())
        .await
        .unwrap();
    let spec = TokenSpec::new(Role::Writer).namespace("shop").prefix("a/");
    let spec = spec.expires_in(Duration::from_secs(3600));
    let new = root.create_token("app", spec.clone()).await.unwrap();
    assert!(new.secret.starts_with("rwt_") && new.secret.len() == 52 && new.enforced);
    assert!(!format!("{new:?}").contains(&new.secret));
    let lifetime = (new.info.expires_at.unwrap()).duration_since(new.info.created_at);
    assert_eq!(lifetime.unwrap().as_secs(), 3600);
    assert!(new.info.expires_at > Some(UNIX_EPOCH + Duration::from_secs(1_700_000_000)));
    let again = root.create_token("app", spec).await.unwrap_err();
    assert_eq!(again.code(), Some(Code::TokenExists));
    drop(root);

    let (_, directory) = server.stop().await;
    let server = Running::in_directory(directory, guarded()).await;
    let root = client(server.address, ROOT);
    assert_eq!(root.tokens().await.unwrap(), [new.info]);
    let me = client(server.address, &new.secret).whoami().await.unwrap();
    let scope = (me.namespace.as_deref(), me.prefix.as_deref());
    assert_eq!((&*me.kind, &*me.role), ("issued", "writer"));
    assert_eq!(scope, (Some("shop"), Some("a/")));
    assert_eq!(root.whoami().await.unwrap().kind, "file");

    root.revoke_token("app").await.unwrap();
    // The name is free again, but the old secret stays revoked.
    let reader = TokenSpec::new(Role::Reader);
    root.create_token("app", reader).await.unwrap();
    let refused = name_at(server.address, &new.secret).await;
    assert_eq!(refused, Err(Some(Code::Unauthorized)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_requests_change_no_token_and_an_open_node_says_that_it_is_open() {
    let server = Running::start().await;
    let anybody = client(server.address, "not-checked");
    let reader = || TokenSpec::new(Role::Reader);
    for (name, spec, code) in [
        ("App", reader(), Code::TokenInvalid),
        ("anonymous", reader(), Code::TokenInvalid),
        ("rwt_00", reader(), Code::TokenInvalid),
        ("app", reader().prefix("a/"), Code::TokenInvalid),
        (
            "app",
            reader().namespace("default").prefix(""),
            Code::TokenInvalid,
        ),
        (
            "app",
            reader().expires_in(Duration::ZERO),
            Code::TokenInvalid,
        ),
        (
            "app",
            reader().expires_in(Duration::MAX),
            Code::TokenInvalid,
        ),
        ("app", reader().namespace("typo"), Code::NamespaceNotFound),
    ] {
        let refused = anybody.create_token(name, spec).await.unwrap_err();
        assert_eq!(refused.code(), Some(code), "{refused}");
    }
    for name in ["app", "a/b", "ä", &"n".repeat(1000)] {
        let refused = anybody.revoke_token(name).await.unwrap_err();
        assert_eq!(refused.code(), Some(Code::TokenNotFound), "{refused}");
    }
    assert_eq!(anybody.tokens().await.unwrap(), []);

    let new = anybody.create_token("app", reader()).await.unwrap();
    assert!(!new.enforced);
    assert_eq!(
        name_at(server.address, &new.secret).await.unwrap(),
        "anonymous"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn confirmed_change_holds_on_every_member_and_a_missing_member_is_named() {
    let voter = Whole::with(config("voter", None), guarded()).await;
    let learner = Whole::with(config("learner", Some(&voter)), guarded()).await;
    let coordinator = MemberConfig {
        weight: 0,
        ..config("coordinator", Some(&voter))
    };
    let coordinator = Whole::with(coordinator, guarded()).await;
    let root = client(learner.address, ROOT);
    let members = [
        ("voter", voter.address),
        ("learner", learner.address),
        ("coordinator", coordinator.address),
    ];
    // On a busy machine, a member can miss the second that a change waits for it.
    let confirmed = |unconfirmed: Vec<String>| {
        let members = members.into_iter();
        members.filter_map(move |(name, address)| {
            (!unconfirmed.iter().any(|other| other == name)).then_some(address)
        })
    };
    let mut checked = 0;
    while checked < 6 {
        let new = root.create_token("app", TokenSpec::new(Role::Reader));
        let new = new.await.unwrap();
        for address in confirmed(new.unconfirmed_nodes) {
            assert_eq!(name_at(address, &new.secret).await.unwrap(), "app");
            checked += 1;
        }
        for address in confirmed(root.revoke_token("app").await.unwrap().unconfirmed_nodes) {
            let refused = name_at(address, &new.secret).await;
            assert_eq!(refused, Err(Some(Code::Unauthorized)));
        }
    }

    drop(coordinator);
    let new = root.create_token("late", TokenSpec::new(Role::Monitor));
    assert!(
        new.await
            .unwrap()
            .unconfirmed_nodes
            .contains(&"coordinator".to_owned())
    );
}
