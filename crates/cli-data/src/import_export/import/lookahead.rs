//! Checks that a JSON input has the fields of `--fields`, before anything is imported.
//!
//! A misspelled `ttl=NAME` would store all values for ever. JSON has no header, and any item may lack an
//! optional field, so the check reads until it has seen each field once. That is usually the first item. It keeps
//! a copy of the text for the import, because a pipe cannot be read twice.

use std::io::{self, BufRead, BufReader, Read, Seek, Write};

use ringwood_cli_core::text_input::InputError;
use ringwood_cli_core::text_input::json::JsonObjects;

use super::{Fields, RECORD_LEN_MAX};

/// The most bytes of the copy that stay in memory. A longer copy goes to a temporary file.
const IN_MEMORY_MAX: usize = 16 << 20;

/// Returns the whole text of `input`, and the first listed field that none of its items has.
///
/// # Errors
/// If the input cannot be read, or has malformed JSON before all fields were seen.
pub(in crate::import_export) fn find_missing(
    mut input: impl BufRead + 'static,
    fields: &Fields,
) -> Result<(Box<dyn BufRead>, Option<String>), InputError> {
    let mut missing = Vec::from_iter(fields.optional_sources());
    let mut copy = tempfile::spooled_tempfile(IN_MEMORY_MAX);
    let mut has_items = false;
    let mut objects = JsonObjects::new(BufReader::new(Tee(&mut input, &mut copy)), RECORD_LEN_MAX);
    while !missing.is_empty()
        && let Some(object) = objects.next()?
    {
        let found = object.fields()?;
        missing.retain(|name| found.iter().all(|field| field.name != *name));
        has_items = true;
    }
    drop(objects);
    copy.rewind()?;
    let first = missing.first().filter(|_| has_items);
    let text = BufReader::new(copy).chain(input);
    Ok((Box::new(text), first.map(|&name| name.to_owned())))
}

/// A reader that writes a copy of all bytes that it returns.
struct Tee<R, W>(R, W);

impl<R: Read, W: Write> Read for Tee<R, W> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let len = self.0.read(out)?;
        self.1.write_all(&out[..len])?;
        Ok(len)
    }
}
