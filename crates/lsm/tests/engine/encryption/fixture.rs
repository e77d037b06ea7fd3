//! Tests of a stored directory of format 4.
//!
//! Release 0.8.0 wrote `fixtures/format-4` with [`master_key`]. It encrypted `fixtures/format-2` in
//! place and flushed it, began a rotation of the data key, rewrote two files, put the key `last`,
//! and was killed. The directory thus has every kind of file, and both data keys are in use.

use ringwood_lsm::verify;

use super::*;
use crate::store_kit::options;
use crate::upgrade::{changes, load_fixture};

#[test]
fn a_store_of_format_4_opens_and_finishes_its_rotation() {
    let (disk, mut expected) = (load_fixture("format-4"), changes());
    let data = expected.get_mut("data").unwrap();
    data.insert(b"last".to_vec(), b"of all".to_vec());
    assert!(verify(&options(&disk)).unwrap().is_clean());
    let db = open_and_read(options(&disk), &expected);
    assert!(db.encryption_status().unwrap().rewrite.is_some());
    db.wait_for_rewrite().unwrap();
    db.close().unwrap();
    open_and_read(options(&disk), &expected);
}

#[test]
fn a_store_of_format_2_is_encrypted_in_place() {
    let disk = load_fixture("format-2");
    let db = open_and_read(converting(&disk), &changes());
    // Earlier releases refuse this version before they read any other file.
    let current = disk.read_file("/store/CURRENT").unwrap();
    assert!(current.starts_with(b"ringwood format 4 "));
    db.wait_for_rewrite().unwrap();
    db.close().unwrap();
    open_and_read(options(&disk), &changes());
}
