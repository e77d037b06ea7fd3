//! A copy of the source tree in which one crate is built with all its mutations.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use super::changes::{Change, Changed, Sites, find};

/// Disables the lints that would reject a mutant at compile time. A certain overflow should fail a
/// test instead.
const ALLOWED: &str = "#![allow(warnings, arithmetic_overflow, unconditional_panic)]\n";

/// The module that mutated code calls. `RINGWOOD_MUTANT` selects the active mutation. If
/// `RINGWOOD_MUTANTS_REACHED` names a file, the numbers of the other mutations that the test
/// reaches are appended to it.
const ASKED: &str = r#"
pub(crate) mod mutant {
    use std::io::Write;
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
    static NOT_CHOSEN: [AtomicBool; 1 << 16] = [const { AtomicBool::new(false) }; 1 << 16];
    static CHOSEN: std::sync::LazyLock<Option<usize>> =
        std::sync::LazyLock::new(|| std::env::var("RINGWOOD_MUTANT").ok()?.parse().ok());
    #[inline(always)]
    pub(crate) fn is(number: usize) -> bool {
        !NOT_CHOSEN[number].load(Relaxed) && look(number)
    }
    #[cold]
    fn look(number: usize) -> bool {
        if *CHOSEN == Some(number) {
            return true;
        }
        NOT_CHOSEN[number].store(true, Relaxed);
        if let Some(path) = std::env::var_os("RINGWOOD_MUTANTS_REACHED") {
            let mut file = std::fs::File::options().append(true).open(path).unwrap();
            file.write_all(format!("{number}\n").as_bytes()).unwrap();
        }
        false
    }
}
"#;

pub(super) struct Copy {
    root: PathBuf,
    krate: String,
    /// The mutated sources, by path relative to the crate.
    sources: BTreeMap<String, Source>,
    not_built: BTreeSet<u32>,
}

struct Source {
    text: String,
    sites: Sites,
    changed: Changed,
}

/// Test binaries, by name.
pub(super) type Binaries = BTreeMap<String, PathBuf>;

impl Copy {
    /// Copies the tree, and finds the mutations in the crate's sources that `meant` selects.
    pub(super) fn new(root: &Path, krate: &str, meant: impl Fn(&str) -> bool) -> Result<Self> {
        let copy = root.join("target/mutants");
        let listed = Command::new("git")
            .args(["ls-files", "--cached", "--others", "--exclude-standard"])
            .current_dir(root)
            .output()
            .context("git does not start")?;
        ensure!(listed.status.success(), "git does not list the tree");
        let (mut sources, mut next) = (BTreeMap::new(), 1);
        for path in String::from_utf8(listed.stdout)?.lines() {
            let Ok(bytes) = fs::read(root.join(path)) else {
                continue; // a deleted file or a symbolic link
            };
            let within = path.strip_prefix(&format!("crates/{krate}/"));
            match within.filter(|path| meant(path)) {
                None if within == Some("src/lib.rs") => {
                    let with_asked = [ALLOWED.as_bytes(), &bytes, ASKED.as_bytes()].concat();
                    write(&copy.join(path), &with_asked)?;
                }
                None => write(&copy.join(path), &bytes)?,
                Some(within) => {
                    let text = String::from_utf8(bytes)?;
                    let sites = find(within, &text, next).with_context(|| path.to_owned())?;
                    next += u32::try_from(sites.changes.len())?;
                    let source = Source {
                        text,
                        sites,
                        changed: Changed::default(),
                    };
                    sources.insert(within.to_owned(), source);
                }
            }
        }
        Ok(Self {
            root: root.to_owned(),
            krate: krate.to_owned(),
            sources,
            not_built: BTreeSet::new(),
        })
    }

    /// Returns the mutations of the sources that `meant` selects.
    pub(super) fn changes(&self, meant: impl Fn(&str) -> bool) -> Vec<Change> {
        let sources = self.sources.iter().filter(|(path, _)| meant(path));
        sources
            .flat_map(|(_, source)| source.sites.changes.clone())
            .collect()
    }

