//! The route table. The router matches requests against it, and the OpenAPI document is generated
//! from it.
//!
//! A new operation needs a row in `action` and a [`Resource`] here. The compiler then asks for its
//! handler in `handlers::dispatch` and its description in `openapi::operations`.

mod action;

use hyper::Method;

pub(crate) use self::action::Action;

/// A group of paths that support the same methods.
///
/// A path consists of literal segments, `{ns}`, `{id}` and `{name}` for one segment each, and
/// `{key}` for the rest of the path including slashes.
pub(crate) struct Resource {
    pub(crate) paths: &'static [&'static str],
    pub(crate) methods: &'static [(Method, Action)],
}

/// The first match wins, so more specific paths come first.
pub(crate) const RESOURCES: &[Resource] = &[
    Resource {
        paths: &["/kv/{key}", "/v1/namespaces/{ns}/raw/{key}"],
        methods: &[
            (Method::GET, Action::RawGet),
            (Method::PUT, Action::RawPut),
            (Method::DELETE, Action::RawDelete),
        ],
    },
    Resource {
        paths: &[
            "/v1/kv",
            "/v1/namespaces/{ns}/kv",
            "/api/v1/kv",
            "/api/v1/keys",
        ],
        methods: &[(Method::GET, Action::Scan)],
    },
    // Under `/api/v1/kv`, `range` and `batch` are special for one method each. For the other
    // methods they are ordinary keys.
    Resource {
        paths: &["/api/v1/kv/range"],
        methods: &[
            (Method::GET, Action::Scan),
            (Method::PUT, Action::JsonPut),
            (Method::DELETE, Action::JsonDelete),
        ],
    },
    Resource {
        paths: &["/api/v1/kv/batch"],
        methods: &[
            (Method::POST, Action::Batch),
            (Method::GET, Action::JsonGet),
            (Method::PUT, Action::JsonPut),
            (Method::DELETE, Action::JsonDelete),
        ],
    },
    Resource {
        paths: &[
            "/v1/kv/{key}",
            "/v1/namespaces/{ns}/kv/{key}",
            "/api/v1/kv/{key}",
            "/api/v1/keys/{key}",
        ],
        methods: &[
            (Method::GET, Action::JsonGet),
            (Method::PUT, Action::JsonPut),
            (Method::DELETE, Action::JsonDelete),
        ],
    },
    Resource {
        paths: &["/v1/batch", "/v1/namespaces/{ns}/batch"],
        methods: &[(Method::POST, Action::Batch)],
    },
    Resource {
        paths: &["/v1/counters/{key}", "/v1/namespaces/{ns}/counters/{key}"],
        methods: &[
            (Method::GET, Action::CounterGet),
            (Method::POST, Action::CounterIncrement),
            (Method::DELETE, Action::CounterDelete),
        ],
    },
    Resource {
        paths: &["/v1/sets/{key}", "/v1/namespaces/{ns}/sets/{key}"],
        methods: &[
            (Method::GET, Action::SetGet),
            (Method::POST, Action::SetChange),
        ],
    },
    Resource {
        paths: &["/v1/namespaces/{ns}/txn"],
        methods: &[(Method::POST, Action::Txn)],
    },
    Resource {
        paths: &["/v1/namespaces/{ns}/collections/{key}"],
        methods: &[
            (Method::GET, Action::CollectionGet),
            (Method::PUT, Action::CollectionPut),
        ],
    },
    Resource {
        paths: &["/v1/namespaces/{ns}/watch"],
        methods: &[(Method::GET, Action::Watch)],
    },
    Resource {
        paths: &["/v1/namespaces/{ns}/leases"],
        methods: &[(Method::POST, Action::LeaseGrant)],
    },
    Resource {
        paths: &["/v1/namespaces/{ns}/leases/{id}"],
        methods: &[
            (Method::GET, Action::LeaseGet),
            (Method::DELETE, Action::LeaseRevoke),
        ],
    },
    Resource {
        paths: &["/v1/namespaces/{ns}/leases/{id}/keep-alive"],
        methods: &[(Method::POST, Action::LeaseKeepAlive)],
    },
    Resource {
        paths: &["/v1/namespaces/{ns}/locks/{key}"],
        methods: &[
            (Method::POST, Action::LockAcquire),
            (Method::DELETE, Action::LockRelease),
        ],
    },
    Resource {
        paths: &["/v1/namespaces"],
        methods: &[
            (Method::GET, Action::NamespaceList),
            (Method::POST, Action::NamespaceCreate),
        ],
    },
    Resource {
        paths: &["/v1/namespaces/{ns}"],
        methods: &[
            (Method::GET, Action::NamespaceGet),
            (Method::PUT, Action::NamespaceSet),
            (Method::DELETE, Action::NamespaceDrop),
        ],
    },
    Resource {
        paths: &["/v1/namespaces/{ns}/home"],
        methods: &[(Method::POST, Action::NamespaceHome)],
    },
    Resource {
        paths: &["/v1/tokens"],
        methods: &[
            (Method::GET, Action::TokenList),
            (Method::POST, Action::TokenCreate),
        ],
    },
    Resource {
        paths: &["/v1/tokens/{name}"],
        methods: &[(Method::DELETE, Action::TokenRevoke)],
    },
    Resource {
        paths: &["/v1/whoami"],
        methods: &[(Method::GET, Action::WhoAmI)],
    },
    Resource {
        paths: &["/v1/cluster"],
        methods: &[(Method::GET, Action::ClusterGet)],
    },
    Resource {
        paths: &["/v1/cluster/nodes"],
        methods: &[(Method::GET, Action::ClusterNodes)],
    },
    Resource {
        paths: &["/v1/cluster/partitions"],
        methods: &[(Method::GET, Action::ClusterPartitions)],
    },
    Resource {
        paths: &["/v1/cluster/ring"],
        methods: &[(Method::GET, Action::ClusterRing)],
    },
    Resource {
        paths: &["/v1/cluster/regions"],
        methods: &[(Method::GET, Action::ClusterRegions)],
    },
    Resource {
        paths: &["/v1/cluster/regions/{name}/remove"],
        methods: &[(Method::POST, Action::ClusterRemoveRegion)],
    },
    Resource {
        paths: &["/v1/cluster/shards"],
        methods: &[(Method::GET, Action::ClusterShards)],
    },
    Resource {
        paths: &["/v1/cluster/moves"],
        methods: &[(Method::GET, Action::ClusterMoves)],
    },
    Resource {
        paths: &["/v1/cluster/hot-keys"],
        methods: &[(Method::GET, Action::ClusterHotKeys)],
    },
    Resource {
        paths: &["/v1/cluster/history"],
        methods: &[(Method::GET, Action::ClusterHistory)],
    },
    Resource {
        paths: &["/v1/cluster/quotas"],
        methods: &[(Method::GET, Action::ClusterQuotas)],
    },
    Resource {
        paths: &["/v1/cluster/where"],
        methods: &[(Method::GET, Action::ClusterWhere)],
    },
    Resource {
        paths: &["/v1/cluster/plan"],
        methods: &[(Method::POST, Action::ClusterPlan)],
    },
    Resource {
        paths: &["/v1/cluster/apply"],
        methods: &[(Method::POST, Action::ClusterApply)],
    },
    Resource {
        paths: &["/v1/cluster/leave"],
        methods: &[(Method::POST, Action::ClusterLeave)],
    },
    Resource {
        paths: &["/v1/cluster/remove"],
        methods: &[(Method::POST, Action::ClusterRemove)],
    },
    Resource {
        paths: &["/v1/cluster/replace"],
        methods: &[(Method::POST, Action::ClusterReplace)],
    },
    Resource {
        paths: &["/v1/cluster/accept-loss"],
        methods: &[(Method::POST, Action::ClusterAcceptLoss)],
    },
    Resource {
        paths: &["/v1/cluster/rebalance"],
        methods: &[(Method::POST, Action::ClusterRebalance)],
    },
    Resource {
        paths: &["/v1/cluster/cancel"],
        methods: &[(Method::POST, Action::ClusterCancel)],
    },
    Resource {
        paths: &["/v1/cluster/repair"],
        methods: &[(Method::POST, Action::ClusterRepair)],
    },
    Resource {
        paths: &["/v1/cluster/stay"],
        methods: &[(Method::POST, Action::ClusterStay)],
    },
    Resource {
        paths: &["/v1/cluster/settings"],
        methods: &[
            (Method::GET, Action::ClusterSettings),
            (Method::PUT, Action::ClusterSet),
        ],
    },
    Resource {
        paths: &["/v1/cluster/nodes/self"],
        methods: &[(Method::GET, Action::NodeGet)],
    },
    Resource {
        paths: &["/v1/cluster/nodes/self/leadership"],
        methods: &[(Method::GET, Action::NodeLeadership)],
    },
    Resource {
        paths: &["/v1/cluster/nodes/self/checkpoint"],
        methods: &[(Method::POST, Action::NodeCheckpoint)],
    },
    Resource {
        paths: &["/v1/cluster/nodes/self/encryption/rotate-master-key"],
        methods: &[(Method::POST, Action::NodeRotateMasterKey)],
    },
    Resource {
        paths: &["/v1/cluster/nodes/self/encryption/rotate-data-key"],
        methods: &[(Method::POST, Action::NodeRotateDataKey)],
    },
    Resource {
        paths: &["/v1/cluster/nodes/self/verify"],
        methods: &[(Method::POST, Action::NodeVerify)],
    },
    Resource {
        paths: &["/v1/backups"],
        methods: &[
            (Method::GET, Action::BackupList),
            (Method::POST, Action::BackupCreate),
        ],
    },
    Resource {
        paths: &["/v1/backups/status"],
        methods: &[(Method::GET, Action::BackupStatus)],
    },
    Resource {
        paths: &["/v1/backups/verify"],
        methods: &[(Method::POST, Action::BackupVerify)],
    },
    Resource {
        paths: &["/v1/backups/prune"],
        methods: &[(Method::POST, Action::BackupPrune)],
    },
    Resource {
        paths: &["/v1/backups/restore"],
        methods: &[(Method::POST, Action::BackupRestore)],
    },
    Resource {
        paths: &["/v1/backups/cancel"],
        methods: &[(Method::POST, Action::BackupCancel)],
    },
    Resource {
        paths: &["/v1/backups/schedule"],
        methods: &[
            (Method::PUT, Action::BackupSchedule),
            (Method::DELETE, Action::BackupUnschedule),
        ],
    },
    Resource {
        paths: &["/livez"],
        methods: &[(Method::GET, Action::Live)],
    },
    Resource {
        paths: &["/readyz"],
        methods: &[(Method::GET, Action::Ready)],
    },
    Resource {
        paths: &["/metrics"],
        methods: &[(Method::GET, Action::Metrics)],
    },
    Resource {
        paths: &["/openapi.json"],
        methods: &[(Method::GET, Action::OpenApi)],
    },
    Resource {
        paths: &["/"],
        methods: &[(Method::GET, Action::Welcome)],
    },
];

