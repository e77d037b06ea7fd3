//! Encodes and finds the two kinds of protobuf fields that the benchmarks use: integers and bytes.

const INTEGER: u8 = 0;
const BYTES: u8 = 2;

/// Encodes bytes or a message as a field whose number is below 16.
pub(crate) fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
    let mut field = number_field(number, bytes.len() as u64);
    field[0] |= BYTES;
    field.extend_from_slice(bytes);
    field
}

/// Encodes an integer as a field whose number is below 16.
pub(crate) fn number_field(number: u8, mut value: u64) -> Vec<u8> {
    let mut field = vec![number << 3];
    while value >= 0x80 {
        field.push(0x80 | (value & 0x7f) as u8);
        value >>= 7;
    }
    field.push(value as u8);
    field
}

/// Returns each occurrence of a field that holds bytes or a message.
pub(crate) fn bytes_in(message: &[u8], number: u64) -> impl Iterator<Item = &[u8]> {
    fields(message).filter_map(move |(found, _, bytes)| (found == number).then_some(bytes))
}

/// Returns an integer field, which is 0 if it is absent.
pub(crate) fn number_in(message: &[u8], number: u64) -> u64 {
    let found = fields(message).find(|&(found, ..)| found == number);
    found.map_or(0, |(_, value, _)| value)
}

/// Yields the number, the integer or length, and the bytes of each field. Ends at a malformed one.
fn fields(mut rest: &[u8]) -> impl Iterator<Item = (u64, u64, &[u8])> {
    std::iter::from_fn(move || {
        let tag = take_varint(&mut rest)?;
        let value = take_varint(&mut rest)?;
        let len = match (tag & 7) as u8 {
            INTEGER => 0,
            BYTES => value as usize,
            _ => return None,
        };
        Some((tag >> 3, value, rest.split_off(..len)?))
    })
}

fn take_varint(input: &mut &[u8]) -> Option<u64> {
    let len = input.iter().position(|&byte| byte < 0x80)? + 1;
    let bytes = input.split_off(..len)?.iter().rev();
    Some(bytes.fold(0, |value, &byte| value << 7 | u64::from(byte & 0x7f)))
}
