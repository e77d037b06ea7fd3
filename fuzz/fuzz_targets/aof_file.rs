//! Reads arbitrary bytes as the manifest of an append-only directory, and replays them as one of its
//! files. The data of every accepted file must be readable.
#![no_main]

use ringwood_redis::migration::{Error, Replay, parse_manifest};

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    for name in parse_manifest(input).unwrap_or_default() {
        assert!(!name.contains(&b'/'));
    }
    let mut replay = Replay::new(1000);
    if replay.apply(input).is_ok() {
        replay
            .finish::<Error>(|_| Ok(()))
            .expect("the data is readable");
    }
});
