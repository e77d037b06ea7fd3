//! The kinds of data: how the test writes each one, and how it reads them through the API.

use std::path::{Path, PathBuf};

use ringwood_testkit::http;
use ringwood_testkit::ports::free_address;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::support::{Server, must, wait_for};
use crate::upgrade::redis_reply;

/// The namespace in which the server stores functions.
pub(super) const SCRIPTS: &str = "redis-scripts";
/// The namespace of the eventual sets.
const TAGS: &str = "tags";
/// An expiry time that is not a whole second.
const EXPIRES_AT: u64 = 4_000_000_000_123;
/// The size of a large value, which exceeds the default `limits.value_len` of 1 MiB.
const LARGE_LEN: usize = (1 << 20) + 77;
const STRONG: &str = "--mode strong";

/// A kind of data, which is a row of the table.
#[derive(Clone, Copy)]
pub(super) struct Kind {
    /// The name of the row in the manual.
    pub(super) title: &'static str,
    /// The namespaces that hold only this kind, so that each loss has one cause.
    pub(super) namespaces: &'static [Namespace],
    fill: fn(&Node, &str),
}

pub(super) struct Namespace {
    pub(super) name: &'static str,
    /// The options of `namespace create` that a user also gives a destination.
    options: &'static str,
}

const fn namespace(name: &'static str, options: &'static str) -> Namespace {
    Namespace { name, options }
}

pub(super) const VALUES: Kind = Kind {
    title: "Values",
    namespaces: &[namespace("values", ""), namespace("values-strong", STRONG)],
    fill: |node, name| {
        node.put(name, "text", "=1+1,\"é\"\r\n".as_bytes());
        node.put(name, "like-base64", b"disabled");
        node.put(name, "folder/binary", b"\0\xff\x1b");
        node.put(name, "empty", b"");
    },
};

pub(super) const TTLS: Kind = Kind {
    title: "TTLs",
    namespaces: &[namespace("ttls", ""), namespace("ttls-strong", STRONG)],
    fill: |node, name| {
        node.run(name, &format!("put k v --expires-at {EXPIRES_AT}"));
    },
};

pub(super) const TYPES: Kind = Kind {
    title: "Content types",
    namespaces: &[namespace("types", ""), namespace("types-strong", STRONG)],
    fill: |node, name| _ = node.run(name, "put k v --content-type text/x-note"),
};

pub(super) const LARGE: Kind = Kind {
    title: "Large values",
    namespaces: &[namespace("large", ""), namespace("large-strong", STRONG)],
    fill: |node, name| {
        let value = Vec::from_iter((0..251_u8).cycle().take(LARGE_LEN));
        node.put(name, "k", &value);
    },
};

pub(super) const LONG: Kind = Kind {
    title: "Long Redis strings",
    namespaces: &[namespace("redis-2", STRONG)],
    fill: |node, _| {
        let write = format!("SETRANGE k {} x", LARGE_LEN - 1);
        assert_eq!(
            node.redis(&["SELECT 2", &write]),
            format!("+OK :{LARGE_LEN}")
        );
    },
};

pub(super) const SIBLINGS: Kind = Kind {
    title: "Siblings",
    namespaces: &[namespace("siblings", "--conflicts siblings")],
    fill: |node, name| {
        node.put(name, "k", b"first");
        node.put(name, "k", b"second");
    },
};

pub(super) const COUNTERS: Kind = Kind {
    title: "Counters",
    namespaces: &[namespace("totals", "--conflicts pn-counter")],
    fill: |node, name| {
        node.run(name, "counter add k 5");
        node.run(name, "counter add k -- -12");
    },
};

pub(super) const SETS: Kind = Kind {
    title: "Sets",
    namespaces: &[namespace(TAGS, "--conflicts or-set")],
    fill: |node, name| {
        node.run(name, "set add k red green blue");
        node.run(name, "set remove k green");
    },
};

pub(super) const COLLECTIONS: Kind = Kind {
    title: "Redis collections",
    namespaces: &[namespace("redis", STRONG)],
    fill: |node, _| {
        let expire = format!("PEXPIREAT list {EXPIRES_AT}");
        let commands = [
            "HSET hash name Ada",
            "SADD set a b",
            "RPUSH list b a b",
            &expire,
            "ZADD zset 0.1 a -inf b",
            "XADD stream 5-1 name Ada",
            "XGROUP CREATE stream group 0",
        ];
        assert_eq!(node.redis(&commands), ":1 :2 :3 :1 :2 5-1 +OK");
    },
};

pub(super) const FIELD_TTLS: Kind = Kind {
    title: "TTLs of hash fields",
    namespaces: &[namespace("redis-1", STRONG)],
    fill: |node, _| {
        let expire = format!("HPEXPIREAT hash {EXPIRES_AT} FIELDS 1 a");
        let commands = ["SELECT 1", "HSET hash a 1 b 2", &expire];
        assert_eq!(node.redis(&commands), "+OK :2 :1");
    },
};

pub(super) const LEASES: Kind = Kind {
    title: "Keys with a lease",
    namespaces: &[namespace("leases", STRONG)],
    fill: |node, name| {
        let lease = node.run(name, "lease grant 30d --for-key k");
        node.run(name, &format!("put k v --lease {}", lease.trim()));
    },
};

pub(super) const FUNCTIONS: Kind = Kind {
    title: "Redis functions",
    namespaces: &[namespace(SCRIPTS, STRONG)],
    fill: |node, _| {
        let code = r"#!lua name=lib\nredis.register_function('seven', function() return 7 end)";
        assert_eq!(node.redis(&[&format!("FUNCTION LOAD \"{code}\"")]), "lib");
    },
};

