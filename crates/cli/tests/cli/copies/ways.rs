//! The ways to copy data, each with the commands that the manual gives for it.

use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use ringwood_testkit::http;

use super::kinds::{Namespace, Node, SCRIPTS};
use crate::cluster::wait_until;
use crate::support::{Ran, must, run};

/// A way to copy data, which is a column of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    Backup,
    Point,
    Checkpoint,
    Rescue,
    Ndjson,
    Csv,
    Tree,
    Rdb,
    Mirror,
}

impl Way {
    pub(super) const ALL: [Self; 9] = [
        Self::Backup,
        Self::Point,
        Self::Checkpoint,
        Self::Rescue,
        Self::Ndjson,
        Self::Csv,
        Self::Tree,
        Self::Rdb,
        Self::Mirror,
    ];

    /// Returns whether this way copies all namespaces at once, with their policies.
    pub(super) fn copies_node(self) -> bool {
        matches!(
            self,
            Self::Backup | Self::Point | Self::Checkpoint | Self::Rescue
        )
    }

    /// Runs before the source has data, so that the data reaches a recovery point as changes.
    pub(super) fn prepare(self, source: &Node) {
        if self == Self::Point {
            let url = self.url(source);
            must(
                &source.server,
                &format!("backup schedule {url} --every 1s --keep-for 1h"),
            );
            await_point(source);
        }
    }

    /// Starts the node that receives the copy. A way that copies a whole node has then filled it.
    pub(super) fn start_target(self, source: &Node) -> Node {
        let (url, data_dir) = (self.url(source), self.path(source, "target"));
        let checkpoint = |path: &Path| {
            let words = format!(
                "checkpoint {} {}",
                source.data_dir.display(),
                path.display()
            );
            must(&source.server, &words);
        };
        match self {
            Self::Backup => _ = must(&source.server, &format!("backup create {url}")),
            Self::Point => {
                await_point(source);
                must(&source.server, "backup schedule --off");
            }
            Self::Checkpoint => checkpoint(&data_dir),
            Self::Rescue => {
                let stopped = self.path(source, "stopped");
                checkpoint(&stopped);
                must(
                    &source.server,
                    &format!("backup rescue {url} {}", stopped.display()),
                );
            }
            _ => {}
        }
        let target = Node::start(&data_dir);
        if matches!(self, Self::Backup | Self::Point | Self::Rescue) {
            must(&target.server, &format!("restore {url}"));
        }
        target
    }

    /// Copies one namespace, if this way does not copy whole nodes. Returns the first command that fails.
    pub(super) fn copy(
        self,
        source: &Node,
        target: &Node,
        namespace: &Namespace,
    ) -> Result<(), Ran> {
        let name = namespace.name;
        let step = |node: &Node, words: String| {
            let mut command = node.server.command(&Vec::from_iter(words.split(' ')));
            let ran = run(command.current_dir(node.data_dir.parent().unwrap()));
            if ran.code == 0 { Ok(()) } else { Err(ran) }
        };
        let format = match self {
            Self::Backup | Self::Point | Self::Checkpoint | Self::Rescue => return Ok(()),
            Self::Mirror => {
                return step(
                    source,
                    format!("mirror {name} {name} --to-url {}", target.server.url),
                );
            }
            Self::Ndjson => "ndjson",
            Self::Csv => "csv",
            Self::Tree => "tree",
            Self::Rdb => "rdb",
        };
        // A snapshot has the functions beside the keys of a database.
        let (selected, file) = match (self, name) {
            (Self::Rdb, SCRIPTS) => ("redis", "functions.rdb".to_owned()),
            _ => (name, format!("{name}.{format}")),
        };
        step(source, format!("-n {selected} export {format} {file}"))?;
        let import = format!("-n {selected} import {format} {file}");
        // `import rdb` creates a strong namespace, whatever the mode of the source was.
        if self == Self::Rdb {
            return step(target, import + " --database 0");
        }
        target.create(namespace);
        step(target, import)
    }

    /// Returns a path of this way beside the source's data directory.
    fn path(self, source: &Node, name: &str) -> PathBuf {
        source.data_dir.with_file_name(format!("{self:?}-{name}"))
    }

    fn url(self, source: &Node) -> String {
        format!("file://{}", self.path(source, "backups").display())
    }
}

/// Waits for a recovery point with all writes so far.
fn await_point(node: &Node) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let now = u64::try_from(now.as_millis()).unwrap();
    wait_until("a point is taken", || {
        let status = http::ask(&node.server.url, "/v1/backups/status").unwrap();
        status["points"]["newest_at"].as_u64() > Some(now)
    });
}
