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
        _ => {
            skip_expiring_hash(input, code, version)?;
            sink(Item::Unsupported("a hash whose fields expire".to_owned()))
        }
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

/// Skips a hash with an expiry time for each field. Fails if `code` is not such a type.
fn skip_expiring_hash(input: &mut Input<'_>, code: u8, version: u16) -> Result<(), Error> {
    match (code, version == VALKEY_VERSION) {
        (22, true) => (0..input.length()?).try_for_each(|_| {
            let (_field, _value, _time) = (input.string()?, input.string()?, input.time()?);
            Ok(())
        }),
        (24, false) => {
            let (_earliest, count) = (input.time()?, input.length()?);
            (0..count).try_for_each(|_| {
                let (_delay, _field, _value) = (input.length()?, input.string()?, input.string()?);
                Ok(())
            })
        }
        (25, false) => input.time().and_then(|_earliest| input.string()).map(drop),
        _ => Err(Error::UnknownType(code, input.offset)),
    }
}
