//! Corrects a log filter, so that a mistake in it cannot silence the log.
//!
//! In the syntax of `tracing`, every word that is not a level names a target, and a filter without
//! a level of its own disables all other targets. Unchecked, `warning` or a misspelt target would
//! hide every message.

use tracing_subscriber::filter::LevelFilter;

/// The crates that write to the log.
const TARGETS: &[&str] = &[
    "ringwood",
    "ringwood_admin",
    "ringwood_api",
    "ringwood_backup",
    "ringwood_env",
    "ringwood_lsm",
    "ringwood_node",
    "ringwood_protocol",
    "ringwood_server",
    "ringwood_service",
    "ringwood_types",
    "ringwood_wire",
    "h2",
    "hyper",
    "hyper_util",
    "mio",
    "object_store",
    "reqwest",
    "rustls",
    "tokio",
    "tokio_util",
];

/// Targets of 0.16.0, each with a further target that now writes some of its messages.
const MOVED: &[(&str, &str)] = &[
    ("ringwood_service::admin", "ringwood_admin"),
    ("ringwood_service::backup", "ringwood_admin::backup"),
];

/// Returns the filter to use, and a warning for each part that names no known level or target.
pub(super) fn correct(filter: &str) -> (String, Vec<String>) {
    let (mut directives, mut warnings) = (Vec::new(), Vec::new());
    let mut has_level = false;
    let given = filter.split(',').map(str::trim);
    for directive in given.filter(|directive| !directive.is_empty()) {
        let (selector, level) = match directive.rsplit_once('=') {
            Some((selector, level)) => (selector.trim(), Some(level_name(level.trim()))),
            None if level_name(directive).parse::<LevelFilter>().is_ok() => {
                has_level = true;
                directives.push(level_name(directive).to_owned());
                continue;
            }
            None => (directive, None),
        };
        let (target, span) = selector.split_at(selector.find('[').unwrap_or(selector.len()));
        let target = target.replace('-', "_");
        if !is_known(&target) {
            warnings.push(format!(
                "ignoring {directive:?}, which names no level (error, warn, info, debug, trace, \
                 off) and no target (such as ringwood_lsm)"
            ));
            continue;
        }
        let moved = moved(&target);
        directives.extend([target].into_iter().chain(moved).map(|target| match level {
            Some(level) => format!("{target}{span}={level}"),
            None => format!("{target}{span}"),
        }));
    }
    if !has_level {
        let level = if directives.is_empty() {
            "info"
        } else {
            "warn"
        };
        directives.insert(0, level.to_owned());
    }
    (directives.join(","), warnings)
}

/// Returns the target that has taken over messages of `target`.
fn moved(target: &str) -> Option<String> {
    if target == "ringwood_service" {
        return Some("ringwood_admin".to_owned());
    }
    let rename = |(old, new): &(&str, &str)| Some(format!("{new}{}", target.strip_prefix(old)?));
    MOVED.iter().find_map(rename)
}

/// Translates the level names of other logging systems.
fn level_name(name: &str) -> &str {
    match name.to_ascii_lowercase().as_str() {
        "warning" | "warnings" => "warn",
        "err" | "errors" | "fatal" | "critical" => "error",
        "information" | "notice" => "info",
        "none" => "off",
        _ => name,
    }
}

/// A target selects every module whose path starts with it.
fn is_known(target: &str) -> bool {
    TARGETS.iter().any(|known| match target.split_once("::") {
        Some((krate, _)) => *known == krate,
        None => known.starts_with(target),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_never_silences_warnings_by_mistake() {
        for (given, used, warnings) in [
            ("warning", "warn", 0),
            ("WARN", "WARN", 0),
            ("off", "off", 0),
            ("", "info", 0),
            ("info, ringwood-lsm = Warning", "info,ringwood_lsm=warn", 0),
            ("ringwood_lsm::wal=debug", "warn,ringwood_lsm::wal=debug", 0),
            ("error,[a-b{c=1}]=debug", "error,[a-b{c=1}]=debug", 0),
            (
                "ringwood_service=info",
                "warn,ringwood_service=info,ringwood_admin=info",
                0,
            ),
            (
                "off,ringwood_service::backup::leader",
                "off,ringwood_service::backup::leader,ringwood_admin::backup::leader",
                0,
            ),
            ("verbose", "info", 1),
            ("debug,ringwood_lms=trace", "debug", 1),
        ] {
            let (filter, warned) = correct(given);
            assert_eq!((&*filter, warned.len()), (used, warnings), "{given}");
        }
    }
}
