//! Issued tokens in the topology: their rules, their limits and their format.

use std::sync::Arc;

use ringwood_control::topology::{
    Command, CommandId, IssuerHash, Refused, Request, Role, TOKEN_PREFIX_LEN_MAX, TOKENS_MAX,
    Token, TokenHash, TokenRefusal, TokenScope, Tokens, Topology,
};
use ringwood_types::{ClusterId, NamespaceId};

use super::cluster::{Cluster, node, origin};

const PHOTOS: NamespaceId = NamespaceId::new(4);

fn admin(name: &str, hash: u8) -> Token {
    Token {
        name: name.into(),
        hash: TokenHash([hash; 32]),
        role: Role::Admin,
        scope: None,
        created_at: 100,
        expires_at: None,
        certificate: None,
        issuer: None,
    }
}

fn scoped(name: &str, role: Role, prefix: &str) -> Token {
    let scope = TokenScope {
        namespace: "photos".into(),
        namespace_id: PHOTOS,
        prefix: prefix.into(),
    };
    Token {
        role,
        scope: Some(scope),
        expires_at: Some(300),
        ..admin(name, 1)
    }
}

fn create(token: Token) -> Command {
    Command::CreateToken { token }
}

fn revoke(name: &str) -> Command {
    Command::RevokeToken { name: name.into() }
}

fn names(topology: &Topology) -> Vec<&str> {
    topology.tokens().iter().map(|one| &*one.name).collect()
}

#[test]
fn invalid_tokens_are_refused_at_their_limits() {
    let prefix = |len| scoped("app", Role::Reader, &"p".repeat(len));
    let mut cluster = Cluster::new(1);
    for (token, why) in [
        (admin("", 1), TokenRefusal::InvalidName),
        (admin("a b", 1), TokenRefusal::InvalidName),
        (admin(&"n".repeat(64), 1), TokenRefusal::InvalidName),
        (
            scoped("app", Role::Monitor, ""),
            TokenRefusal::ScopedMonitor,
        ),
        (
            scoped("app", Role::Admin, "a"),
            TokenRefusal::AdminWithPrefix,
        ),
        (
            prefix(TOKEN_PREFIX_LEN_MAX + 1),
            TokenRefusal::PrefixTooLong,
        ),
    ] {
        assert_eq!(cluster.refuses(create(token)), why.into());
    }
    cluster.must(create(prefix(TOKEN_PREFIX_LEN_MAX)));
    cluster.must(create(admin(&"n".repeat(63), 2)));
    for again in [admin("app", 3), admin("other", 2)] {
        assert_eq!(cluster.refuses(create(again)), TokenRefusal::Exists.into());
    }
    assert_eq!(
        cluster.refuses(revoke("none")),
        TokenRefusal::Unknown.into()
    );
}

#[test]
fn expired_token_gives_up_its_name_and_its_place() {
    let numbered = |number: usize, created_at, expires_at| {
        let mut token = admin(&format!("t{number}"), 0);
        token.hash.0[..8].copy_from_slice(&(number as u64).to_le_bytes());
        token.hash.0[8..16].copy_from_slice(&u64::to_le_bytes(created_at));
        (token.created_at, token.expires_at) = (created_at, expires_at);
        token
    };
    let expiry = |number| [Some(30), Some(20)].get(number).copied().flatten();
    let all = (0..TOKENS_MAX).map(|number| numbered(number, 0, expiry(number)));
    let mut tokens = Tokens::from_records(all.collect()).unwrap();
    let mut insert = |number, now| tokens.insert(numbered(number, now, None));
    assert_eq!(insert(TOKENS_MAX, 19), Err(TokenRefusal::TooMany));
    assert_eq!(insert(TOKENS_MAX, 20), Ok(()));
    assert_eq!(insert(0, 29), Err(TokenRefusal::Exists));
    assert_eq!(insert(0, 30), Ok(()));
    assert_eq!(insert(1, 1000), Err(TokenRefusal::TooMany));
    assert_eq!(tokens.len(), TOKENS_MAX);
    assert_eq!(tokens.find(&numbered(0, 0, None).hash), None);
}

