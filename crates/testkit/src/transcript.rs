//! Runs transcripts: text files of requests and their expected output.
//!
//! This module reads a file, passes each request to an [`Adapter`] and compares the output. An
//! adapter knows one kind of program, such as the server or the command line.
//! `docs/internals/transcripts.md` describes the format.

mod parse;
mod pattern;
mod request;
mod text;

use std::collections::BTreeMap;
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail, ensure};

use parse::Case;
pub use request::Request;
pub use text::{Variables, escape, escape_lines};

/// If this environment variable is `1`, a run replaces expected output that differs.
const REWRITE: &str = "REWRITE_TRANSCRIPTS";

/// Performs the requests of one transcript.
pub trait Adapter {
    /// Performs a request and returns its output, which must be [escaped](escape).
    fn run(&mut self, request: &Request, variables: &mut Variables) -> Result<String>;

    /// Sends all requests before it reads their outputs.
    fn pipeline(&mut self, _requests: &[Request]) -> Result<Vec<String>> {
        bail!("this kind of transcript has no pipelines")
    }
}

/// The result of a transcript that ran to its end.
#[derive(Debug)]
pub struct Outcome {
    /// A description of each output that differs from the expected one.
    pub differences: Vec<String>,
    /// The transcript, with the actual output wherever it differs.
    pub rewritten: String,
}

