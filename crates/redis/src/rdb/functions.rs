//! The payload of `FUNCTION DUMP`: an opcode and the source for each library, then the usual end.

use bytes::Bytes;
use crc_fast::CrcAlgorithm::Crc64Redis;

use super::encode::put_lengths;
use super::input::Input;
use super::{Error, open_payload};

const LIBRARY: u8 = 0xf5;
/// The version of Redis 7.0, which introduced functions.
const VERSION: u16 = 10;

/// Returns the payload for libraries with these `sources`.
pub(crate) fn dump_functions<'a>(sources: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut payload = Vec::new();
    for source in sources {
        payload.push(LIBRARY);
        put_lengths(&mut payload, [source.len() as u64]);
        payload.extend_from_slice(source);
    }
    payload.extend(VERSION.to_le_bytes());
    payload.extend(crc_fast::checksum(Crc64Redis, &payload).to_le_bytes());
    payload
}

/// Returns the sources in a payload, if they need at most `room` bytes of memory.
///
/// # Errors
/// If the payload is invalid or too large.
pub fn restore_functions(payload: &[u8], mut room: u64) -> Result<Vec<Bytes>, Error> {
    let (mut body, mut sources) = (open_payload(payload)?.0, Vec::new());
    while !body.is_empty() {
        let mut input = Input::new(&mut body, room);
        let [opcode] = input.array()?;
        input.valid((opcode == LIBRARY).then_some(()), "library")?;
        let source = input.string()?;
        room = room
            .checked_sub((size_of::<Bytes>() + source.len()) as u64)
            .ok_or(Error::TooLarge)?;
        sources.push(source);
    }
    Ok(sources)
}
