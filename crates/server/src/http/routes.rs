//! Matches the method and the path of a request against the table of actions.

use hyper::Method;

use super::action::{Action, Dialect, Route};
use super::handlers::ACTIONS;

pub(crate) const RAW_GET: &Action = named("raw_get");
pub(crate) const RAW_PUT: &Action = named("raw_put");

/// The reason why a request matches no route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NoRoute {
    Path,
    /// The path exists but accepts only these methods.
    Method(String),
}

/// Returns the action with `name`. In a constant, an unknown name fails the build.
pub(crate) const fn named(name: &str) -> &'static Action {
    let mut index = 0;
    // `==` on strings is not available in a constant.
    while !ACTIONS[index].name.eq_ignore_ascii_case(name) {
        index += 1;
    }
    &ACTIONS[index]
}

/// Finds the route of a request. `HEAD` matches wherever `GET` does.
pub(crate) fn find<'a>(method: &Method, path: &'a str) -> Result<Route<'a>, NoRoute> {
    let (action, Captured { namespace, key }) = match (method, capture_raw(path)) {
        (&Method::GET | &Method::HEAD, Some(captured)) => (RAW_GET, captured),
        (&Method::PUT, Some(captured)) => (RAW_PUT, captured),
        (&Method::HEAD, None) => search(&Method::GET, path)?,
        _ => search(method, path)?,
    };
    Ok(Route {
        action,
        dialect: Dialect::of(path),
        namespace,
        has_namespace_in_path: namespace.is_some(),
        key,
    })
}

fn search<'a>(method: &Method, path: &'a str) -> Result<(&'static Action, Captured<'a>), NoRoute> {
    let matching = |action: &'static Action| {
        let mut patterns = action.paths.iter();
        Some((action, patterns.find_map(|one| capture(one, path))?))
    };
    let mut candidates = ACTIONS.iter().filter(|action| action.method == method);
    candidates.find_map(matching).ok_or_else(|| {
        let name = |(action, _): (&Action, _)| match *action.method {
            Method::GET => "GET, HEAD",
            _ => action.method.as_str(),
        };
        let mut allowed: Vec<_> = ACTIONS.iter().filter_map(matching).map(name).collect();
        allowed.dedup();
        match allowed.is_empty() {
            true => NoRoute::Path,
            false => NoRoute::Method(allowed.join(", ")),
        }
    })
}

struct Captured<'a> {
    namespace: Option<&'a str>,
    key: &'a str,
}

/// Matches the paths of raw values, which have the cheapest requests, without interpreting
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

    fn action(method: Method, path: &str) -> Result<&'static Action, NoRoute> {
        find(&method, path).map(|route| route.action)
    }

    #[test]
    fn key_is_the_whole_remainder_of_the_path() {
        let route = find(&Method::GET, "/kv/a/b%2Fc//d/").unwrap();
        assert_eq!((route.action, route.key), (RAW_GET, "a/b%2Fc//d/"));
        let route = find(&Method::PUT, "/v1/namespaces/pets/kv/cat").unwrap();
        let expected = Route {
            action: named("put"),
            dialect: Dialect::Native,
            namespace: Some("pets"),
            has_namespace_in_path: true,
            key: "cat",
        };
        assert_eq!(route, expected);
        let route = find(&Method::GET, "/v1/namespaces/{ns}/raw/{key}ä").unwrap();
        assert_eq!((route.namespace, route.key), (Some("{ns}"), "{key}ä"));
        let route = find(&Method::GET, "/v1/kv/").unwrap();
        assert_eq!((route.action, route.key), (named("get"), ""));
    }

    #[test]
    fn reserved_word_of_an_alias_route_is_a_key_for_other_methods_and_routes() {
        assert_eq!(action(Method::GET, "/api/v1/kv/range"), Ok(named("scan")));
        assert_eq!(action(Method::POST, "/api/v1/kv/batch"), Ok(named("batch")));
        let route = find(&Method::PUT, "/api/v1/kv/range").unwrap();
        assert_eq!((route.action, route.key), (named("put"), "range"));
        assert_eq!(action(Method::GET, "/v1/kv/range"), Ok(named("get")));
        assert_eq!(action(Method::GET, "/api/v1/keys/range"), Ok(named("get")));
    }

    #[test]
    fn unknown_path_and_unsupported_method_get_different_errors() {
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
    fn overlapping_paths_allow_each_method_once() {
        for (path, methods) in [
            ("/api/v1/kv/range", "GET, HEAD, PUT, DELETE"),
            ("/api/v1/kv/batch", "POST, GET, HEAD, PUT, DELETE"),
        ] {
            let allow = NoRoute::Method(methods.into());
            assert_eq!(action(Method::PATCH, path), Err(allow));
        }
    }

    #[test]
    fn every_path_and_name_of_the_table_reaches_its_own_action() {
        for expected @ &Action { method, .. } in &ACTIONS {
            assert_eq!(named(expected.name), expected);
            for path in expected.paths {
                let path = path.replace("{ns}", "n").replace("{key}", "k");
                let path = path.replace("{id}", "7").replace("{name}", "us");
                let found = action(method.clone(), &path);
                assert_eq!(found, Ok(expected), "{method} {path}");
            }
        }
    }
}
