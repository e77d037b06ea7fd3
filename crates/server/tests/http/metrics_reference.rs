//! Generates `docs/reference/metrics.md` from the `/metrics` output of running nodes.
//!
//! Some metrics appear only after an event, such as a scrub, a backup or a quorum failure. The
//! test causes those events, and scrapes until every metric name in the source code has a sample. A
//! new metric therefore cannot be missing from the page.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use ringwood_lsm::EncryptionKey;
use ringwood_server::Tokens;
use ringwood_service::tls::Mode;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::client::Client;
use crate::members::{self, Whole};
use crate::tls::TestCa;
use crate::{Running, config_with_tokens, resp};

const INTRODUCTION: &str = "\
<!-- Generated from the HELP texts in the code. Update it with `RINGWOOD_UPDATE_DOCS=1 cargo test -p ringwood-server metrics_reference`. -->

# Metrics

`GET /metrics` returns these metrics in the Prometheus text format. Each node reports its own values, and counters
start at zero when the node starts. A metric with labels has a sample only for the label values that have occurred.
[Monitoring](../operations/monitoring.md) explains which metrics to alert on.
";

/// A member heals between two scrapes, so the labels of this metric come from the standalone node.
const HEALING: &str = "ringwood_healing_file";

/// Only a node that checks tokens has samples of this metric.
const TOKENS: &str = "ringwood_token_expiry_timestamp_seconds";

/// One metric family of a scrape.
#[derive(Clone, Debug, Default)]
struct Family {
    kind: String,
    help: String,
    labels: BTreeSet<String>,
    /// The value of the last sample, if there is one.
    value: Option<String>,
}

type Families = BTreeMap<String, Family>;

#[tokio::test]
#[allow(clippy::disallowed_methods)] // the page is a file of the repository, not node data
async fn reference_page_lists_every_metric() {
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut names = BTreeSet::new();
    for name in ["admin", "server", "service"] {
        collect_metric_names(&crates.join(name).join("src"), &mut names);
    }
    let standalone = Running::with(TestCa::new().server(Mode::Optional)).await;
    let on_standalone = scrape_with_damage(&standalone).await;
    standalone.stop().await;
    let mut on_member = scrape_member(&names).await;
    on_member
        .get_mut(HEALING)
        .unwrap()
        .clone_from(&on_standalone[HEALING]);
    on_member.insert(TOKENS.to_owned(), scrape_token_in_use().await);

    assert!(on_member.keys().eq(&names), "a name is not a plain literal");
    for name in [
        "ringwood_build_info",
        "process_resident_memory_bytes",
        "process_open_fds",
    ] {
        assert_ne!(on_standalone[name].value.as_deref().unwrap(), "0");
    }

    let page = render(&on_member, &on_standalone);
    let path = crates.join("../docs/reference/metrics.md");
    if std::env::var_os("RINGWOOD_UPDATE_DOCS").is_some_and(|value| value == "1") {
        fs::write(&path, &page).unwrap();
    }
    assert!(
        fs::read_to_string(&path).is_ok_and(|committed| committed == page),
        "docs/reference/metrics.md is stale; run this test with RINGWOOD_UPDATE_DOCS=1"
    );
}

/// Adds every string literal of the form `"ringwood_…"` or `"process_…"` outside the unit tests
/// under `directory`.
fn collect_metric_names(directory: &Path, names: &mut BTreeSet<String>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.file_stem().is_some_and(|stem| stem == "tests") {
            continue;
        }
        if path.is_dir() {
            collect_metric_names(&path, names);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let source = fs::read_to_string(&path).unwrap();
            let code = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
            let is_name = |text: &&str| {
                (text.starts_with("ringwood_") || text.starts_with("process_"))
                    && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
            };
            names.extend(code.split('"').filter(is_name).map(str::to_owned));
        }
    }
}

/// Damages the first block of all tables, and scrapes the node once it has reported that.
#[allow(clippy::disallowed_methods)] // the damage must bypass the engine
async fn scrape_with_damage(standalone: &Running) -> Families {
    let engine = standalone.node.engine();
    engine.flush().unwrap();
    for entry in fs::read_dir(standalone.directory.path()).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|end| end == "sst") {
            let mut bytes = fs::read(&path).unwrap();
            bytes[60] ^= 1;
            fs::write(&path, bytes).unwrap();
            engine.suspect_file(&path);
        }
    }
    let deadline = Instant::now() + Duration::from_secs(60);
    while standalone.node.damage().files.is_empty() {
        assert!(Instant::now() < deadline, "the damage is not reported");
        sleep(Duration::from_millis(50)).await;
    }
    scrape(standalone.address).await
}

