//! Limits that keep the tree readable: few files per folder, and a header on every module.

use std::collections::BTreeMap;

use super::finding::Finding;
use super::source::Tree;

/// The most files directly in one source folder.
const FILES_MAX: usize = 25;

pub(crate) fn check(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (name, sources) in tree.crates() {
        let mut folders = BTreeMap::<&str, usize>::new();
        for (path, text) in &sources {
            let (folder, _) = path.rsplit_once('/').unwrap_or_default();
            *folders.entry(folder).or_default() += 1;
            if !text.starts_with("//!") && !path.contains("tests") {
                let place = format!("crates/{name}/src/{path}");
                findings.push(Finding::error(place, "has no module header"));
            }
        }
        for (folder, files) in folders.into_iter().filter(|(_, files)| *files > FILES_MAX) {
            let place = format!("crates/{name}/src/{folder}");
            let advice = format!("has {files} files; group them in folders of at most {FILES_MAX}");
            findings.push(Finding::error(place, advice));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tidy::source::tree;

    fn places(files: &[(&str, &str)]) -> Vec<String> {
        let findings = check(&tree(files)).into_iter();
        findings.map(|finding| finding.place).collect()
    }

    #[test]
    fn missing_header_is_found() {
        let files = [
            ("crates/node/src/a.rs", "//! Stores hints."),
            ("crates/node/src/b.rs", "fn b() {}"),
        ];
        assert_eq!(places(&files), ["crates/node/src/b.rs"]);
    }

    #[test]
    fn a_crowded_folder_is_found() {
        let paths: Vec<_> = (0..=FILES_MAX)
            .map(|number| format!("crates/node/src/m{number}.rs"))
            .collect();
        let files: Vec<_> = paths.iter().map(|path| (&**path, "//! M.")).collect();
        assert_eq!(places(&files), ["crates/node/src/"]);
        assert_eq!(places(&files[1..]), [""; 0]);
    }
}
