//! Stores small files in batches, because a request costs more than such a file.
//!
//! A batch gets one attempt. The caller puts every other file on its own, which retries and reports errors.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use ringwood_api::json::EntryReply;
use ringwood_cli_core::client::{Client, PutReport, batch_capacity};
use sha2::{Digest, Sha256};

use crate::import_export::put_item::PutItem;

/// The size of the largest small file, in bytes.
pub(super) const LEN_MAX: u64 = 16 << 10;
/// The most files in one batch.
const COUNT_MAX: usize = 64;
/// The batches in flight hold about one in this many of the files so far.
const IN_FLIGHT_ONE_IN: usize = 8;

/// Returns the number of files in a batch after `seen` files. Batches grow slowly, so that a small tree
/// uses all workers, and an interruption repeats only a small part of the import.
pub(super) fn batch_len(seen: usize, workers: usize) -> usize {
    (seen / workers.max(1) / IN_FLIGHT_ONE_IN + 1).min(COUNT_MAX)
}

/// Stores files under their keys, and returns the hash of each file that is now stored. An absent file
/// only keeps its place in the result.
pub(super) fn store(client: &Client, files: &[Option<(&Path, &[u8])>]) -> Vec<Option<String>> {
    let mut hashes = vec![None; files.len()];
    let is_worthwhile = files.iter().flatten().count() > 1;
    let Some(Ok(limits)) = is_worthwhile.then(|| client.limits()) else {
        return hashes;
    };
    let mut items = Vec::new();
    let mut room = batch_capacity(&limits);
    for (file, hash) in files.iter().zip(&mut hashes).take(limits.batch_items) {
        if let Some((path, key)) = *file
            && let Some(content) = read(path)
            && let item = encode(path, key, &content)
            && item.len() <= room
        {
            room -= item.len();
            items.push(item);
            *hash = Some(base16ct::lower::encode_string(&Sha256::digest(&content)));
        }
    }
    match client.put_batch(&Vec::from_iter(items.iter().map(Vec::as_slice))) {
        Ok(PutReport::AllStored) => {}
        Ok(PutReport::Each(report)) => {
            let sent = hashes.iter_mut().filter(|hash| hash.is_some());
            let mut results = report.results.iter();
            for hash in sent {
                hash.take_if(|_| results.next().is_none_or(|one| one.status != "stored"));
            }
        }
        Err(_) => hashes.fill(None),
    }
    hashes
}

/// Returns `None` if the file cannot be read, or has grown and is no longer small.
fn read(path: &Path) -> Option<Vec<u8>> {
    let mut content = Vec::with_capacity(LEN_MAX.try_into().ok()?);
    let mut file = File::open(path).ok()?.take(LEN_MAX + 1);
    file.read_to_end(&mut content).ok()?;
    (file.limit() > 0).then_some(content)
}

fn encode(path: &Path, key: &[u8], content: &[u8]) -> Vec<u8> {
    let entry = &EntryReply {
        value: Some(base64_simd::STANDARD.encode_to_string(content)),
        content_type: mime_guess::from_path(path).first_raw().map(str::to_owned),
        ..EntryReply::of_key(key)
    };
    let mut item = Vec::new();
    PutItem {
        entry,
        expiry: None,
    }
    .write(&mut item);
    item
}
