//! Tests of reads that are in flight together, on a real file.

use super::*;
use crate::{Disk, OpenMode, RealDisk};

const PAGES: u16 = 300;

/// Returns a deleted file that is not in the page cache. Each of its pages repeats its own number.
fn cold_file() -> Arc<dyn DiskFile> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("pages");
    let file = RealDisk.open(&path, OpenMode::CreateNew).unwrap();
    let pages = (0..PAGES).flat_map(|page| page.to_le_bytes().repeat(2048));
    file.write_at(&Vec::from_iter(pages), 0).unwrap();
    file.sync().unwrap();
    file.will_not_need(0, 0);
    file
}

/// Reads the last two bytes of `page` and the first two of the next.
fn boundary(file: &Arc<dyn DiskFile>, page: u16) -> FileRead {
    FileRead::new(Arc::clone(file), u64::from(page) * 4096 + 4094, 4)
}

#[test]
fn each_read_gets_its_own_bytes_and_a_short_read_fails_alone() {
    let file = cold_file();
    let reads = Vec::from_iter((0..PAGES).map(|page| boundary(&file, page)));
    let mut performed = reads.clone();
    let together = read_together(reads);
    performed.iter_mut().for_each(FileRead::perform);
    for mut reads in [together, performed] {
        assert_eq!(reads.len(), PAGES.into());
        assert_eq!(reads.pop().unwrap().bytes(), None);
        for (read, page) in reads.iter().zip(0u16..) {
            let expected = [page, page + 1].map(u16::to_le_bytes);
            assert_eq!(read.bytes(), Some(expected.as_flattened()));
        }
    }
}

#[test]
fn small_groups_overtake_a_group_that_exceeds_the_depth() {
    let Ok(mut ring) = ReadRing::new() else {
        return assert!(!has_io_uring());
    };
    let file = cold_file();
    let large = (0..PAGES).map(|page| boundary(&file, page));
    ring.push(large.collect(), "large");
    ring.push(Vec::new(), "empty");
    ring.push(vec![boundary(&file, 7)], "small");
    let mut order = Vec::new();
    ring.finish(|_, tag| order.push(tag)).unwrap();
    assert_eq!(order, ["empty", "small", "large"]);
}
