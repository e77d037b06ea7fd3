//! Runs the main client commands of one release against the servers of another.
//!
//! Operators upgrade the command line and the servers at different times, so each must work with
//! the previous release of the other.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};

/// The input files of the commands.
const FILES: [(&str, &str); 2] = [
    ("batch.json", r#"{"op":"get","key":"a","encoding":"utf8"}"#),
    ("txn.json", r#"{"then":[{"op":"increment","key":"n"}]}"#),
];

/// Each command with its exit code, and text that its output must contain. `E` stands for an
/// eventual namespace, and `S` for a strong one.
const COMMANDS: &[(&str, i32, &str)] = &[
    ("namespace create E", 0, ""),
    ("namespace create S --mode strong --shards 2", 0, ""),
    ("namespace set E --default-ttl 1h", 0, ""),
    ("namespace list", 0, "strong, 2 shards"),
    ("-n E put a one", 0, ""),
    ("-n E get a", 0, "one"),
    ("-n E ttl a -o json", 0, "expires_at"),
    ("-n E scan", 0, "a\tone"),
    ("-n E batch batch.json", 0, "found\ta\tone"),
    ("-n E export ndjson keys.ndjson --prefix a", 0, ""),
    ("-n E delete a", 0, ""),
    ("-n E get a", 3, ""),
    ("-n E import ndjson keys.ndjson", 0, ""),
    ("-n E count", 0, "1"),
    ("-n E delete --all --yes", 0, "deleted 1 key"),
    ("-n E bench a --records 20 --operations 50", 0, ""),
    ("counter add E 5", 0, "5"),
    ("set add E x", 0, ""),
    ("set get E", 0, "x"),
    ("-n S put k v --if-absent", 0, ""),
    ("-n S put k w --if-absent", 4, ""),
    ("-n S txn txn.json", 0, "incremented\tn\t1"),
    ("-n S watch k --limit 0 -o json", 0, "cursor"),
    ("-n S lock l -- echo ran", 0, "ran"),
    ("status -o json", 0, "members"),
    ("cluster nodes", 0, "healthy"),
    ("cluster shards", 0, "S"),
    ("cluster settings", 0, "replicas"),
    ("-n S cluster where k", 0, ""),
    ("backup status -o json", 0, "jobs"),
    ("namespace drop E --yes", 0, ""),
    ("namespace drop S --yes", 0, ""),
];

/// Runs all commands with `binary` against the server at `url`. `name` must be unique in the
/// cluster; the commands use it for their namespaces and for a folder in `directory`.
pub(super) fn check(binary: &Path, url: &str, directory: &Path, name: &str) -> Result<()> {
    let (binary, directory) = (fs::canonicalize(binary)?, directory.join(name));
    fs::create_dir(&directory)?;
    for (file, text) in FILES {
        fs::write(directory.join(file), text)?;
    }
    let expand = |word: &str| match word {
        "E" => format!("{name}-eventual"),
        "S" => format!("{name}-strong"),
        _ => word.to_owned(),
    };
    for &(line, code, expected) in COMMANDS {
        let output = Command::new(&binary)
            .args(["--url", url])
            .args(line.split(' ').map(expand))
            .current_dir(&directory)
            .stdin(Stdio::null())
            .output()?;
        let [out, err] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
        ensure!(
            output.status.code() == Some(code) && out.contains(&expand(expected)),
            "{name}: `ringwood {line}` should exit with {code} and print {expected:?}, but ended \
             with {}:\n{out}{err}",
            output.status
        );
    }
    Ok(())
}
