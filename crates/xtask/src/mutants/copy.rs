//! A copy of the tree in which one crate has all its changes built in.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use super::changes::{Change, Changed, Sites, find};

/// What overflows for certain is refused while compiling, and should fail a test.
const ALLOWED: &str = "#![allow(warnings, arithmetic_overflow, unconditional_panic)]\n";

/// Asked by the changed code which change is chosen: that of the variable `RINGWOOD_MUTANT`. Where none is, those
/// that are asked about are written to the file `RINGWOOD_MUTANTS_REACHED`.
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
    /// By path below the crate.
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
    /// Copies the tree, and finds the changes of the crate's sources that are `meant`.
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
                continue; // removed, or a link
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

    /// Changes of the sources that are `meant`.
    pub(super) fn changes(&self, meant: impl Fn(&str) -> bool) -> Vec<Change> {
        let sources = self.sources.iter().filter(|(path, _)| meant(path));
        sources
            .flat_map(|(_, source)| source.sites.changes.clone())
            .collect()
    }

    /// The crate's own directory.
    pub(super) fn directory(&self) -> PathBuf {
        self.root.join("target/mutants/crates").join(&self.krate)
    }

    /// Whether a change was built, and not left out.
    pub(super) fn is_built(&self, number: u32) -> bool {
        !self.not_built.contains(&number)
    }

    /// Builds the tests with all changes that are wanted, and leaves out those that do not build.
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
            .env("CARGO_PROFILE_DEV_DEBUG", "false")
            // Apart from the tree's own: cargo takes the copy's crates for those, and would run changed code in
            // ordinary tests.
            .env("CARGO_TARGET_DIR", self.root.join("target/mutants/target"))
            .current_dir(self.root.join("target/mutants"))
            .stderr(Stdio::inherit())
            .output()
            .context("cargo does not start")?;
        let messages = String::from_utf8(output.stdout)?;
        let messages = messages.lines().map(serde_json::from_str);
        Ok(messages.collect::<Result<_, _>>()?)
    }

    /// The changes that an error of the compiler points at.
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

/// Writes a file unless it is as it should be: what did not change is not built again.
fn write(path: &Path, bytes: &[u8]) -> Result<()> {
    if fs::read(path).is_ok_and(|there| there == bytes) {
        return Ok(());
    }
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    fs::write(path, bytes).with_context(|| path.display().to_string())
}
