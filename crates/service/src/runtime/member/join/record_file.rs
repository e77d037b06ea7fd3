//! The files that a node needs while it has no usable store: its votes and its join response, and the
//! way back to its cluster.
//!
//! A store cannot be created before the cluster's parameters are known. This file lets a node that
//! is killed earlier resume under the same id. It is replaced atomically.
//!
//! # Format
//! The file `BOOTSTRAP` in the data directory: `format u8 = 1 | Record | flag, [BootstrapState]`.
//! The join response has a secret, so an encrypted node writes `format u8 = 2 | sealed bytes of
//! format 1`, with its master key. A plain node writes
//! `format u8 = 3 | XXH3 u64 | bytes of format 1`. The file `MEMBER` has that envelope around
//! `cluster | node | name | list of peers | [protocol u16]` ([`Membership`]).
//! The empty file `NEW_CLUSTER` permits a node without seeds to found a cluster alone.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ringwood_control::bootstrap::{Phase, Record};
use ringwood_control::topology::FLOOR_PROTOCOL;
use ringwood_env::{Disk, DiskLock, OpenMode};
use ringwood_lsm::{Encryption, EncryptionKey, Options};
use ringwood_node::BootstrapState;
use ringwood_types::{ClusterId, NodeId};
use ringwood_wire::{Encoded, Reader, Writer, encoded_fields};
use xxhash_rust::xxh3::xxh3_64;

use super::error::JoinError;
use crate::task::spawn_blocking;

const NAME: &str = "BOOTSTRAP";
const MEMBER_NAME: &str = "MEMBER";
const MARK_NAME: &str = "NEW_CLUSTER";
pub(super) const NAMES: [&str; 6] = [
    NAME,
    "BOOTSTRAP.tmp",
    MEMBER_NAME,
    "MEMBER.tmp",
    MARK_NAME,
    "NEW_CLUSTER.tmp",
];
/// The storage engine's lock file. Sharing it also excludes a process that opens a store here.
const LOCK_NAME: &str = "LOCK";
const FORMAT: u8 = 1;
const SEALED_FORMAT: u8 = 2;
const CHECKED_FORMAT: u8 = 3;
/// The largest file that is read, in bytes.
const LEN_MAX: u64 = 16 << 20;

/// The contents of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) record: Record,
    /// The join response, once a cluster has admitted the node.
    pub(super) welcome: Option<BootstrapState>,
}

encoded_fields!(Progress { record, welcome });

/// The facts with which a member finds its cluster if it cannot open its store. They are no secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Membership {
    pub(super) cluster: ClusterId,
    pub(super) node: NodeId,
    pub(super) name: String,
    /// The peer addresses of some other members.
    pub(super) peers: Vec<String>,
    /// The peer protocol that the cluster has recorded. It is absent while a rollback to 0.19.0 is possible,
    /// because that release cannot read it.
    pub(super) protocol: Option<u16>,
}

impl Encoded for Membership {
    fn write(&self, to: &mut Writer) {
        self.cluster.write(to);
        self.node.write(to);
        self.name.write(to);
        self.peers.write(to);
        if let Some(protocol) = self.protocol {
            to.u16(protocol);
        }
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            cluster: Encoded::read(from)?,
            node: Encoded::read(from)?,
            name: Encoded::read(from)?,
            peers: Encoded::read(from)?,
            protocol: match from.is_empty() {
                true => None,
                false => Some(from.u16()?),
            },
        })
    }
}

impl Progress {
    /// Returns whether the node can create its store.
    pub(super) const fn is_complete(&self) -> bool {
        self.welcome.is_some() || matches!(self.record.phase, Phase::Founding { .. })
    }
}

/// Access to the file in one data directory.
#[derive(Clone, Debug)]
pub(super) struct RecordFile {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    /// The master keys of an encrypted node, the current one first.
    keys: Vec<EncryptionKey>,
}

impl RecordFile {
    pub(super) fn new(engine: &Options) -> Self {
        let keys = engine.encryption().into_iter().flat_map(Encryption::keys);
        Self {
            keys: keys.cloned().collect(),
            disk: Arc::clone(&engine.disk),
            directory: engine.path.clone(),
        }
    }

    /// Creates the directory if necessary, and locks it so that only one process uses its vote.
    pub(super) fn lock(&self) -> Result<Box<dyn DiskLock>, JoinError> {
        let lock = self.create_directory(&self.directory);
        let lock = lock.and_then(|()| self.disk.lock(&self.directory.join(LOCK_NAME)));
        lock.map_err(|error| JoinError::Record {
            path: self.directory.clone(),
            source: match error.kind() {
                ErrorKind::WouldBlock => io::Error::other(
                    "another process has locked it; give each node its own --data-dir",
                ),
                _ => error,
            },
        })
    }

