//! Generates the input of imports and uploads. Values are copied from a pool of random bytes, so that
//! the generator takes little CPU time from the job that it feeds.

use std::io::{self, Write};
use std::time::Duration;

use crate::load;

const KEY_LEN: usize = 16;
/// The pool is far larger than the window of a compressor, so its reuse saves almost no space.
const POOL_LEN: usize = 64 << 20;
/// A value may have 5 GiB by default.
const UPLOAD_LEN_MAX: u64 = 5 << 30;
const BASE64: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

pub(super) struct Pool {
    bytes: Vec<u8>,
    base64: Vec<u8>,
}

impl Pool {
    /// The pool is the same in every run, so that a later run can check a kept cluster.
    pub(super) fn new() -> Self {
        let words = (0..POOL_LEN as u64 / 8).map(load::next);
        let bytes = Vec::from_iter(words.flat_map(u64::to_le_bytes));
        let base64 = Vec::from_iter(bytes.iter().map(|&byte| BASE64[usize::from(byte % 64)]));
        Self { bytes, base64 }
    }
}

#[derive(Clone, Copy)]
pub(super) struct Input<'a> {
    pool: &'a Pool,
    pub(super) value_len: usize,
    pub(super) keys: u64,
}

impl<'a> Input<'a> {
    pub(super) fn new(pool: &'a Pool, value_len: usize, megabytes: Option<u64>) -> Self {
        let keys_in =
            |megabytes: u64| (megabytes * 1_000_000).div_ceil((KEY_LEN + value_len) as u64);
        let keys = megabytes.map_or(keys_in(300).min(1_000_000), keys_in);
        Self {
            pool,
            value_len,
            keys,
        }
    }

    /// Returns the size of all keys and values, in bytes.
    pub(super) fn size(self) -> u64 {
        self.keys * (KEY_LEN + self.value_len) as u64
    }

    pub(super) fn upload_size(self) -> u64 {
        self.size().min(UPLOAD_LEN_MAX)
    }

    /// Returns the time after which a job on this data counts as stuck. It allows for 2 MB/s.
    pub(super) fn timeout(self) -> Duration {
        Duration::from_secs(300 + self.size() / 2_000_000)
    }

    pub(super) fn write_ndjson(self, out: &mut dyn Write) -> io::Result<()> {
        for number in 0..self.keys {
            out.write_all(b"{")?;
            self.write_fields(number, out)?;
            out.write_all(b"}\n")?;
        }
        Ok(())
    }

    /// Writes the JSON fields of one entry. Consecutive numbers have distinct keys in random order.
    pub(super) fn write_fields(self, number: u64, out: &mut dyn Write) -> io::Result<()> {
        let key = load::next(number);
        write!(out, r#""key":"{key:016x}","value":""#)?;
        (self.value(key).iter()).try_for_each(|part| out.write_all(part))?;
        out.write_all(br#"","encoding":"base64""#)
    }

    /// Returns the parts of a value in base64. Its second half repeats the first.
    pub(super) fn value(self, key: u64) -> [&'a [u8]; 3] {
        let (digits, half) = ((4 * self.value_len).div_ceil(3), self.value_len / 6 * 4);
        let random = &self.pool.base64[key as usize % (POOL_LEN - digits)..];
        // The unused bits of the last digit must be zero.
        let end = &b"A=="[..=digits.next_multiple_of(4) - digits];
        [&random[..half], &random[..digits - half - 1], end]
    }

    /// Writes a value that does not compress.
    pub(super) fn write_upload(self, out: &mut dyn Write) -> io::Result<()> {
        let size = self.upload_size() as usize;
        for offset in (0..size).step_by(POOL_LEN) {
            out.write_all(&self.pool.bytes[..POOL_LEN.min(size - offset)])?;
        }
        Ok(())
    }
}
