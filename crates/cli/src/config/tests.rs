//! Tests of loading and validating the configuration.

use super::*;
use crate::config::units::{ByteRate, Bytes, Span};

fn set(settings: &[&str]) -> Result<Loaded, ConfigError> {
    let set = settings.iter().map(|one| (*one).to_owned()).collect();
    Sources {
        set,
        ..Sources::default()
    }
    .load()
}

#[test]
fn defaults_are_what_the_node_and_the_server_have_by_themselves() {
    let config = set(&[]).unwrap().check().unwrap();
    let (mut node, server) = (NodeConfig::new("ringwood-data"), ServerConfig::default());
    node.on_rest = config.node.on_rest; // a function has no equal
    assert_eq!(format!("{:?}", config.node), format!("{node:?}"));
    assert_eq!(format!("{:?}", config.server), format!("{server:?}"));
}

#[test]
fn hosts_are_given_as_a_list_as_text_or_one_by_one() {
    let hosts = |sources: Sources| {
        sources
            .load()
            .unwrap()
            .check()
            .unwrap()
            .server
            .allowed_hosts
    };
    let both = ["a.example".to_owned(), "b.example".to_owned()];
    let flags = Sources {
        allowed_host: both.to_vec(),
        ..Sources::default()
    };
    assert_eq!(hosts(flags), both);
    for text in ["a.example, b.example", r#"["a.example", "b.example"]"#] {
        let setting = format!("http.allowed_hosts={text}");
        let config = set(&[&setting]).unwrap().check().unwrap();
        assert_eq!(config.server.allowed_hosts, both, "{text}");
    }
    let none = set(&["http.allowed_hosts=none"]).unwrap().check().unwrap();
    assert!(none.server.allowed_hosts.is_empty());
}

#[test]
fn unknown_keys_are_refused_with_a_suggestion() {
    for (wrong, right) in [
        ("storage.memroy_budget=1", "storage.memory_budget"),
        ("memory_budget=1", "storage.memory_budget"),
        ("lisen=1", "listen"),
    ] {
        let error = set(&[wrong]).unwrap_err().to_string();
        assert!(error.contains("flag --set"), "{error}");
        assert!(
            error.contains(&format!("did you mean {right:?}?")),
            "{error}"
        );
    }
    let error = set(&["zebra=1"]).unwrap_err().to_string();
    assert!(error.contains("config show"), "{error}");
}

#[test]
fn values_that_do_not_fit_name_their_key() {
    for bad in [
        "storage.memory_budget=lots",
        "listen=here",
        "limits.connections=-1",
        "log.format=xml",
        "http=[none]",
        "log=[info, json]",
    ] {
        let key = bad.split('=').next().unwrap();
        let error = set(&[bad]).unwrap_err().to_string();
        assert!(error.starts_with(key), "{error}");
    }
    for bad in [
        "storage.compression=zip",
        "storage.bottom_compression=zstd:40",
    ] {
        let error = set(&[bad]).unwrap().check().unwrap_err().to_string();
        assert!(error.contains("is no compression"), "{error}");
    }
    assert!(matches!(set(&["x"]), Err(ConfigError::NoSetting(_))));
}

#[test]
fn what_the_node_and_the_server_refuse_is_refused_beforehand_by_its_key() {
    for bad in [
        "storage.memory_budget=64KiB",
        "storage.log_segment_len=5000",
        "storage.open_tables_max=1",
        "storage.clock_leap_max=10ms",
        "storage.block_len=1MiB",
        "storage.table_len=1KiB",
        "storage.filter_bits_per_key=33",
        "limits.value_len=1GiB",
        "limits.value_len=16MiB",
        "limits.connections=0",
        "limits.requests=0",
        "limits.batch_len=0",
        "limits.body_bytes=0",
        "limits.answer_bytes=0",
        "limits.batch_items=0",
        "limits.page_items=0",
        "limits.namespaces=0",
        "listen=0.0.0.0:7400",
        "http.allowed_hosts=a.example:80",
        "log.filter=ringwood=loud",
    ] {
        let key = bad.split('=').next().unwrap();
        let error = set(&[bad]).unwrap().check().unwrap_err().to_string();
        assert!(
            error.starts_with(&format!("{key} in flag --set:")),
            "{error}"
        );
    }
}