#[test]
fn tokens_1_repeated_command_does_not_revive_a_revoked_token() {
    let mut cluster = Cluster::new(1);
    let (proposer, number) = (node(7), 1);
    let request = Request {
        id: CommandId { proposer, number },
        command: create(admin("root", 1)),
    };
    let created = cluster.topology.apply(&request);
    cluster.must(revoke("root"));
    let mut restored = Topology::from_snapshot(&cluster.topology.to_snapshot()).unwrap();
    assert_eq!(restored.apply(&request), created);
    assert!(restored.tokens().is_empty());
}

#[test]
fn tokens_2_dropping_a_namespace_revokes_its_tokens() {
    let mut cluster = Cluster::new(1);
    cluster.must(create(scoped("app", Role::Writer, "")));
    cluster.must(create(admin("root", 2)));
    cluster.must(Command::DropNamespace { id: PHOTOS });
    let (name, policy) = ("photos".into(), (*b"{}").into());
    cluster.must(Command::CreateNamespace { name, policy });
    assert_eq!(names(&cluster.topology), ["root"]);
    // A creation that raced with the drop does not apply to the new namespace.
    let late = cluster.refuses(create(scoped("app", Role::Writer, "")));
    assert_eq!(late, Refused::UnknownNamespace { id: PHOTOS });
}

#[test]
fn tokens_survive_quorum_recovery() {
    let tokens = Arc::new(Tokens::from_records(vec![admin("root", 1)]).unwrap());
    let first = Topology::bootstrap(origin(1)).with_tokens(tokens);
    let recovered = first.survived_by(node(1), ClusterId::new(2), 1, 0);
    let stored = Topology::from_snapshot(&recovered.unwrap().to_snapshot()).unwrap();
    assert_eq!(names(&stored), ["root"]);
}

#[test]
fn format_6_is_stable_and_begins_with_the_raise_to_protocol_7() {
    let snapshot = &include_bytes!("../fixtures/topology-6.snapshot")[..];
    let topology = Topology::from_snapshot(snapshot).unwrap();
    assert_eq!(topology.to_snapshot(), snapshot);
    assert_eq!((snapshot[0], topology.protocol()), (6, 7));
    let expected = [scoped("app", Role::Writer, "a/"), admin("root", 2)];
    assert!(topology.tokens().iter().eq(&expected));

    let root = [&b"\x3c\x04\0\0\0root"[..], &[2; 32], b"\x03\0\x64\0"].concat();
    for (command, fields) in [
        (Command::RaiseProtocol { version: 7 }, &b"\x29\x07\0"[..]),
        (create(admin("root", 2)), &root),
        (revoke("root"), b"\x3d\x04\0\0\0root"),
    ] {
        let (proposer, number) = (node(0x77), 1);
        let id = CommandId { proposer, number };
        let request = Request { id, command };
        let bytes = [b"\x06\x77\0\0\0\0\0\0\0\x01", fields].concat();
        assert_eq!(request.to_bytes(), bytes);
        assert_eq!(Request::from_bytes(&bytes), Ok(request));
    }
}

fn certified(token: Token, name: &str) -> Token {
    Token {
        certificate: Some(name.into()),
        ..token
    }
}

#[test]
fn certificate_has_at_most_one_token() {
    let holder = |cluster: &Cluster| {
        let stored = Topology::from_snapshot(&cluster.topology.to_snapshot()).unwrap();
        assert_eq!(stored.tokens(), cluster.topology.tokens());
        stored
            .tokens()
            .for_certificate(&["kube"], &[])
            .map(|one| one.name.clone())
    };
    let mut cluster = Cluster::new(1);
    let app = scoped("app", Role::Writer, "a/");
    for name in ["", "a\nb", &"n".repeat(TOKEN_PREFIX_LEN_MAX - 1)] {
        let refused = cluster.refuses(create(certified(app.clone(), name)));
        assert_eq!(refused, TokenRefusal::InvalidCertificate.into());
    }
    cluster.must(create(certified(app.clone(), "kube")));
    let second = || create(certified(admin("root", 2), "kube"));
    assert_eq!(
        cluster.refuses(second()),
        TokenRefusal::CertificateMapped.into()
    );
    let after_expiry = Token {
        created_at: 300,
        hash: TokenHash([3; 32]),
        ..app
    };
    cluster.must(create(certified(after_expiry, "kube")));
    assert_eq!(holder(&cluster).unwrap(), "app");
    cluster.must(Command::DropNamespace { id: PHOTOS });
    assert_eq!(holder(&cluster), None);
    cluster.must(second());
    assert_eq!(holder(&cluster).unwrap(), "root");
    cluster.must(revoke("root"));
    assert_eq!(holder(&cluster), None);
}