async fn scrape_token_in_use() -> Family {
    const ROOT: &str = "0123456789abcdef0123456789abcdef";
    let tokens = Tokens::parse(ROOT.as_bytes()).unwrap();
    let server = Running::with(config_with_tokens(tokens)).await;
    let mut client = Client::connect(server.address).await;
    let body = json!({"name": "app", "role": "monitor", "expires_in": 3600}).to_string();
    let bearer = format!("Bearer {ROOT}");
    let headers = [
        ("Authorization", &*bearer),
        ("Content-Type", "application/json"),
    ];
    let created = client
        .call("POST", "/v1/tokens", &headers, body.as_bytes())
        .await;
    let bearer = format!("Bearer {}", created.json()["token"].as_str().unwrap());
    let response = client
        .call("GET", "/metrics", &[("Authorization", &bearer)], b"")
        .await;
    let family = parse(response.body).remove(TOKENS).unwrap();
    assert!(family.value.is_some());
    family
}

/// Runs a cluster of two nodes until one of them has a sample of every metric in `names`.
async fn scrape_member(names: &BTreeSet<String>) -> Families {
    let (ca, mut member) = (TestCa::new(), members::config("n1", None));
    member.tls = Some(ca.peer(Mode::Optional));
    let key = Some(EncryptionKey::generate());
    let first = Whole::with_key(member, ca.server(Mode::Optional), key).await;
    first.must("settings", json!({"replicas": 2})).await;
    let _second = Whole::start("n2", Some(&first)).await;
    first.must("rebalance", json!({})).await;
    first
        .until(|summary| summary["partitions_under_replicated"] == 0 && summary["moves"] == 0)
        .await;
    first.must("repair", json!({})).await;
    let window = json!({"node": "n2", "seconds": 600, "force": true});
    first.must("maintenance", window).await;

    let mut client = Client::connect(first.address).await;
    let strong = json!({"name": "locks", "policy": {"mode": "strong", "bytes_max": 1 << 30}});
    client.create_namespace(&strong).await;
    let path = "/v1/namespaces/locks/role";
    let role = json!({"state": "standby", "feeder": "mirror", "urls": [], "is_loading": false});
    let body = json!({"expected": client.get(path).await.json()["current"], "role": role});
    assert_eq!(client.json("PUT", path, &body).await.status, 200);
    let mut redis = resp::Redis::connect(first.resp_address).await;
    redis.fails("SELECT missing", "ERR").await;
    let target = tempfile::tempdir().unwrap();
    let url = format!("file://{}", target.path().display());
    let schedule = json!({"allow_plain": true, "url": url, "every": 600, "keep_for": 3600});
    let started = client.json("PUT", "/v1/backups/schedule", &schedule).await;
    assert_eq!(started.status, 200, "{}", started.json());
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        // The first put calls the peer. The second one fails for lack of a third replica.
        client.put("/kv/key?w=2", b"value").await;
        client.put("/kv/key?w=3", b"value").await;
        let families = scrape(first.address).await;
        let has_sample = |name: &String| {
            families
                .get(name)
                .is_some_and(|one| one.value.is_some() || name == TOKENS)
        };
        let missing: Vec<_> = names.iter().filter(|name| !has_sample(name)).collect();
        if missing.is_empty() {
            return families;
        }
        assert!(Instant::now() < deadline, "no samples of {missing:?}");
        sleep(Duration::from_millis(100)).await;
    }
}

async fn scrape(address: SocketAddr) -> Families {
    let response = Client::connect(address).await.get("/metrics").await;
    parse(response.body)
}

fn parse(page: Vec<u8>) -> Families {
    let text = String::from_utf8(page).unwrap();
    let mut families = Families::new();
    for block in text.split("# HELP ").skip(1) {
        let mut lines = block.lines();
        let (name, help) = lines.next().unwrap().split_once(' ').unwrap();
        let (_, kind) = lines.next().unwrap().rsplit_once(' ').unwrap();
        let mut family = Family {
            kind: kind.to_owned(),
            help: help.to_owned(),
            ..Family::default()
        };
        for sample in lines {
            let (series, value) = sample.rsplit_once(' ').unwrap();
            let pairs = series.split(['{', ',']).skip(1);
            let labels = pairs.filter_map(|pair| Some(pair.split_once('=')?.0));
            // Every histogram has the bucket label `le`.
            let labels = labels.filter(|label| *label != "le");
            family.labels.extend(labels.map(str::to_owned));
            family.value = Some(value.to_owned());
        }
        let duplicate = families.insert(name.to_owned(), family);
        assert!(duplicate.is_none(), "{name} is declared twice");
    }
    families
}

fn render(on_member: &Families, on_standalone: &Families) -> String {
    let mut page = INTRODUCTION.to_owned();
    for (title, is_on_standalone) in [("All nodes", true), ("Cluster members only", false)] {
        writeln!(page, "\n## {title}\n").unwrap();
        page.push_str("| Metric | Type | Labels | Description |\n|---|---|---|---|\n");
        for (name, family) in on_member {
            if on_standalone.contains_key(name) == is_on_standalone {
                let labels: Vec<_> = family.labels.iter().map(|one| format!("`{one}`")).collect();
                let (kind, labels, help) = (&family.kind, labels.join(", "), &family.help);
                writeln!(page, "| `{name}` | {kind} | {labels} | {help} |").unwrap();
            }
        }
    }
    page
}