    /// Returns the crate's directory in the copy.
    pub(super) fn directory(&self) -> PathBuf {
        self.root.join("target/mutants/crates").join(&self.krate)
    }

    /// Returns false for a mutation that was dropped because it does not compile.
    pub(super) fn is_built(&self, number: u32) -> bool {
        !self.not_built.contains(&number)
    }

    /// Builds the tests with the `wanted` mutations, dropping those that do not compile.
    pub(super) fn build(&mut self, wanted: BTreeSet<u32>) -> Result<Binaries> {
        loop {
            self.write_sources(&wanted)?;
            let messages = self.compile()?;
            if messages.iter().all(|one| one["success"] != false) {
                return Ok(binaries(&messages));
            }
            let messages = messages.iter().map(|one| &one["message"]);
            let errors: Vec<_> = messages.filter(|one| one["level"] == "error").collect();
            let bad = errors.iter().flat_map(|error| self.changes_behind(error));
            let bad: BTreeSet<_> = bad.collect();
            if bad.is_subset(&self.not_built) {
                let shown = errors.iter().filter_map(|one| one["rendered"].as_str());
                bail!("it does not build:\n{}", shown.collect::<String>());
            }
            eprintln!("mutants: {} changes do not build", bad.len());
            self.not_built.extend(bad);
        }
    }

    fn write_sources(&mut self, wanted: &BTreeSet<u32>) -> Result<()> {
        let directory = self.directory();
        for (path, source) in &mut self.sources {
            let is_wanted = |number| wanted.contains(&number) && !self.not_built.contains(&number);
            source.changed = source.sites.write(&source.text, is_wanted);
            write(&directory.join(path), source.changed.text.as_bytes())?;
        }
        Ok(())
    }

    fn compile(&self) -> Result<Vec<Value>> {
        let output = Command::new("cargo")
            .args(["test", "--no-run", "--message-format", "json", "--tests"])
            .args(["--package", &format!("ringwood-{}", self.krate)])
            .args(["--profile", crate::cargo::SLOW_PROFILE])
            // Use a separate target directory. Cargo would confuse the copied crates with the
            // originals and run mutated code in ordinary tests.
            .env("CARGO_TARGET_DIR", self.root.join("target/mutants/target"))
            .current_dir(self.root.join("target/mutants"))
            .stderr(Stdio::inherit())
            .output()
            .context("cargo does not start")?;
        let messages = String::from_utf8(output.stdout)?;
        let messages = messages.lines().map(serde_json::from_str);
        Ok(messages.collect::<Result<_, _>>()?)
    }

    /// Returns the mutations that a compiler error points at.
    fn changes_behind(&self, error: &Value) -> BTreeSet<u32> {
        let spans = error["spans"].as_array().into_iter().flatten();
        let found = spans.filter_map(|span| {
            let path = span["file_name"].as_str()?;
            let path = path.strip_prefix(&format!("crates/{}/", self.krate))?;
            let byte = |name: &str| usize::try_from(span[name].as_u64()?).ok();
            let bytes = byte("byte_start")?..byte("byte_end")?;
            Some(self.sources.get(path)?.changed.at(&bytes))
        });
        found.flatten().copied().collect()
    }
}

fn binaries(messages: &[Value]) -> Binaries {
    let built = messages.iter().filter_map(|one| {
        let name = one["target"]["name"].as_str()?;
        let path = one["executable"].as_str()?;
        Some((name.to_owned(), PathBuf::from(path)))
    });
    built.collect()
}

/// Writes a file only if its contents differ, to avoid needless rebuilds.
fn write(path: &Path, bytes: &[u8]) -> Result<()> {
    if fs::read(path).is_ok_and(|there| there == bytes) {
        return Ok(());
    }
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    fs::write(path, bytes).with_context(|| path.display().to_string())
}
