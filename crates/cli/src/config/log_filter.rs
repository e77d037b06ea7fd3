//! Corrects a log filter, so that a mistake in it cannot silence the log.
//!
//! In the syntax of `tracing`, every word that is not a level names a target, and a filter without
//! a level of its own disables all other targets. Unchecked, `warning` or a misspelt target would
//! hide every message. A corrected filter therefore always has a level.

use tracing_subscriber::filter::LevelFilter;

/// Returns the filter to use, and a warning for each word that is probably a misspelt level.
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
        if level.is_none() && span.is_empty() && !target.starts_with("ringwood") {
            warnings.push(format!(
                "ignoring {directive:?}, which names no level (error, warn, info, debug, trace, \
                 off) and no target with a level (such as ringwood_lsm=debug)"
            ));
            continue;
        }
        directives.push(match level {
            Some(level) => format!("{target}{span}={level}"),
            None => format!("{target}{span}"),
        });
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
            ("ringwood_strong=debug", "warn,ringwood_strong=debug", 0),
            ("off,ringwood_admin", "off,ringwood_admin", 0),
            ("verbose", "info", 1),
            ("ringwood_lms=trace", "warn,ringwood_lms=trace", 0),
        ] {
            let (filter, warned) = correct(given);
            assert_eq!((&*filter, warned.len()), (used, warnings), "{given}");
        }
    }
}
