//! Issued tokens through the SDK: their life on a standalone node, and their spread in a cluster.

use std::net::SocketAddr;
use std::time::{Duration, UNIX_EPOCH};

use ringwood_client::admin::{PolicySpec, Role, TokenSpec};
use ringwood_client::{Client, Code, Routing};
use ringwood_control::topology::{self, Command, Token, TokenHash};
use ringwood_server::{MemberConfig, ServerConfig, Tokens};
use ringwood_service::tls::{ClientTls, Mode, PemFiles, Reloadable, Validity};

use super::{PATIENCE, Whole, config};
use crate::tls::TestCa;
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
        while let Err(error) = root.revoke_token("app").await {
            assert!(error.is(Code::RevocationUnconfirmed), "{error}");
        }
        for (_, address) in members {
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

/// The CA `late` is added after the upgrade. Each CA issues certificates with the name `app`.
struct Cas {
    first: TestCa,
    second: TestCa,
    late: TestCa,
}

impl Cas {
    fn new() -> Self {
        let [first, second, late] = [(); 3].map(|()| TestCa::new());
        Self {
            first,
            second,
            late,
        }
    }

    /// Returns the files of a node that trusts `own` and `other` for its clients.
    fn files(&self, own: &TestCa, other: &TestCa) -> PemFiles {
        (self.first.files(&["127.0.0.1"])).with_ca([own.pem(), other.pem()].concat())
    }

    fn server(&self, own: &TestCa, other: &TestCa) -> ServerConfig {
        let tls = ClientTls::new(&self.files(own, other), Mode::Optional);
        ServerConfig {
            tls: Some(tls.unwrap()),
            ..guarded()
        }
    }

    /// Waits until a node responds to a certificate of `ca` with its name, or with `refusal`.
    async fn until(&self, address: SocketAddr, ca: &TestCa, refusal: Option<&str>) {
        let issued = ca.0.issue_client("app", Validity::from_now(10 * PATIENCE));
        let issued = issued.unwrap();
        let builder = Client::builder([address.to_string()]).routing(Routing::Failover);
        let builder = builder.ca_cert(self.first.pem());
        let client = builder
            .client_cert(&issued.cert, &*issued.key)
            .build()
            .unwrap();
        let deadline = tokio::time::Instant::now() + PATIENCE;
        loop {
            match (client.whoami().await, refusal) {
                (Ok(_), None) => return,
                (Ok(_), Some(_)) => panic!("a later CA is admitted"),
                (Err(error), Some(cause)) if error.detail().contains(cause) => return,
                (Err(error), _) => assert!(tokio::time::Instant::now() < deadline, "{error}"),
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

/// Returns a token as the releases before 0.20.0 have stored it.
fn token_without_issuer() -> Token {
    Token {
        name: "app".into(),
        hash: TokenHash([7; 32]),
        certificate: Some("app".into()),
        issuer: None,
        role: topology::Role::Reader,
        scope: None,
        created_at: 0,
        expires_at: None,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn tokens_6_token_without_an_issuer_admits_the_cas_of_all_members_and_no_later_one() {
    let cas = Cas::new();
    let server = cas.server(&cas.first, &cas.first);
    let tls = server.tls.clone().unwrap();
    let n1 = Whole::with(config("n1", None), server).await;
    let n2 = Whole::with(
        config("n2", Some(&n1)),
        cas.server(&cas.second, &cas.second),
    )
    .await;
    let token = token_without_issuer();
    let created = n1.member.propose(Command::CreateToken { token }, PATIENCE);
    created.await.unwrap().unwrap();
    cas.until(n1.address, &cas.first, None).await;
    cas.until(n2.address, &cas.second, None).await;

    // The register exists once a node admits the CA of another one.
    tls.replace(&cas.files(&cas.second, &cas.late)).unwrap();
    cas.until(n1.address, &cas.second, None).await;
    let n3 = Whole::with(config("n3", Some(&n1)), cas.server(&cas.second, &cas.late)).await;
    for node in [&n1, &n3] {
        cas.until(node.address, &cas.second, None).await;
        cas.until(node.address, &cas.late, Some("has no role"))
            .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_6_restart_of_a_standalone_node_admits_no_later_ca() {
    let cas = Cas::new();
    let server = Running::with(cas.server(&cas.first, &cas.second)).await;
    server
        .node
        .create_token_locally(token_without_issuer())
        .unwrap();
    cas.until(server.address, &cas.first, None).await;
    let root = client(server.address, ROOT);
    let metrics = root
        .request(ringwood_client::Method::Get, "/metrics")
        .text();
    let metrics = metrics.await.unwrap().body().clone();
    assert!(String::from_utf8_lossy(&metrics).contains("ringwood_tls_ambiguous_tokens 1"));
    drop(root);
    while server
        .node
        .local_register("original-cas")
        .unwrap()
        .is_none()
    {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }

    let (_, directory) = server.stop().await;
    let server = Running::in_directory(directory, cas.server(&cas.second, &cas.late)).await;
    cas.until(server.address, &cas.second, None).await;
    cas.until(server.address, &cas.late, Some("has no role"))
        .await;
}
