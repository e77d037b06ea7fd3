//! Issued tokens on a standalone node, and their way into and through a cluster.

use ringwood_control::topology::{Command, Generation, Role, Token, TokenRefusal, TokenScope};
use ringwood_env::faulty::{CrashMode, FaultyDisk};
use ringwood_node::{
    Node, NodeError, OfflineMember, Policy, StagedNamespace, StagingRequest, hash_token,
};

use crate::cluster_world::{self, Stepped};
use crate::world::{START, World};

/// Returns a token whose secret is its name.
fn token(name: &str) -> Token {
    Token {
        name: name.into(),
        hash: hash_token(name.as_bytes()),
        role: Role::Writer,
        scope: None,
        created_at: START,
        expires_at: None,
        certificate: None,
        issuer: None,
    }
}

/// Returns the names of the tokens that a node accepts, or `None` if it cannot tell.
fn accepted(node: &Node) -> Option<String> {
    let names = node.tokens().with(|all| {
        let names: Vec<&str> = all.iter().map(|one| &*one.name).collect();
        names.join(" ")
    });
    names.ok()
}

fn accepted_at(world: &cluster_world::World, at: usize) -> Option<String> {
    accepted(&world.machines[at].up.as_ref().unwrap().0)
}

#[test]
fn standalone_changes_survive_a_power_cut() {
    let mut world = World::new();
    let refused = world.node().create_token_locally(token("Not a name"));
    assert!(matches!(
        refused,
        Err(NodeError::Token(TokenRefusal::InvalidName))
    ));
    for name in ["a", "b"] {
        world.node().create_token_locally(token(name)).unwrap();
    }
    let version = world.node().tokens().version();
    world.node().revoke_token_locally("a").unwrap();
    assert!(world.node().tokens().version() > version);
    assert_eq!(accepted(world.node()).unwrap(), "b");

    world.crash(CrashMode::LoseAll);
    assert_eq!(accepted(world.node()).unwrap(), "b");
}

#[test]
fn tokens_2_standalone_drop_revokes_the_tokens_of_the_namespace() {
    let mut world = World::new();
    let admin = world.node().namespace_admin();
    let scope = Some(TokenScope {
        namespace: "shop".into(),
        namespace_id: admin.create("shop", Policy::default()).unwrap().id(),
        prefix: String::new(),
    });
    let scoped = Token {
        scope,
        ..token("app")
    };
    world.node().create_token_locally(scoped.clone()).unwrap();
    admin.remove("shop").unwrap();
    admin.create("shop", Policy::default()).unwrap();
    assert_eq!(accepted(world.node()).unwrap(), "");

    world.crash(CrashMode::LoseAll);
    assert_eq!(accepted(world.node()).unwrap(), "");
    let late = world.node().create_token_locally(scoped);
    assert!(matches!(late, Err(NodeError::NoSuchNamespace { .. })));
    world.node().create_token_locally(token("app")).unwrap();
    world.restart();
    assert_eq!(accepted(world.node()).unwrap(), "app");
}

#[test]
fn tokens_3_tokens_follow_a_node_into_a_cluster_and_a_revoked_one_never_returns() {
    let mut world = cluster_world::World::with_partitions(1, 4);
    (world.machines[0].up, world.machines[0].disk) = (None, FaultyDisk::new(1));
    let standalone = Node::open(world.config(0)).unwrap();
    for name in ["a", "b"] {
        standalone.create_token_locally(token(name)).unwrap();
    }
    drop(standalone);
    world.start(0, None);
    world.run_within(1000, |world| world.serves(0));
    world.grow(3);
    assert!((0..3).all(|at| accepted_at(&world, at).unwrap() == "a b"));
    let (member, _) = world.machines[0].up.as_ref().unwrap();
    assert!(matches!(
        member.revoke_token_locally("a"),
        Err(NodeError::NoView)
    ));

    // Machine 2 misses the revocation, so its stored topology still has the token.
    world.machines[2].up = None;
    let revoke = Command::RevokeToken { name: "a".into() };
    world.propose(1, revoke).unwrap().unwrap();
    world.restart(2);
    world.run_until(|world| accepted_at(world, 2).is_some());
    assert!((0..3).all(|at| accepted_at(&world, at).unwrap() == "b"));

    // Quorum recovery on the node that was standalone does not bring back its local records.
    (0..3).for_each(|at| world.machines[at].up = None);
    let survivor = OfflineMember::open(&world.config(0).engine).unwrap();
    assert_eq!(survivor.token_count(), 1);
    survivor.force_new_cluster().unwrap();
    world.start(0, None);
    world.run_until(|world| accepted_at(world, 0).is_some());
    assert_eq!(accepted_at(&world, 0).unwrap(), "b");
}

#[test]
fn only_a_transferred_token_is_valid_on_both_sides_of_a_switch() {
    let world = World::new();
    let (node, old) = (world.node(), world.namespace("default"));
    let stage = |request| node.stage_locally(&request, "job", b"").unwrap();
    let issue = |name| {
        let scope = Some(TokenScope {
            namespace: "default".into(),
            namespace_id: world.namespace("default").id(),
            prefix: String::new(),
        });
        node.create_token_locally(Token {
            scope,
            ..token(name)
        })
        .unwrap();
    };
    let record = |name| {
        node.tokens()
            .with(|all| all.named(name).cloned())
            .unwrap()
            .unwrap()
    };
    let staged = vec![StagedNamespace {
        name: "default".into(),
        policy: Policy::default(),
        generation: Generation::FIRST,
        home: None,
        keeps_tokens: true,
    }];
    issue("kept");
    let earlier = record("kept");
    stage(StagingRequest::Create(staged.clone()));
    stage(StagingRequest::Switch(staged));
    issue("new");
    assert!(
        node.tokens()
            .is_issued_for(&earlier, &world.namespace("default"))
    );
    assert!(node.tokens().is_issued_for(&record("kept"), &old));
    assert!(!node.tokens().is_issued_for(&record("new"), &old));
}
