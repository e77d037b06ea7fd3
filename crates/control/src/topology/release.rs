//! The table of the releases whose peer protocol a cluster can record, with their stored formats.
//!
//! A cluster that records a protocol version moves to that release's formats, so that earlier
//! releases refuse its metadata and its data directories.

use ringwood_wire::Versions;

/// In ascending order: the version, the peer protocol, the metadata format and the node format.
const RELEASES: &[Release] = &[
    Release::new("0.5.0", 4, 3, 2),
    Release::new("0.6.0", 5, 4, 3),
    Release::new("0.7.0", 6, 5, 4),
    Release::new("0.8.0", 7, 6, 5),
    Release::new("0.9.0", 8, 7, 6),
    Release::new("0.10.0", 9, 8, 7),
    Release::new("0.11.0", 10, 9, 8),
    Release::new("0.13.0", 11, 9, 8),
    Release::new("0.14.0", 12, 10, 9),
    Release::new("0.15.0", 13, 11, 10),
    Release::new("0.16.0", 14, 12, 11),
    Release::new("0.17.0", 15, 13, 12),
    Release::new("0.18.0", 16, 14, 13),
    Release::new("0.19.0", 17, 15, 14),
    Release::new("0.20.0", 18, 16, 15),
];

const _: () = assert!(Release::NEWEST.protocol == Versions::OURS.newest());

/// A release that introduced a version of the peer protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Release {
    /// The version of the program, such as `0.16.0`.
    pub version: &'static str,
    /// The newest peer protocol that the release speaks.
    pub protocol: u16,
    /// The newest format of commands and snapshots of the topology that the release reads.
    pub metadata_format: u8,
    /// The newest format of a node's store that the release reads.
    pub node_format: u32,
}

impl Release {
    /// The release that introduced the newest protocol of this build.
    pub const NEWEST: Self = RELEASES[RELEASES.len() - 1];
    /// The release that introduced the protocol before the newest one.
    pub const PREVIOUS: Self = RELEASES[RELEASES.len() - 2];

    /// Returns the protocol and the formats of the last release before `version`, which is the version of
    /// this build. Not every release changes them.
    #[must_use]
    pub fn before(version: &str) -> Self {
        // A patch release replaces its minor release, so it has the same predecessor.
        let minor = |version| str::split(version, '.').take(2);
        if minor(version).eq(minor(Self::NEWEST.version)) {
            Self::PREVIOUS
        } else {
            Self::NEWEST
        }
    }

    /// Returns the release that introduced `protocol`, or the nearest one in the table.
    #[must_use]
    pub const fn of(protocol: u16) -> Self {
        let mut at = RELEASES.len() - 1;
        while at > 0 && RELEASES[at].protocol > protocol {
            at -= 1;
        }
        RELEASES[at]
    }

    /// Returns the first release in the table that reads the node format `format`, or else the newest.
    #[must_use]
    pub fn of_node_format(format: u32) -> Self {
        let first = RELEASES.iter().find(|one| one.node_format >= format);
        first.copied().unwrap_or(Self::NEWEST)
    }

    const fn new(version: &'static str, protocol: u16, metadata: u8, node: u32) -> Self {
        Self {
            version,
            protocol,
            metadata_format: metadata,
            node_format: node,
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;

    #[test]
    fn release_without_a_new_protocol_follows_the_newest_one() {
        assert_eq!(Release::before(Release::NEWEST.version), Release::PREVIOUS);
        assert_eq!(Release::before("99.0.0"), Release::NEWEST);
    }

    #[test]
    fn manual_lists_each_release_with_its_protocol_and_formats() {
        let manual = include_str!("../../../../docs/operations/upgrades.md");
        let mut previous = None;
        for release in RELEASES {
            let (metadata, node) = (release.metadata_format, release.node_format);
            let mut row = format!("| {} | {} | ", release.version, release.protocol);
            match previous.replace((metadata, node)) {
                Some(formats) if formats == (metadata, node) => {}
                Some((earlier, _)) if earlier == metadata => row += &format!("Node {node}"),
                _ => row += &format!("Metadata {metadata}, node {node}"),
            }
            assert!(manual.contains(&row), "the manual lacks `{row}`");
            assert_eq!(Release::of(release.protocol), *release);
        }
    }
}