/// Defines one test for each listed folder of `tests/transcripts`, and a test that the list is
/// complete. `$adapter` is a function that creates an [`Adapter`].
#[macro_export]
macro_rules! transcript_tests {
    ($adapter:expr; $($(#[$attribute:meta])* $folder:ident),+ $(,)?) => {
        const TRANSCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/transcripts");

        $(#[test]
        $(#[$attribute])*
        fn $folder() {
            let folder = std::path::Path::new(TRANSCRIPTS).join(stringify!($folder));
            $crate::transcript::check_folder(&folder, $adapter);
        })+

        #[test]
        fn every_folder_has_a_test() {
            let tested = [$(stringify!($folder)),+];
            for path in $crate::transcript::entries(TRANSCRIPTS.as_ref()) {
                assert!(tested.iter().any(|name| path.ends_with(name)), "{path:?} has no test");
            }
        }
    };
}

/// Runs each file of `folder` with a new adapter.
///
/// # Panics
///
/// If the folder is empty, or if a transcript fails.
pub fn check_folder<A: Adapter>(folder: &Path, new_adapter: impl Fn() -> A) {
    let rewrite = std::env::var_os(REWRITE).is_some_and(|value| value == "1");
    let mut failures = Vec::new();
    for path in entries(folder) {
        let name = path.display().to_string();
        let text = fs::read_to_string(&path).expect(&name);
        match run(&name, &text, &mut new_adapter()) {
            Ok(outcome) if outcome.differences.is_empty() => {}
            Ok(outcome) if rewrite => fs::write(&path, outcome.rewritten).expect(&name),
            Ok(outcome) => failures.extend(outcome.differences),
            Err(error) => failures.push(format!("{error:#}")),
        }
    }
    assert!(
        failures.is_empty(),
        "{}\n\nTo accept different output, run the test with {REWRITE}=1 and review the diff.",
        failures.join("\n\n")
    );
}

/// Returns the sorted entries of `folder`, without hidden ones.
///
/// # Panics
///
/// If the folder is empty or unreadable.
pub fn entries(folder: &Path) -> Vec<PathBuf> {
    let name = folder.display().to_string();
    let mut paths: Vec<_> = fs::read_dir(folder)
        .expect(&name)
        .map(|entry| entry.expect(&name))
        .filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."))
        .map(|entry| entry.path())
        .collect();
    assert!(!paths.is_empty(), "{name} has no transcripts");
    paths.sort();
    paths
}

/// Runs the transcript `text`, whose file is called `name` in messages.
///
/// It fails if the transcript is malformed, if the adapter fails, or if an output contains
/// forbidden text. Rewriting cannot repair any of these.
pub fn run(name: &str, text: &str, adapter: &mut dyn Adapter) -> Result<Outcome> {
    let groups = parse::parse(name, text)?;
    let mut replay = Replay {
        name,
        adapter,
        variables: Variables::default(),
        differences: Vec::new(),
        outputs: BTreeMap::new(),
    };
    let result = groups.iter().try_for_each(|group| replay.group(group));
    if let Err(error) = result {
        // An earlier difference is often the cause, for example of a variable without a value.
        replay.differences.push(format!("{error:#}"));
        bail!(replay.differences.join("\n\n"));
    }
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    for case in groups.iter().flat_map(|group| &group.cases).rev() {
        if let Some(output) = replay.outputs.get(&case.lines.start) {
            lines.splice(case.lines.clone(), case.render(output));
        }
    }
    Ok(Outcome {
        differences: replay.differences,
        rewritten: lines.join("\n") + "\n",
    })
}

/// The state of a running transcript.
struct Replay<'a> {
    name: &'a str,
    adapter: &'a mut dyn Adapter,
    variables: Variables,
    differences: Vec<String>,
    /// The new expected output of each case that differs, by the index of its first line.
    outputs: BTreeMap<usize, Vec<String>>,
}

impl Replay<'_> {
    fn group(&mut self, group: &parse::Group) -> Result<()> {
        let Some((variable, values)) = &group.each else {
            return self.cases(&group.cases);
        };
        for value in values {
            let bytes = self.variables.resolve(value);
            let bytes = bytes.with_context(|| self.place(&group.cases[0]))?;
            self.variables.set_escaped(variable, &escape(&bytes));
            let result = self.cases(&group.cases);
            result.with_context(|| format!("with {variable} = {value}"))?;
        }
        Ok(())
    }

    fn cases(&mut self, cases: &[Case]) -> Result<()> {
        for batch in cases.chunk_by(|_, next| next.is_pipelined) {
            let result = catch_unwind(AssertUnwindSafe(|| match batch {
                [case] => self.single(case),
                _ => self.pipeline(batch),
            }));
            let result = result.unwrap_or_else(|_| Err(anyhow!("the adapter panicked")));
            result.with_context(|| format!("{}: {}", self.place(&batch[0]), batch[0].request))?;
        }
        Ok(())
    }

    fn single(&mut self, case: &Case) -> Result<()> {
        for variant in text::expand(&case.source())? {
            let request = Request::parse(&variant, &self.variables)?;
            let output = match request.words()[..] {
                ["let", name, value] => {
                    self.variables.set(name, value);
                    String::new()
                }
                _ => self.adapter.run(&request, &mut self.variables)?,
            };
            self.compare(case, &request, &output)?;
        }
        Ok(())
    }

    fn pipeline(&mut self, cases: &[Case]) -> Result<()> {
        let mut requests = Vec::new();
        for case in cases {
            let variants = text::expand(&case.source())?;
            ensure!(variants.len() == 1, "a pipeline cannot have alternatives");
            requests.push(Request::parse(&variants[0], &self.variables)?);
        }
        let outputs = self.adapter.pipeline(&requests)?;
        ensure!(outputs.len() == cases.len(), "outputs are missing");
        for ((case, request), output) in cases.iter().zip(&requests).zip(&outputs) {
            self.compare(case, request, output)?;
        }
        Ok(())
    }

    fn compare(&mut self, case: &Case, request: &Request, output: &str) -> Result<()> {
        for forbidden in &case.forbidden {
            let pattern = format!("...{forbidden}...");
            for line in output.lines() {
                let is_found = pattern::matches(&pattern, line, &mut self.variables)?;
                ensure!(!is_found, "the output contains `{forbidden}`: {line}");
            }
        }
        // A line that still matches keeps its placeholders.
        let mut accepted = Vec::new();
        let mut is_equal = output.lines().count() == case.expected.len();
        for (index, line) in output.lines().enumerate() {
            match case.expected.get(index) {
                Some(pattern) if pattern::matches(pattern, line, &mut self.variables)? => {
                    accepted.push(pattern.clone());
                }
                _ => {
                    is_equal = false;
                    accepted.push(line.to_owned());
                }
            }
        }
        if !is_equal {
            self.differences.push(format!(
                "{}: {:.300}\nexpected: {}\n  actual: {:.4000}",
                self.place(case),
                request.words().join(" "),
                case.expected.join("\n          "),
                output.trim_end().replace('\n', "\n          "),
            ));
            self.outputs.insert(case.lines.start, accepted);
        }
        Ok(())
    }

    fn place(&self, case: &Case) -> String {
        format!("{}:{}", self.name, case.lines.start + 1)
    }
}
