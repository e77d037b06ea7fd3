//! Tests of the stored format and the validation of policies, and of the contracts that repeat the fields.

use ringwood_lsm::Durability;
use ringwood_types::Routing;
use serde_json::json;

use super::*;
use crate::error::NodeError;
use crate::namespace::quota::REQUESTS_PER_SECOND_MAX;

#[test]
fn a_policy_is_read_back_and_defaults_fill_in() {
    let policy = Policy {
        routing: Routing::Before(b'/'),
        default_ttl: Some(60),
        durability: Durability::Buffered,
        ..Policy::default()
    };
    let json = serde_json::to_string(&policy).unwrap();
    assert_eq!(serde_json::from_str::<Policy>(&json).unwrap(), policy);
    assert_eq!(
        serde_json::from_str::<Policy>("{}").unwrap(),
        Policy::default()
    );
    assert!(serde_json::from_str::<Policy>(r#"{"ttl":3}"#).is_err());
}

#[test]
fn policy_without_default_levels_has_the_format_of_older_releases() {
    let change = |policy: &Policy, json| policy.changed(&serde_json::from_str(json).unwrap());
    let set = change(&Policy::default(), r#"{"read_consistency":"one"}"#);
    assert_eq!(set.read_consistency, Some(DefaultLevel::One));
    let unset = change(&set, r#"{"read_consistency":null}"#);
    assert_eq!(
        serde_json::to_string(&unset).unwrap(),
        r#"{"mode":"eventual","replicas":1,"conflicts":"lww","routing":"whole-key","default_ttl":null,"durability":"synced","sloppy":false,"value_len_max":null,"requests_per_second":null,"bytes_max":null}"#
    );
}

#[test]
fn unsupported_policy_error_names_the_field() {
    let refused = |policy: Policy| match policy.check() {
        Err(NodeError::UnsupportedPolicy { field, .. }) => field,
        other => panic!("{other:?}"),
    };
    let policy = Policy::default;
    policy().check().unwrap();
    for (json, field) in [
        (r#"{"shards":2}"#, "shards"),
        (r#"{"evict":true}"#, "evict"),
        (r#"{"auto_split":true}"#, "auto_split"),
        (r#"{"partitioning":"range"}"#, "partitioning"),
        (r#"{"mode":"strong","shards_max":4}"#, "shards_max"),
        (
            r#"{"mode":"strong","auto_split":true,"shards_max":0}"#,
            "shards_max",
        ),
        (
            r#"{"mode":"strong","auto_split":true,"split_bytes":9}"#,
            "split_bytes",
        ),
        (
            r#"{"mode":"strong","partitioning":"range","shards":2}"#,
            "shards",
        ),
        (r#"{"history_seconds":2}"#, "history_seconds"),
        (r#"{"keep_versions_seconds":2}"#, "keep_versions_seconds"),
        (r#"{"mode":"strong","shards":0}"#, "shards"),
        (r#"{"mode":"strong","shards":3}"#, "shards"),
        (r#"{"mode":"strong","shards":8192}"#, "shards"),
        (r#"{"mode":"strong","shards":65536}"#, "shards"),
        (
            r#"{"mode":"strong","history_seconds":2592001}"#,
            "history_seconds",
        ),
        (r#"{"mode":"strong","conflicts":"siblings"}"#, "conflicts"),
        (r#"{"mode":"strong","sloppy":true}"#, "sloppy"),
        (
            r#"{"mode":"strong","write_consistency":"one"}"#,
            "write_consistency",
        ),
    ] {
        assert_eq!(refused(serde_json::from_str(json).unwrap()), field);
    }
    for replicas in [0, 2, 3] {
        let replicated = Policy {
            replicas,
            ..policy()
        };
        assert_eq!(refused(replicated), "replicas");
    }
    let scattered = Policy {
        conflicts: ConflictPolicy::OrSet,
        ..policy()
    };
    assert_eq!(refused(scattered.clone()), "routing");
    scattered.normalized().check().unwrap();
    let fading = Policy {
        conflicts: ConflictPolicy::GCounter,
        default_ttl: Some(1),
        ..policy()
    };
    assert_eq!(refused(fading), "default_ttl");
    let shrinking = Policy {
        conflicts: ConflictPolicy::GSet,
        default_ttl: Some(1),
        ..policy()
    };
    assert_eq!(refused(shrinking.normalized()), "default_ttl");
    for ttl in [0, TTL_SECONDS_MAX.unsigned_abs() + 1, u64::MAX] {
        let expiring = Policy {
            default_ttl: Some(ttl),
            ..policy()
        };
        assert_eq!(refused(expiring), "default_ttl");
    }
    for rate in [0, REQUESTS_PER_SECOND_MAX + 1] {
        let limited = Policy {
            requests_per_second: Some(rate),
            ..policy()
        };
        assert_eq!(refused(limited), "requests_per_second");
    }
    let without_room = Policy {
        bytes_max: Some(0),
        ..policy()
    };
    assert_eq!(refused(without_room), "bytes_max");
}

#[test]
fn policy_change_distinguishes_null_from_absent() {
    let policy = Policy {
        default_ttl: Some(5),
        value_len_max: Some(9),
        ..Policy::default()
    };
    let change: PolicyChange =
        serde_json::from_str(r#"{"default_ttl":null,"durability":"buffered"}"#).unwrap();
    let changed = policy.changed(&change);
    assert_eq!(changed.default_ttl, None);
    assert_eq!(changed.durability, Durability::Buffered);
    assert_eq!(changed.value_len_max, Some(9));
    assert!(serde_json::from_str::<PolicyChange>(r#"{"mode":"strong"}"#).is_err());
}

#[test]
fn each_field_accepts_the_values_of_its_kind() {
    for field in Policy::FIELDS.iter().filter(|field| field.is_option()) {
        let values = match field.kind {
            FieldKind::Switch => vec![json!(true)],
            FieldKind::Choice(names) => names.iter().map(|name| json!(name)).collect(),
            FieldKind::Text => vec![json!("braces")],
            _ => vec![json!(2)],
        };
        for value in values {
            let body = json!({ field.name: value }).to_string();
            let policy: Policy = serde_json::from_str(&body).expect(&body);
            let change = serde_json::from_str::<PolicyChange>(&body);
            assert_eq!(change.is_ok(), field.is_editable(), "{body}");
            if let Ok(change) = change {
                assert!(change.fields().map(|one| one.name).eq([field.name]));
                assert_eq!(Policy::default().changed(&change), policy);
            }
        }
    }
}

#[test]
fn hand_written_contracts_have_every_option() {
    const PROTO: &str = "crates/proto/proto/ringwood/v1/namespace.proto";
    const SDK: &str = "crates/client/src/admin.rs";
    const MANUAL: &str = "docs/concepts/keys-and-namespaces.md";
    let mut missing = Vec::new();
    for (path, start, end, entry) in [
        (PROTO, "message NamespacePolicy", "\n}", " NAME = "),
        (SDK, "impl PolicySpec", "\n}", "with(\"NAME\""),
        (SDK, "pub struct Policy {", "\n}", "pub NAME:"),
        (MANUAL, "these policy fields", "\n#", "`NAME`"),
    ] {
        let file = format!("{}/../../{path}", env!("CARGO_MANIFEST_DIR"));
        let text = std::fs::read_to_string(file).unwrap();
        let text = text.replace("default_ttl_seconds", "default_ttl");
        let (section, _) = text[text.find(start).unwrap()..].split_once(end).unwrap();
        // The SDK does not set `replicas`, which has only one valid value.
        let is_expected = |field: &&PolicyField| field.is_option() && field.name != "replicas";
        for PolicyField { name, .. } in Policy::FIELDS.iter().filter(is_expected) {
            if !section.contains(&entry.replace("NAME", name)) {
                missing.push(format!("add `{name}` to {path}, below {start:?}"));
            }
        }
    }
    assert!(missing.is_empty(), "{}", missing.join("\n"));
}
