//! Arbitrary bytes as the documents, segment entries and object names of a backup, and as its ledger.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| ringwood_backup::fuzz::parse(bytes));