/// The family of JSON bodies that a path uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dialect {
    Native,
    /// The `/api/v1` routes, whose bodies have additional fields.
    Compat,
}

impl Dialect {
    /// Returns the dialect of a request path or of a path pattern.
    pub(crate) fn of(path: &str) -> Self {
        match path.starts_with("/api/v1/") {
            true => Self::Compat,
            false => Self::Native,
        }
    }
}

/// A matched route. The path segments are still percent-encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Route<'a> {
    pub(crate) action: Action,
    pub(crate) dialect: Dialect,
    pub(crate) namespace: Option<&'a str>,
    /// The part of the path that matches `{key}`, `{id}` or `{name}`.
    pub(crate) key: &'a str,
}

/// The reason why a request matches no route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NoRoute {
    Path,
    /// The path exists but accepts only these methods.
    Method(String),
}

/// Finds the route of a request. `HEAD` matches wherever `GET` does.
pub(crate) fn find<'a>(method: &Method, path: &'a str) -> Result<Route<'a>, NoRoute> {
    let wanted = match *method {
        Method::HEAD => &Method::GET,
        _ => method,
    };
    let matching = |resource: &'static Resource| {
        let mut patterns = resource.paths.iter();
        Some((resource, patterns.find_map(|one| capture(one, path))?))
    };
    let (resource, captured) = match capture_raw(path) {
        Some(captured) => (&RESOURCES[0], captured),
        None => RESOURCES.iter().find_map(matching).ok_or(NoRoute::Path)?,
    };
    let action = resource
        .methods
        .iter()
        .find(|(method, _)| method == wanted)
        .map(|&(_, action)| action)
        .ok_or_else(|| NoRoute::Method(allowed(resource)))?;
    Ok(Route {
        action,
        dialect: Dialect::of(path),
        namespace: captured.namespace,
        key: captured.key,
    })
}

