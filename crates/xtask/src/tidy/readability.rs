//! Limits that keep the tree readable: few files per folder, a header on every module, and prose
//! that names its subject.

use std::collections::BTreeMap;

use super::finding::Finding;
use super::source::Tree;

/// The most files directly in one source folder.
const FILES_MAX: usize = 25;
/// Words that stand in for a subject which the sentence should name.
const VAGUE_WORDS: [&str; 9] = [
    "what",
    "whatever",
    "who",
    "whoever",
    "whom",
    "nobody",
    "somebody",
    "anybody",
    "everybody",
];
/// The most vague words per 1,000 words in the module headers of a crate, and in the manual.
const VAGUE_RATE_MAX: usize = 4;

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
        let lines = sources.values().flat_map(|text| text.lines());
        let headers = lines.filter_map(|line| line.strip_prefix("//!"));
        findings.extend(vagueness(&format!("headers of crates/{name}"), headers));
    }
    let pages = tree.files.iter().filter(|(path, _)| is_manual_page(path));
    findings.extend(vagueness("the manual", pages.map(|(_, text)| &**text)));
    findings
}

fn is_manual_page(path: &str) -> bool {
    path.ends_with(".md") && (path.starts_with("docs/") || !path.contains('/'))
}

fn vagueness<'a>(place: &str, texts: impl Iterator<Item = &'a str>) -> Option<Finding> {
    let (mut words, mut vague) = (0, 0);
    for word in texts.flat_map(str::split_whitespace) {
        let word = word.trim_matches(|letter: char| !letter.is_alphabetic());
        words += usize::from(!word.is_empty());
        vague += usize::from(VAGUE_WORDS.iter().any(|one| one.eq_ignore_ascii_case(word)));
    }
    (vague * 1000 > words * VAGUE_RATE_MAX).then(|| {
        let advice = format!(
            "{vague} of {words} words are \"what\", \"who\" or the like (limit: {VAGUE_RATE_MAX} \
             per 1,000); name the subject instead"
        );
        Finding::error(place, advice)
    })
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
    fn vague_prose_and_missing_headers_are_found() {
        let plain = "//! Stores hints for unreachable replicas.";
        assert_eq!(places(&[("crates/node/src/a.rs", plain)]), [""; 0]);
        let files = [
            ("crates/node/src/a.rs", "//! What is kept for who is away."),
            ("crates/node/src/b.rs", "fn b() {}"),
            ("docs/a.md", "Nobody knows."),
        ];
        let expected = [
            "crates/node/src/b.rs",
            "headers of crates/node",
            "the manual",
        ];
        assert_eq!(places(&files), expected);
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
