//! Generates the input of imports and uploads. Values are copied from a pool of random bytes, so that
//! the generator takes little CPU time from the job that it feeds.

use std::fs::File;
use std::io::{self, Read, Write};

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
    pub(super) fn new() -> io::Result<Self> {
        let mut bytes = vec![0; POOL_LEN];
        File::open("/dev/urandom")?.read_exact(&mut bytes)?;
        let base64 = Vec::from_iter(bytes.iter().map(|&byte| BASE64[usize::from(byte % 64)]));
        Ok(Self { bytes, base64 })
    }
}

#[derive(Clone, Copy)]
pub(super) struct Input<'a> {
    pool: &'a Pool,
    value_len: usize,
    keys: u64,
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

    /// Writes distinct keys in random order. The second half of each value repeats the first.
    pub(super) fn write_ndjson(self, out: &mut dyn Write) -> io::Result<()> {
        let (digits, half) = ((4 * self.value_len).div_ceil(3), self.value_len / 6 * 4);
        // The unused bits of the last digit must be zero.
        let padding = "=".repeat(digits.next_multiple_of(4) - digits);
        let end = format!("A{padding}\",\"encoding\":\"base64\"}}\n");
        for key in (0..self.keys).map(load::next) {
            let random = &self.pool.base64[key as usize % (POOL_LEN - digits)..];
            write!(out, r#"{{"key":"{key:016x}","value":""#)?;
            out.write_all(&random[..half])?;
            out.write_all(&random[..digits - half - 1])?;
            out.write_all(end.as_bytes())?;
        }
        Ok(())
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