/// Lists the methods of a resource for the `Allow` header.
fn allowed(resource: &Resource) -> String {
    let mut names: Vec<&str> = Vec::new();
    for (method, _) in resource.methods {
        names.push(method.as_str());
        if *method == Method::GET {
            names.push("HEAD");
        }
    }
    names.join(", ")
}

struct Captured<'a> {
    namespace: Option<&'a str>,
    key: &'a str,
}

/// Matches the paths of the first resource, which has the cheapest requests, without interpreting
/// their patterns.
fn capture_raw(path: &str) -> Option<Captured<'_>> {
    let (namespace, key) = match path.strip_prefix("/v1/namespaces/") {
        None => (None, path.strip_prefix("/kv/")?),
        Some(rest) => {
            let len = rest.bytes().position(|byte| byte == b'/');
            let (name, rest) = rest.split_at(len.filter(|&len| len > 0)?);
            (Some(name), rest.strip_prefix("/raw/")?)
        }
    };
    Some(Captured { namespace, key })
}

/// Matches `path` against a pattern of the table.
fn capture<'a>(pattern: &str, path: &'a str) -> Option<Captured<'a>> {
    let pairs = pattern.bytes().zip(path.bytes());
    // Patterns are ASCII, so the common prefix ends at a character boundary of the path.
    let common = pairs
        .take_while(|&(wanted, found)| wanted == found && wanted != b'{')
        .count();
    let rest = &path[common..];
    let key = match &pattern[common..] {
        "{key}" => rest,
        // The last literal can also be a key, as in `PUT /api/v1/kv/range`.
        "" if rest.is_empty() => path.rsplit('/').next()?,
        pattern if !pattern.starts_with('{') => return None,
        pattern if pattern.starts_with("{id}") || pattern.starts_with("{name}") => {
            let (_, suffix) = pattern.split_once('}')?;
            let segment = rest.strip_suffix(suffix);
            segment.filter(|segment| !segment.is_empty() && !segment.contains('/'))?
        }
        pattern => {
            let pattern = pattern.strip_prefix("{ns}")?;
            let (name, rest) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
            let Captured { key, .. } = capture(pattern, rest).filter(|_| !name.is_empty())?;
            let namespace = Some(name);
            return Some(Captured { namespace, key });
        }
    };
    let namespace = None;
    Some(Captured { namespace, key })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn action(method: Method, path: &str) -> Result<Action, NoRoute> {
        find(&method, path).map(|route| route.action)
    }

    #[test]
    fn keys_are_all_that_is_left_of_a_path() {
        let route = find(&Method::GET, "/kv/a/b%2Fc//d/").unwrap();
        assert_eq!((route.action, route.key), (Action::RawGet, "a/b%2Fc//d/"));
        let route = find(&Method::PUT, "/v1/namespaces/pets/kv/cat").unwrap();
        let expected = Route {
            action: Action::JsonPut,
            dialect: Dialect::Native,
            namespace: Some("pets"),
            key: "cat",
        };
        assert_eq!(route, expected);
        let route = find(&Method::GET, "/v1/namespaces/{ns}/raw/{key}ä").unwrap();
        assert_eq!((route.namespace, route.key), (Some("{ns}"), "{key}ä"));
        let route = find(&Method::GET, "/v1/kv/").unwrap();
        assert_eq!((route.action, route.key), (Action::JsonGet, ""));
    }

    #[test]
    fn words_of_the_alias_are_keys_for_other_methods() {
        assert_eq!(action(Method::GET, "/api/v1/kv/range"), Ok(Action::Scan));
        assert_eq!(action(Method::POST, "/api/v1/kv/batch"), Ok(Action::Batch));
        let route = find(&Method::PUT, "/api/v1/kv/range").unwrap();
        assert_eq!((route.action, route.key), (Action::JsonPut, "range"));
        assert_eq!(action(Method::GET, "/v1/kv/range"), Ok(Action::JsonGet));
        assert_eq!(
            action(Method::GET, "/api/v1/keys/range"),
            Ok(Action::JsonGet)
        );
    }

    #[test]
    fn unknown_paths_and_methods_are_told_apart() {
        for path in [
            "/v2/kv/a",
            "/v1",
            "/kv",
            "/v1/namespaces//kv",
            "/livez/",
            "*",
        ] {
            assert_eq!(action(Method::GET, path), Err(NoRoute::Path), "{path}");
        }
        let allow = NoRoute::Method("GET, HEAD, PUT, DELETE".into());
        assert_eq!(action(Method::PATCH, "/kv/a"), Err(allow));
    }

    #[test]
    fn every_path_of_the_table_reaches_its_own_resource() {
        for resource in RESOURCES {
            for path in resource.paths {
                let path = path.replace("{ns}", "n").replace("{key}", "k");
                let path = path.replace("{id}", "7").replace("{name}", "us");
                for (method, expected) in resource.methods {
                    assert_eq!(
                        action(method.clone(), &path),
                        Ok(*expected),
                        "{method} {path}"
                    );
                }
            }
        }
    }
}
