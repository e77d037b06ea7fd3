//! `cargo xtask tidy`: checks the repository rules that the compiler and clippy do not enforce.
//!
//! Each check is a pure function from its input to findings, so it can be tested with fixtures. An
//! error fails the run, and a warning is only printed.

mod crates;
mod documents;
mod finding;
mod generated;
mod invariants;
mod modules;
mod readability;
mod source;
mod text;

use std::path::Path;

use anyhow::{Result, ensure};

use source::Tree;

/// Runs every check over the workspace at `root`.
pub(crate) fn run(root: &Path) -> Result<()> {
    let tree = Tree::tracked(root)?;
    let mut findings = crates::check(&crates::read(root)?);
    for (name, sources) in tree.crates() {
        findings.extend(modules::check(name, &sources));
    }
    findings.extend(documents::check(&tree));
    findings.extend(generated::check(&tree));
    findings.extend(invariants::check(&tree));
    findings.extend(readability::check(&tree));
    findings.extend(text::check(&tree));
    findings.sort();
    for finding in &findings {
        eprintln!("{finding}");
    }
    let errors = findings.iter().filter(|finding| !finding.warning).count();
    ensure!(errors == 0, "tidy found {errors} errors");
    println!(
        "tidy: {} files, no errors, {} warnings",
        tree.files.len(),
        findings.len()
    );
    Ok(())
}
