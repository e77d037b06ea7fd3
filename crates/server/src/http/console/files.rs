//! The table of the console's files. A test compares it with the folder `console/src`.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use hyper::header::HeaderValue;
use xxhash_rust::xxh3::xxh3_64;

/// Embeds the named files of the console.
macro_rules! embed {
    ($($name:literal)*) => {
        &[$(($name, include_bytes!(concat!("../../../console/src/", $name))),)*]
    };
}

const EMBEDDED: &[(&str, &[u8])] = embed! {
    "api/client.js"
    "api/collections.js"
    "api/folders.js"
    "api/keys.js"
    "api/policy-fields.js"
    "api/sets.js"
    "app/routes.js"
    "app/session.js"
    "app/shell.js"
    "app/sign-in.js"
    "app/theme.js"
    "icon.svg"
    "index.html"
    "lib/address.js"
    "lib/bytes.js"
    "lib/dom.js"
    "lib/format.js"
    "lib/json.js"
    "lib/poll.js"
    "main.js"
    "pages/backups.js"
    "pages/data.js"
    "pages/data/browser.js"
    "pages/data/collection-view.js"
    "pages/data/editor.js"
    "pages/data/element-editor.js"
    "pages/data/home.js"
    "pages/data/key-details.js"
    "pages/data/key-list.js"
    "pages/data/key-tree.js"
    "pages/data/namespaces.js"
    "pages/data/policy-editor.js"
    "pages/data/policy.js"
    "pages/data/replicas.js"
    "pages/data/role.js"
    "pages/data/set-view.js"
    "pages/data/trash.js"
    "pages/data/value-view.js"
    "pages/data/versions.js"
    "pages/events.js"
    "pages/hot-keys.js"
    "pages/nodes.js"
    "pages/nodes/charts.js"
    "pages/operations/backup-forms.js"
    "pages/operations/moves.js"
    "pages/overview.js"
    "pages/overview/charts.js"
    "pages/overview/history.js"
    "pages/overview/nodes.js"
    "pages/overview/regions.js"
    "pages/overview/summary.js"
    "pages/rebalance.js"
    "pages/ring.js"
    "pages/ring/drawing.js"
    "pages/ring/geometry.js"
    "pages/ring/model.js"
    "pages/ring/panels.js"
    "pages/ring/picture.js"
    "pages/shards.js"
    "pages/slow-log.js"
    "pages/tokens.js"
    "styles/content.css"
    "styles/controls.css"
    "styles/data.css"
    "styles/overview.css"
    "styles/ring.css"
    "styles/shell.css"
    "styles/theme.css"
    "ui/axis.js"
    "ui/chart.js"
    "ui/controls.js"
    "ui/dialog.js"
    "ui/findings.js"
    "ui/key-text.js"
    "ui/layout.js"
    "ui/nodes.js"
    "ui/states.js"
};

/// One file, ready to be served.
pub(super) struct File {
    pub(super) content: &'static [u8],
    pub(super) content_type: &'static str,
    /// A hash of the content, so nodes of the same release agree on it.
    pub(super) etag: HeaderValue,
}

/// Returns the file with this path below `/ui/`. The empty path is the start page.
pub(super) fn find(name: &str) -> Option<&'static File> {
    static FILES: LazyLock<BTreeMap<&str, File>> = LazyLock::new(|| {
        let files = EMBEDDED.iter();
        files
            .map(|&(name, content)| (name, describe(name, content)))
            .collect()
    });
    FILES.get(if name.is_empty() { "index.html" } else { name })
}

fn describe(name: &str, content: &'static [u8]) -> File {
    let content_type = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => unreachable!("{name} has no media type"),
    };
    let etag = format!("\"{:016x}\"", xxh3_64(content));
    File {
        content,
        content_type,
        etag: HeaderValue::try_from(etag).expect("digits are valid in a header"),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::{Path, PathBuf};

    use super::*;

    fn files_below(folder: &Path) -> Vec<PathBuf> {
        let paths = folder.read_dir().unwrap().map(|one| one.unwrap().path());
        let expand = |path: PathBuf| match path.is_dir() {
            true => files_below(&path),
            false => vec![path],
        };
        paths.flat_map(expand).collect()
    }

    #[test]
    fn every_source_file_is_embedded() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("console/src");
        let mut on_disk = BTreeSet::from_iter(files_below(&root));
        // Type declarations exist only for the type checker.
        on_disk.retain(|path| path.extension().is_some_and(|extension| extension != "ts"));
        let embedded = EMBEDDED.iter().map(|(name, _)| root.join(name));
        assert_eq!(embedded.collect::<BTreeSet<_>>(), on_disk);
        assert!(EMBEDDED.iter().all(|(name, _)| find(name).is_some()));
    }
}
