//! Recognizes the entries that a directory has before any data is put into it.
//!
//! A directory that must be empty is often the root of a new volume, or a folder that a file
//! manager has visited. Every such check ignores these entries, and nothing ever removes them.

const NAMES: &[&str] = &[
    // File systems and storage appliances.
    "lost+found",
    ".snapshot",
    ".snapshots",
    "~snapshot",
    ".snap",
    ".zfs",
    ".trashcan",
    "aquota.user",
    "aquota.group",
    "@eaDir",
    "#recycle",
    "#snapshot",
    // macOS.
    ".DS_Store",
    ".DocumentRevisions-V100",
    ".Spotlight-V100",
    ".TemporaryItems",
    ".fseventsd",
    ".localized",
    // Windows.
    "System Volume Information",
    "$RECYCLE.BIN",
    "Thumbs.db",
    "desktop.ini",
    // Placeholders that keep a directory in a repository, a package or an image.
    ".keep",
    ".gitkeep",
    ".gitignore",
    ".placeholder",
];
/// Trash folders, AppleDouble files, and the placeholders of Gentoo packages.
const PREFIXES: &[&str] = &[".Trash", "._", ".keep_"];

/// Returns whether a directory still counts as empty if it has an entry with this name, such as
/// `lost+found`, `.snapshot`, `.DS_Store` or `.keep`.
///
/// ```
/// use ringwood_lsm::is_fresh_volume_entry;
///
/// assert!(["lost+found", ".zfs"].into_iter().all(is_fresh_volume_entry));
/// assert!(!is_fresh_volume_entry("notes.txt"));
/// ```
#[must_use]
pub fn is_fresh_volume_entry(name: &str) -> bool {
    NAMES.iter().any(|known| name.eq_ignore_ascii_case(known))
        || PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}