pub(super) const POLICIES: Kind = Kind {
    title: "The policy of a namespace",
    namespaces: &[namespace("policy", "")],
    fill: |node, name| {
        let limits = "--default-ttl 1h --bytes-max 1GiB --value-len-max 1KiB";
        must(
            &node.server,
            &format!("namespace set {name} {limits} --durability buffered"),
        );
        node.run(name, "put k v --ttl never");
    },
};

impl Kind {
    pub(super) fn write(&self, node: &Node) {
        for namespace in self.namespaces {
            node.create(namespace);
            (self.fill)(node, namespace.name);
        }
    }
}

/// What a node holds in one namespace, without the versions that every copy changes.
#[derive(Debug)]
pub(super) struct Contents {
    pub(super) policy: Value,
    pub(super) data: Vec<Value>,
}

/// A standalone node with a Redis listener.
pub(super) struct Node {
    pub(super) server: Server,
    pub(super) data_dir: PathBuf,
    redis: String,
}

impl Node {
    pub(super) fn start(data_dir: &Path) -> Self {
        let redis = free_address().unwrap().to_string();
        Self {
            server: Server::start_with(data_dir, &["--resp-listen", &redis]),
            data_dir: data_dir.to_owned(),
            redis,
        }
    }

    pub(super) fn create(&self, namespace: &Namespace) {
        let words = format!("namespace create {} {}", namespace.name, namespace.options);
        must(&self.server, words.trim_end());
    }

    pub(super) fn read(&self, namespace: &str) -> Contents {
        let base = format!("/v1/namespaces/{namespace}");
        let mut page = self.get_json(&format!("{base}/kv"));
        let entries = page["items"].as_array_mut().unwrap().iter_mut();
        let mut data = Vec::from_iter(entries.map(|entry| self.complete(&base, entry.take())));
        if namespace == TAGS {
            data = data.iter().flat_map(set_elements).collect();
            data.sort_by_key(Value::to_string);
        } else if namespace == SCRIPTS {
            data.push(
                self.redis(&["FUNCTION LIST WITHCODE", "FCALL seven 0"])
                    .into(),
            );
        }
        let policy = self.get_json(&base)["policy"].take();
        Contents { policy, data }
    }

    /// Replaces the references in an entry of a scan with the data that they stand for.
    fn complete(&self, base: &str, mut entry: Value) -> Value {
        let key = entry["key"].as_str().unwrap_or_default().to_owned();
        if entry["size"].is_u64() || entry["type"] == "string" {
            // A Redis snapshot turns a large value into a long string, which clients read alike.
            let digest = Sha256::digest(self.get(&format!("{base}/raw/{key}")));
            entry["value"] = format!("{:02x?}", &digest[..]).into();
            let fields = entry.as_object_mut().unwrap();
            fields.retain(|name, _| !["size", "type", "encoding"].contains(&name.as_str()));
        } else if entry["type"].is_string() {
            let mut part = self.get_json(&format!("{base}/collections/{key}?encoding=utf8"));
            entry["elements"] = part["elements"].take();
        }
        if let Some(id) = entry["lease"].as_str() {
            let lease = self.get_json(&format!("{base}/leases/{id}"));
            entry["lease"] = json!({"ttl": lease["ttl"], "keys": lease["keys"]});
        }
        remove_versions(&mut entry);
        entry
    }

    fn get_json(&self, path: &str) -> Value {
        serde_json::from_slice(&self.get(path)).unwrap()
    }

    /// Sends a `GET` request. A node that has just started may have to elect its leaders first.
    fn get(&self, path: &str) -> Vec<u8> {
        let send = || http::send("GET", &self.server.url, path, b"").ok();
        let (status, body) = wait_for(|| send().filter(|(status, _)| *status < 500));
        assert_eq!(status, 200, "{path}: {}", String::from_utf8_lossy(&body));
        body
    }

    fn run(&self, namespace: &str, words: &str) -> String {
        must(&self.server, &format!("-n {namespace} {words}")).out
    }

    fn put(&self, namespace: &str, key: &str, value: &[u8]) {
        let arguments = ["-n", namespace, "put", key, "--file", "-"];
        self.server.run_with(&arguments, value).assert_ok();
    }

    fn redis(&self, commands: &[&str]) -> String {
        redis_reply(&self.redis, &commands.join("\r\n"))
    }
}

/// Returns the elements in an entry as `KEY\0ELEMENT`. A scan lists an eventual set in that form, and a
/// Redis snapshot turns it into one collection.
fn set_elements(entry: &Value) -> Vec<Value> {
    let key = entry["key"].as_str().unwrap();
    let of_collection = |element: &Value| format!("{key}\0{}", element["value"].as_str().unwrap());
    match entry["elements"].as_array() {
        Some(elements) => Vec::from_iter(elements.iter().map(of_collection).map(Value::from)),
        None => vec![key.into()],
    }
}

fn remove_versions(entry: &mut Value) {
    let changing = [
        "version",
        "context",
        "ttl",
        "revision",
        "create_revision",
        "version_count",
    ];
    let fields = entry.as_object_mut().unwrap();
    fields.retain(|name, _| !changing.contains(&name.as_str()));
    if let Some(Value::Array(siblings)) = fields.get_mut("values") {
        siblings.iter_mut().for_each(remove_versions);
        siblings.sort_by_key(Value::to_string);
    }
}
