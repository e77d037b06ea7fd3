//! Tests of encryption at rest. The oracles add random rotations, crashes and corruption.

mod fixture;
mod forgery;
mod keys;
mod nonces;
mod rewrite;

use std::collections::BTreeMap;

use ringwood_env::FaultyDisk;
use ringwood_lsm::{Db, Encryption, EncryptionProblem, Error, Options, Result};

use crate::store_kit::{PATH, master_key, open_and_read, plain_options, read_everything};

/// The options that encrypt a plain store in place.
fn converting(disk: &FaultyDisk) -> Options {
    plain_options(disk).encrypted(Encryption::new(master_key()).encrypt_existing(true))
}

/// The contents of all files of the store, except the lock file.
fn contents(disk: &FaultyDisk) -> BTreeMap<String, Vec<u8>> {
    let is_data = |path: &String| path.starts_with(&PATH[1..]) && !path.ends_with("LOCK");
    let paths = disk.paths().into_iter().filter(is_data);
    paths
        .map(|path| (path.clone(), disk.read_file(path).unwrap()))
        .collect()
}

/// The files of the store that contain any of these byte strings.
fn files_with(disk: &FaultyDisk, markers: &[&[u8]]) -> Vec<String> {
    let mut files = contents(disk);
    files.retain(|_, bytes| {
        let contains = |marker: &&[u8]| bytes.windows(marker.len()).any(|at| at == *marker);
        markers.iter().any(contains)
    });
    files.into_keys().collect()
}

fn path_with(disk: &FaultyDisk, part: &str) -> String {
    let mut paths = contents(disk).into_keys();
    paths.find(|path| path.contains(part)).unwrap()
}

fn problem<T: std::fmt::Debug>(outcome: Result<T>) -> EncryptionProblem {
    match outcome {
        Err(Error::Encryption { problem, .. }) => problem,
        other => panic!("{other:?}"),
    }
}
