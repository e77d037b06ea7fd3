//! Reads arbitrary bytes as an RDB file. Every value that the reader accepts must be readable again
//! after it is encoded, with the same number of items.
#![no_main]

use std::error::Error;
use std::mem;

use ringwood_redis::rdb::{self, Encoder, Event, Item};

/// Compression and shared field names let a small input expand greatly.
const SIZE_MAX: usize = 16 << 20;

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let (mut encoder, mut items, mut size) = (Encoder::default(), 0_usize, 0);
    // Most inputs are invalid, and only a panic is a failure.
    let _ = rdb::read_file::<Box<dyn Error>>(input, |event| {
        match event {
            Event::Item(_, Item::Unsupported(_)) => {}
            Event::Item(_, item) => {
                (items, size) = (items + 1, size + item.size());
                encoder.push(item);
            }
            Event::End(_) if items > 0 => {
                let payload = mem::take(&mut encoder).into_payload();
                let read = rdb::read_payload::<rdb::Error>(&payload, |_| {
                    items -= 1;
                    Ok(())
                });
                assert!(read.is_ok() && items == 0, "{read:?}");
            }
            _ => {}
        }
        (size <= SIZE_MAX).then_some(()).ok_or("too large".into())
    });
});
