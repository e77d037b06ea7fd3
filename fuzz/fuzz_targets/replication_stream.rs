//! Reads arbitrary bytes as a server's answer to `PSYNC`. The offset must count exactly the bytes that
//! were read, because an import resumes there.
#![no_main]

use ringwood_redis::migration::{Change, Reader, SyncStart, copy_snapshot};

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let mut from = Reader { input, offset: 0 };
    let Ok(status) = from.response() else { return };
    let start = status.bytes().and_then(|text| SyncStart::parse(text));
    if matches!(start, Some(SyncStart::Full(..)))
        && copy_snapshot(&mut from, &mut Vec::new()).is_err()
    {
        return;
    }
    while let Ok(args) = from.command() {
        assert_eq!(from.offset, (input.len() - from.input.len()) as u64);
        drop(Change::of(args));
    }
});