#[test]
fn token_for_a_certificate_has_a_stable_format() {
    let token = certified(admin("root", 2), "cn");
    let command = create(token);

    let id = CommandId {
        proposer: node(0x77),
        number: 1,
    };
    let request = Request { id, command };
    let head = b"\x0e\x77\0\0\0\0\0\0\0\x01\x3c\x04\0\0\0root";
    let bytes = [&head[..], &[2; 32], b"\0\x02\0\0\0cn\x03\0\x64\0"].concat();
    assert_eq!(request.to_bytes(), bytes);
    assert_eq!(Request::from_bytes(&bytes), Ok(request));
}

fn bound(name: &str, hash: u8, certificate: &str, issuer: u8) -> Token {
    Token {
        issuer: Some(IssuerHash([issuer; 32])),
        ..certified(admin(name, hash), certificate)
    }
}

#[test]
fn tokens_4_certificate_gets_the_token_of_its_nearest_issuer() {
    let mut cluster = Cluster::new(1);
    cluster.must(create(bound("a", 1, "kube", 1)));
    cluster.must(create(bound("b", 2, "kube", 2)));
    cluster.must(create(bound("id", 3, "spiffe://a/b", 3)));
    let refused = cluster.refuses(create(bound("again", 4, "kube", 1)));
    assert_eq!(refused, TokenRefusal::CertificateMapped.into());
    let nameless = Token {
        certificate: None,
        ..bound("secret", 4, "", 1)
    };
    assert_eq!(
        cluster.refuses(create(nameless)),
        TokenRefusal::InvalidIssuer.into()
    );
    let holders = |cluster: &Cluster| {
        let stored = Topology::from_snapshot(&cluster.topology.to_snapshot()).unwrap();
        [[1, 2], [2, 1], [9, 1], [3, 1], [8, 9]].map(|issuers| {
            let issuers = issuers.map(|byte| IssuerHash([byte; 32]));
            let found = stored
                .tokens()
                .for_certificate(&["kube", "spiffe://a/b"], &issuers);
            found.map_or("none".to_owned(), |one| one.name.clone())
        })
    };
    assert_eq!(holders(&cluster), ["a", "b", "a", "id", "none"]);
    cluster.must(create(certified(admin("any", 5), "kube")));
    cluster.must(revoke("a"));
    assert_eq!(holders(&cluster), ["b", "b", "any", "id", "any"]);
}

#[test]
fn token_with_an_issuer_has_a_stable_format() {
    let token = bound("root", 2, "cn", 0xab);
    let text = format!("sha256:{}", "ab".repeat(32));
    assert_eq!(token.issuer.unwrap().to_string(), text);
    assert_eq!(text.parse().ok(), token.issuer);
    for wrong in [&text[7..], &text[..70], &text.replacen("ab", "+b", 1)] {
        assert_eq!(
            wrong.parse::<IssuerHash>(),
            Err(TokenRefusal::InvalidIssuer)
        );
    }
    let command = create(token);

    let id = CommandId {
        proposer: node(0x77),
        number: 1,
    };
    let request = Request { id, command };
    let head = b"\x0f\x77\0\0\0\0\0\0\0\x01\x3c\x04\0\0\0root";
    let bytes = [
        &head[..],
        &[2; 32],
        b"\0\x02\0\0\0cn\xff",
        &[0xab; 32],
        b"\x03\0\x64\0",
    ]
    .concat();
    assert_eq!(request.to_bytes(), bytes);
    assert_eq!(Request::from_bytes(&bytes), Ok(request));
}
