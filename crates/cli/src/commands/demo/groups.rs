//! Parses the argument of `demo partition` into the directed links to cut.

use std::collections::BTreeSet;

use ringwood_cli_core::outcome::UsageError;
use ringwood_service::peer::Route;

const HELP: &str = "list the nodes on each side, as in \"n1,n2 | n3,n4,n5\", or one direction, as in \"n1 > n2,n3\"";

/// Returns the links to cut: between all groups of `a,b | c | d`, or from the first group to the
/// second of `a > b,c`. Nodes that are not listed keep all their links.
///
/// # Errors
/// [`UsageError`] for an unknown or repeated node, or for invalid syntax.
pub(super) fn ways(text: &str, nodes: &BTreeSet<String>) -> Result<Vec<Route>, UsageError> {
    let one_way = text.contains('>');
    let groups: Vec<Vec<&str>> = text.split(['|', '>']).map(names).collect();
    let refused = |what: String| UsageError::new(what).with_help(HELP);
    if groups.len() < 2 || groups.iter().any(Vec::is_empty) {
        return Err(refused(format!("{text:?} needs at least two sides")));
    }
    if one_way && groups.len() > 2 {
        return Err(refused(format!("{text:?} has more than one direction")));
    }
    let mut seen = BTreeSet::new();
    for &name in groups.iter().flatten() {
        if !nodes.contains(name) {
            let known = nodes.iter().cloned().collect::<Vec<_>>().join(", ");
            return Err(refused(format!(
                "there is no node {name:?}; the nodes are {known}"
            )));
        }
        if !seen.insert(name) {
            return Err(refused(format!("{name} is listed more than once")));
        }
    }
    let mut ways = Vec::new();
    for (at, from) in groups.iter().enumerate() {
        for (to_at, to) in groups.iter().enumerate() {
            if at == to_at || (one_way && at > to_at) {
                continue;
            }
            for from in from {
                ways.extend(to.iter().map(|to| Route {
                    from: (*from).to_owned(),
                    to: (*to).to_owned(),
                }));
            }
        }
    }
    Ok(ways)
}

fn names(group: &str) -> Vec<&str> {
    let names = group.split([',', ' ']).map(str::trim);
    names.filter(|name| !name.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cut(text: &str) -> Result<String, String> {
        let nodes = (1..=5).map(|n| format!("n{n}")).collect();
        let ways = ways(text, &nodes).map_err(|error| error.to_string())?;
        let ways = ways.iter().map(|way| format!("{}>{}", way.from, way.to));
        Ok(ways.collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn sides_are_cut_off_both_ways_and_directions_one_way() {
        assert_eq!(
            cut("n1, n2|n3").unwrap(),
            "n1>n3 n2>n3 n3>n1 n3>n2".to_owned()
        );
        assert_eq!(cut("n1 > n2 n3").unwrap(), "n1>n2 n1>n3");
        assert_eq!(
            cut("n1 | n2 | n3").unwrap(),
            "n1>n2 n1>n3 n2>n1 n2>n3 n3>n1 n3>n2"
        );
    }

    #[test]
    fn invalid_partitions_are_rejected() {
        for (text, why) in [
            ("", "at least two sides"),
            ("n1,n2", "at least two sides"),
            ("n1 | ", "at least two sides"),
            ("n1 > n2 > n3", "more than one direction"),
            ("n1 | n9", "there is no node \"n9\"; the nodes are n1, n2"),
            ("n1,n2 | n2", "n2 is listed more than once"),
            ("n1,n1 | n2", "n1 is listed more than once"),
        ] {
            let lines = cut(text).unwrap_err();
            assert!(lines.contains(why), "{text:?}: {lines}");
        }
    }
}
