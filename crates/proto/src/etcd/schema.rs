//! Describes the messages as data, so that one function can check or transcode all of them.

/// The fields of a message.
pub type Schema = &'static [Field];

/// A message that has a [`Schema`].
pub trait Described: prost::Message + Default {
    /// Returns the fields of the message.
    fn schema() -> Schema;
}

/// One field of a message.
#[derive(Debug)]
pub struct Field {
    /// The field's number on the wire.
    pub number: u32,
    /// The field's name in JSON.
    pub name: &'static str,
    /// The type of the field, or of its elements.
    pub kind: Kind,
    /// Whether the field is a list.
    pub is_repeated: bool,
}

/// The type of a value.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    Bool,
    Signed,
    Unsigned,
    Bytes,
    Text,
    /// The names of the numbers from 0 upwards.
    Enumeration(&'static [&'static str]),
    /// A function, because a transaction contains transactions.
    Message(fn() -> Schema),
}
