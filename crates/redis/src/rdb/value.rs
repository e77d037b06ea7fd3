//! Reads a value of any RDB type.

use super::input::Input;
use super::packed::Container::{self, IntSet, Listpack, Ziplist};
use super::packed::Packed;
use super::{Error, Item, VALKEY_VERSION, stream};
use crate::collection::{Element, Shape};

/// The types that the writer uses too.
pub(super) const STRING: u8 = 0;
pub(super) const LIST: u8 = 1;
pub(super) const SET: u8 = 2;
pub(super) const HASH: u8 = 4;
pub(super) const SORTED_SET: u8 = 5;
pub(super) const STREAM: u8 = 21;
/// Hashes whose fields expire.
pub(super) const VALKEY_EXPIRING_HASH: u8 = 22;
pub(super) const REDIS_EXPIRING_HASH: u8 = 24;

/// Passes the items of a value with the type `code` to `sink`.
pub(super) fn read<E: From<Error>>(
    input: &mut Input<'_>,
    code: u8,
    version: u16,
    sink: &mut dyn FnMut(Item) -> Result<(), E>,
) -> Result<(), E> {
    match code {
        STRING => sink(Item::String(input.string()?)),
        LIST => plain(input, Shape::List, sink),
        SET => plain(input, Shape::Set, sink),
        HASH => plain(input, Shape::Hash, sink),
        SORTED_SET => plain(input, Shape::SortedSet, sink),
        7 => sink(Item::Unsupported(format!(
            "a value of the module type {}",
            skip_module(input)?
        ))),
        10 => packed(input, Ziplist, Shape::List, sink),
        11 => packed(input, IntSet, Shape::Set, sink),
        12 => packed(input, Ziplist, Shape::SortedSet, sink),
        13 => packed(input, Ziplist, Shape::Hash, sink),
        14 => (0..input.length()?).try_for_each(|_| packed(input, Ziplist, Shape::List, sink)),
        15 => stream::read(input, 1, sink),
        16 => packed(input, Listpack, Shape::Hash, sink),
        17 => packed(input, Listpack, Shape::SortedSet, sink),
        18 => (0..input.length()?).try_for_each(|_| match input.length()? {
            1 => sink(Item::Element(Shape::List, Element::new(input.string()?))),
            2 => packed(input, Listpack, Shape::List, sink),
            _ => Err(Error::Damaged("list node", input.offset).into()),
        }),
        19 => stream::read(input, 2, sink),
        20 => packed(input, Listpack, Shape::Set, sink),
        STREAM => stream::read(input, 3, sink),
        VALKEY_EXPIRING_HASH if version == VALKEY_VERSION => {
            (0..input.length()?).try_for_each(|_| {
                let field = Element::field(input.string()?, input.string()?);
                sink(Item::Element(Shape::Hash, field.expiring(input.time()?)))
            })
        }
        // Valkey numbers its further types independently.
        _ if version == VALKEY_VERSION => Err(Error::UnknownType(code, input.offset).into()),
        REDIS_EXPIRING_HASH => plain_expiring_hash(input, sink),
        25 => packed_expiring_hash(input, sink),
        26 => stream::read(input, 4, sink),
        27 => stream::read(input, 5, sink),
        28 => {
            skip_array(input)?;
            sink(Item::Unsupported("an array".to_owned()))
        }
        _ => Err(Error::UnknownType(code, input.offset).into()),
    }
}

/// Skips the data of a module, and returns the name of its type.
pub(super) fn skip_module(input: &mut Input<'_>) -> Result<String, Error> {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let id = input.length()?;
    let letter = |at: u32| char::from(LETTERS[(id >> (58 - 6 * at) & 63) as usize]);
    loop {
        match input.length()? {
            0 => return Ok((0..9).map(letter).collect()),
            1 | 2 => input.length().map(drop),
            3 => input.array::<4>().map(drop),
            4 => input.array::<8>().map(drop),
            5 => input.string().map(drop),
            _ => input.valid(None, "module data"),
        }?;
    }
}

/// Reads a count and that many elements.
fn plain<E: From<Error>>(
    input: &mut Input<'_>,
    shape: Shape,
    sink: &mut dyn FnMut(Item) -> Result<(), E>,
) -> Result<(), E> {
    for _ in 0..input.length()? {
        let mut element = Element::new(input.string()?);
        match shape {
            Shape::Hash => element.value = input.string()?,
            Shape::SortedSet => element.score = f64::from_le_bytes(input.array()?),
            _ => {}
        }
        sink(input.valid(item(shape, element), "score")?)?;
    }
    Ok(())
}

fn packed<E: From<Error>>(
    input: &mut Input<'_>,
    container: Container,
    shape: Shape,
    sink: &mut dyn FnMut(Item) -> Result<(), E>,
) -> Result<(), E> {
    let next = |packed: &mut Packed| {
        let mut element = Element::new(packed.entry()?);
        match shape {
            Shape::Hash => element.value = packed.entry()?,
            Shape::SortedSet => element.score = packed.number()?,
            _ => {}
        }
        item(shape, element)
    };
    let packed = Packed::open(container, input.string()?);
    let mut packed = input.valid(packed, shape.name())?;
    while packed.has_more() {
        sink(input.valid(next(&mut packed), shape.name())?)?;
    }
    Ok(())
}

fn item(shape: Shape, element: Element) -> Option<Item> {
    (!element.score.is_nan()).then_some(Item::Element(shape, element))
}

/// Reads the earliest expiry time and the fields. Each starts with its distance from that time plus 1,
/// or with 0 if it never expires.
fn plain_expiring_hash<E: From<Error>>(
    input: &mut Input<'_>,
    sink: &mut dyn FnMut(Item) -> Result<(), E>,
) -> Result<(), E> {
    let earliest = input.time()?.unwrap_or(0);
    for _ in 0..input.length()? {
        let time = input
            .length()?
            .checked_sub(1)
            .map(|delay| earliest.saturating_add(delay));
        let field = Element::field(input.string()?, input.string()?);
        sink(Item::Element(Shape::Hash, field.expiring(time)))?;
    }
    Ok(())
}

/// Reads the earliest expiry time, and a listpack of fields, values and times. The time 0 means never.
fn packed_expiring_hash<E: From<Error>>(
    input: &mut Input<'_>,
    sink: &mut dyn FnMut(Item) -> Result<(), E>,
) -> Result<(), E> {
    let next = |packed: &mut Packed| {
        let field = Element::field(packed.entry()?, packed.entry()?);
        Some(field.expiring(Some(packed.number()?).filter(|&time| time > 0)))
    };
    let (_earliest, packed) = (input.time()?, Packed::open(Listpack, input.string()?));
    let mut packed = input.valid(packed, "hash")?;
    while packed.has_more() {
        sink(Item::Element(
            Shape::Hash,
            input.valid(next(&mut packed), "hash")?,
        ))?;
    }
    Ok(())
}

/// Skips a sparse array: a count, an optional position for insertions, and indexes with tagged values.
fn skip_array(input: &mut Input<'_>) -> Result<(), Error> {
    let count = input.length()?;
    if input.length()? != 0 {
        input.length()?;
    }
    (0..count).try_for_each(|_| match (input.length()?, input.length()?) {
        (_, 0 | 3) => input.string().map(drop),
        (_, 1 | 2) => input.array::<8>().map(drop),
        _ => input.valid(None, "array"),
    })
}