#[test]
fn every_number_has_its_limits_and_they_are_told() {
    let loaded = set(&[]).unwrap();
    let effective = Value::serialize(&loaded.raw).unwrap();
    let mut all = Vec::new();
    flatten("", &effective, &mut |key, value| {
        let is_number = match value {
            Value::String(_, text) => {
                text.parse::<Bytes>().is_ok()
                    || text.parse::<ByteRate>().is_ok()
                    || text.parse::<Span>().is_ok()
            }
            other => other.to_num().is_some(),
        };
        if is_number {
            all.push(key.to_owned());
        }
    });
    let mut limited: Vec<_> = numbers(&loaded.raw).iter().map(|one| one.key).collect();
    all.sort_unstable();
    limited.sort_unstable();
    assert_eq!(all, limited);
    for (bad, told) in [
        ("grace=3d", "0ms to 1d"),
        ("cluster.weight=0", "1 to 1000000"),
        ("storage.background_threads=0", "1 to 256"),
        ("storage.background_rate=1B/s", "0, or 64KiB/s to 1TiB/s"),
        ("storage.table_len=2GiB", "4KiB to 1GiB"),
        ("limits.batch_len=1", "4KiB to 1GiB"),
        ("limits.answer_bytes=1", "64KiB to 4GiB"),
        ("limits.body_bytes=1", "64KiB to 4GiB"),
        ("limits.request_timeout=0", "100ms to 1d"),
        ("limits.idle_timeout=0", "1s to 1d"),
        ("limits.value_len=0", "1B to 16776933B"),
        ("limits.page_items=100000000000", "1 to 1000000"),
    ] {
        let (key, _) = bad.split_once('=').unwrap();
        let error = set(&[bad]).unwrap().check().unwrap_err().to_string();
        assert_eq!(error, format!("{key} in flag --set: must be {told}"));
    }
}

#[test]
fn the_longest_value_can_be_stored_and_is_told() {
    for (segment, longest) in [("64MiB", 16_776_933), ("4MiB", 2_093_056), ("16KiB", 4096)] {
        let segment = format!("storage.log_segment_len={segment}");
        let with = |len: u64| {
            set(&[&segment, &format!("limits.value_len={len}")])
                .unwrap()
                .check()
        };
        with(longest).unwrap();
        let error = with(longest + 1).unwrap_err().to_string();
        assert!(
            error.starts_with("limits.value_len in flag --set:"),
            "{error}"
        );
        assert!(
            error.contains(&format!("at most {longest} bytes")),
            "{error}"
        );
    }
    let error = set(&["storage.log_segment_len=1MiB"])
        .unwrap()
        .check()
        .unwrap_err();
    assert!(
        error
            .to_string()
            .contains("storage.log_segment_len is 1MiB"),
        "{error}"
    );
}

#[test]
fn the_reference_has_every_key_with_its_default() {
    let page = include_str!("../../../../docs/configuration.md");
    let loaded = set(&[]).unwrap();
    let numbers = numbers(&loaded.raw);
    for Setting { key, value, .. } in loaded.settings(false) {
        let number = numbers.iter().find(|number| number.key == key);
        let possible = number.map_or_else(String::new, |number| format!(" {number}"));
        let row = format!("| `{key}` | `{value}` |{possible} |");
        assert!(page.contains(&row), "configuration.md lacks: {row}");
    }
    let known = keys::keys();
    for line in page.lines().filter(|line| line.starts_with("| `")) {
        let key = line.split('`').nth(1).unwrap();
        assert!(
            known.iter().any(|known| known == key),
            "configuration.md has {key}"
        );
    }
}