    /// Reads the file, or returns `None` if there is none.
    pub(super) fn load(&self) -> Result<Option<Progress>, JoinError> {
        match self.read() {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            read => read.map(Some).map_err(|error| self.error(error)),
        }
    }

    /// Replaces the file. It is durable on return.
    pub(super) async fn store(&self, progress: &Progress) -> Result<(), JoinError> {
        let (file, bytes) = (self.clone(), self.seal((FORMAT, progress.clone()).to_vec()));
        let written = spawn_blocking(move || file.write(NAME, &bytes)).await;
        let written = written.unwrap_or_else(|ended| Err(io::Error::other(ended)));
        written.map_err(|error| self.error(error))
    }

    /// Durably removes the file and the mark for a new cluster, if they exist.
    pub(super) fn remove(&self) -> Result<(), JoinError> {
        let remove = |name| match self.remove_if_present(name) {
            Ok(true) => self.disk.sync_dir(&self.directory),
            other => other.map(drop),
        };
        let removed = [MARK_NAME, NAME].into_iter().try_for_each(remove);
        removed.map_err(|error| self.error(error))
    }

    /// Creates the directory if necessary, and durably marks it for a new cluster. This takes no lock,
    /// so that it also works beside a waiting node.
    pub(super) fn mark_new_cluster(&self) -> io::Result<()> {
        self.create_directory(&self.directory)?;
        self.write(MARK_NAME, &[])
    }

    pub(super) fn has_new_cluster_mark(&self) -> bool {
        self.read_bytes(MARK_NAME).is_ok()
    }

    /// Reads the membership. A missing or damaged file gives `None`.
    pub(super) fn load_membership(&self) -> Option<Membership> {
        Membership::decode(checked(&self.read_bytes(MEMBER_NAME).ok()?)?).ok()
    }

    /// Returns whether the membership shows that the cluster has reached the floor. This does not open the store.
    pub(super) fn is_known_to_be_upgraded(&self) -> bool {
        let protocol = self.load_membership().and_then(|known| known.protocol);
        protocol.is_some_and(|protocol| protocol >= FLOOR_PROTOCOL)
    }

    /// Durably replaces the membership, unless it is stored already. This waits for the disk.
    pub(super) fn store_membership(&self, membership: &Membership) -> io::Result<()> {
        match self.load_membership().as_ref() == Some(membership) {
            true => Ok(()),
            false => self.write(MEMBER_NAME, &with_checksum(&membership.to_vec())),
        }
    }

    fn read_bytes(&self, name: &str) -> io::Result<Vec<u8>> {
        let file = self.disk.open(&self.directory.join(name), OpenMode::Read)?;
        let len = usize::try_from(file.len()?.min(LEN_MAX)).map_err(io::Error::other)?;
        let mut bytes = vec![0; len];
        let len = file.read_at(&mut bytes, 0)?;
        bytes.truncate(len);
        Ok(bytes)
    }

    fn read(&self) -> io::Result<Progress> {
        match <(u8, Progress)>::decode(&self.unseal(&self.read_bytes(NAME)?)?) {
            Ok((FORMAT, progress)) => Ok(progress),
            _ => Err(io::Error::other(
                "the file is damaged or from a later release; empty the data directory and start \
                 the node again",
            )),
        }
    }

    fn seal(&self, plain: Vec<u8>) -> Vec<u8> {
        match self.keys.first() {
            Some(key) => [vec![SEALED_FORMAT], key.seal(NAME.as_bytes(), &plain)].concat(),
            None => with_checksum(&plain),
        }
    }

    fn unseal(&self, stored: &[u8]) -> io::Result<Vec<u8>> {
        let [SEALED_FORMAT, sealed @ ..] = stored else {
            return Ok(checked(stored).unwrap_or(stored).to_vec());
        };
        let open = |key: &EncryptionKey| key.open(NAME.as_bytes(), sealed).ok();
        self.keys.iter().find_map(open).ok_or_else(|| {
            io::Error::other(
                "the file is encrypted with a key that was not given, or is damaged; start the node \
                 with its --encryption-key-file, or else empty the data directory",
            )
        })
    }

    fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let temporary = format!("{name}.tmp");
        self.remove_if_present(&temporary)?;
        let temporary = self.directory.join(temporary);
        let file = self.disk.open(&temporary, OpenMode::CreateNew)?;
        file.write_at(bytes, 0)?;
        file.sync()?;
        self.disk.rename(&temporary, &self.directory.join(name))?;
        self.disk.sync_dir(&self.directory)
    }

    fn remove_if_present(&self, name: &str) -> io::Result<bool> {
        match self.disk.remove_file(&self.directory.join(name)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            removed => removed.map(|()| true),
        }
    }

    /// Creates a directory and its missing parents durably. A name is synced before anything is
    /// created below it, so only a missing or empty directory can be unsynced.
    fn create_directory(&self, path: &Path) -> io::Result<()> {
        let is_unsynced = match self.disk.read_dir(path) {
            Ok(entries) => entries.is_empty(),
            Err(error) => error.kind() == ErrorKind::NotFound,
        };
        let Some(parent) = path.parent().filter(|_| is_unsynced) else {
            return Ok(());
        };
        let parent = match parent.as_os_str().is_empty() {
            true => Path::new("."),
            false => self.create_directory(parent).map(|()| parent)?,
        };
        self.disk.create_dir_all(path)?;
        self.disk.sync_dir(parent)
    }

    fn error(&self, source: io::Error) -> JoinError {
        let path = self.directory.join(NAME);
        JoinError::Record { path, source }
    }
}

fn with_checksum(bytes: &[u8]) -> Vec<u8> {
    [&[CHECKED_FORMAT][..], &xxh3_64(bytes).to_le_bytes(), bytes].concat()
}

/// Returns the contents of an envelope, if its checksum matches.
fn checked(stored: &[u8]) -> Option<&[u8]> {
    let (checksum, bytes) = stored
        .strip_prefix(&[CHECKED_FORMAT])?
        .split_first_chunk()?;
    (*checksum == xxh3_64(bytes).to_le_bytes()).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use ringwood_env::FaultyDisk;
    use ringwood_types::NodeId;

    use super::*;

    fn file_on(disk: &FaultyDisk) -> RecordFile {
        RecordFile {
            disk: Arc::new(disk.clone()),
            directory: "volume/data".into(),
            keys: Vec::new(),
        }
    }

    #[test]
    fn only_a_membership_with_a_protocol_shows_a_finished_upgrade() {
        let file = file_on(&FaultyDisk::new(1));
        let _lock = file.lock().unwrap();
        assert!(!file.is_known_to_be_upgraded());
        for protocol in [None, Some(FLOOR_PROTOCOL + 1)] {
            let membership = Membership {
                cluster: ClusterId::new(1),
                node: NodeId::new(7),
                name: "n1".to_owned(),
                peers: vec!["n2:7401".to_owned()],
                protocol,
            };
            file.store_membership(&membership).unwrap();
            assert_eq!(file.load_membership(), Some(membership));
            assert_eq!(file.is_known_to_be_upgraded(), protocol.is_some());
        }
    }

    #[tokio::test]
    async fn record_of_an_encrypted_node_opens_only_with_its_key() {
        let disk = FaultyDisk::new(1);
        let with_keys = |keys: &[u8]| RecordFile {
            keys: Vec::from_iter(
                keys.iter()
                    .map(|&key| EncryptionKey::from_bytes(&[key; 32])),
            ),
            ..file_on(&disk)
        };
        let _lock = with_keys(&[]).lock().unwrap();
        let progress = Progress {
            record: Record::new(NodeId::new(7), 1),
            welcome: None,
        };
        with_keys(&[1]).store(&progress).await.unwrap();
        assert!(with_keys(&[]).load().is_err() && with_keys(&[2]).load().is_err());
        assert_eq!(with_keys(&[2, 1]).load().unwrap(), Some(progress));
    }

    #[tokio::test]
    async fn bootstrap_3_stored_record_survives_a_power_cut() {
        let disk = FaultyDisk::new(1);
        let file = file_on(&disk);
        let _lock = file.lock().unwrap();
        assert!(file.lock().is_err());
        assert_eq!(file.load().unwrap(), None);
        for start in 0..20 {
            let progress = Progress {
                record: Record::new(NodeId::new(7), start),
                welcome: None,
            };
            file.store(&progress).await.unwrap();
            assert_eq!(file_on(&disk.image(start)).load().unwrap(), Some(progress));
        }
        file.remove().unwrap();
        assert_eq!(file_on(&disk.image(0)).load().unwrap(), None);
    }
}
