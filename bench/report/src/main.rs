//! Regenerates the benchmark pages, the charts and the README's figures from the raw results.
//!
//! Run it anywhere in a checkout. With `--check`, it writes nothing and fails if a file is stale.

use std::{env, fs};

use anyhow::{Context, Result, ensure};
use ringwood_bench_report::{DIRECTORY, NAMES, rendered, summary};

fn main() -> Result<()> {
    let arguments: Vec<_> = env::args().skip(1).collect();
    let check = arguments == ["--check"];
    ensure!(check || arguments.is_empty(), "the only option is --check");
    let here = env::current_dir()?;
    let root = here.ancestors().find(|path| path.join(DIRECTORY).is_dir());
    let root = root.context("the current directory is not in a checkout")?;

    let mut files = summary::rendered(root)?;
    for name in NAMES {
        let json = fs::read_to_string(root.join(format!("{DIRECTORY}/{name}.json")))?;
        for (file, text) in rendered(name, &json)? {
            files.push((format!("{DIRECTORY}/{file}"), text));
        }
    }
    for (path, text) in files {
        if !fs::read_to_string(root.join(&path)).is_ok_and(|found| found == text) {
            ensure!(!check, "{path} is stale; use `cargo run` in bench/report");
            fs::write(root.join(path), text)?;
        }
    }
    Ok(())
}
