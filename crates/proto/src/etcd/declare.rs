//! The macros that declare messages and enumerations, and the encoding of their fields.

use prost::DecodeError;
use prost::bytes::{Buf, BufMut, Bytes};
use prost::encoding::{self, DecodeContext, WireType};

use super::schema::{Described, Kind};

type Merged = Result<(), DecodeError>;

/// The type of a field.
pub(super) trait Value: Default {
    const KIND: Kind;
    const IS_REPEATED: bool = false;

    /// Returns whether a plain field with this value is left out of the encoding.
    fn is_omitted(&self) -> bool {
        false
    }
    fn field_len(&self, number: u32) -> usize;
    fn put_field(&self, number: u32, out: &mut impl BufMut);
    fn take_field(&mut self, wire: WireType, input: &mut impl Buf, ctx: DecodeContext) -> Merged;
}

/// Implements the encoding of a [`Value`] with a module of `prost::encoding`.
macro_rules! encoded_as {
    ($module:ident $(, $inner:tt)?) => {
        #[inline]
        fn field_len(&self, number: u32) -> usize {
            prost::encoding::$module::encoded_len(number, &(*self)$(.$inner)?)
        }
        #[inline]
        fn put_field(&self, number: u32, out: &mut impl prost::bytes::BufMut) {
            prost::encoding::$module::encode(number, &(*self)$(.$inner)?, out);
        }
        fn take_field(
            &mut self,
            wire: prost::encoding::WireType,
            input: &mut impl prost::bytes::Buf,
            ctx: prost::encoding::DecodeContext,
        ) -> Result<(), prost::DecodeError> {
            prost::encoding::$module::merge(wire, &mut (*self)$(.$inner)?, input, ctx)
        }
    };
}

macro_rules! scalars {
    ($($type:ty: $module:ident $kind:ident $omitted:expr;)*) => {$(
        impl Value for $type {
            const KIND: Kind = Kind::$kind;

            #[inline]
            fn is_omitted(&self) -> bool {
                *self == $omitted
            }
            encoded_as!($module);
        }
    )*};
}

scalars! {
    bool: bool Bool false;
    i64: int64 Signed 0;
    u64: uint64 Unsigned 0;
    Bytes: bytes Bytes "";
    String: string Text "";
}

impl<M: Described> Value for M {
    const KIND: Kind = Kind::Message(M::schema);

    encoded_as!(message);
}

impl<M: Described> Value for Option<M> {
    const KIND: Kind = M::KIND;

    fn field_len(&self, number: u32) -> usize {
        self.as_ref().map_or(0, |value| value.field_len(number))
    }

    fn put_field(&self, number: u32, out: &mut impl BufMut) {
        if let Some(value) = self {
            value.put_field(number, out);
        }
    }

    fn take_field(&mut self, wire: WireType, input: &mut impl Buf, ctx: DecodeContext) -> Merged {
        self.get_or_insert_default().take_field(wire, input, ctx)
    }
}

impl<V: Value> Value for Vec<V> {
    const KIND: Kind = V::KIND;
    const IS_REPEATED: bool = true;

    fn field_len(&self, number: u32) -> usize {
        self.iter().map(|value| value.field_len(number)).sum()
    }

    fn put_field(&self, number: u32, out: &mut impl BufMut) {
        for value in self {
            value.put_field(number, out);
        }
    }

    fn take_field(&mut self, wire: WireType, input: &mut impl Buf, ctx: DecodeContext) -> Merged {
        // Enumerations are the only numbers in lists. They may arrive packed into one field.
        if const { matches!(V::KIND, Kind::Enumeration(_)) } && wire == WireType::LengthDelimited {
            return encoding::merge_loop(self, input, ctx, |list, input, ctx| {
                list.take_field(WireType::Varint, input, ctx)
            });
        }
        let mut value = V::default();
        value.take_field(wire, input, ctx)?;
        self.push(value);
        Ok(())
    }
}

/// Declares enumerations. They are open: a peer may send a number that has no name.
macro_rules! enumerations {
    ($($name:ident { $($constant:ident = $number:literal),* })*) => {$(
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct $name(pub i32);

        impl $name {
            $(pub const $constant: Self = Self($number);)*
        }

        impl declare::Value for $name {
            const KIND: schema::Kind = schema::Kind::Enumeration(&[$(stringify!($constant)),*]);

            #[inline]
            fn is_omitted(&self) -> bool {
                self.0 == 0
            }
            encoded_as!(int32, 0);
        }
    )*};
}

macro_rules! schema_field {
    ($number:literal $name:ident $($json:literal)?: $type:ty) => {
        schema::Field {
            number: $number,
            name: [$($json,)? stringify!($name)][0],
            kind: <$type as declare::Value>::KIND,
            is_repeated: <$type as declare::Value>::IS_REPEATED,
        }
    };
}

/// Declares messages. The part after `+` is a group of fields of which at most one is set.
macro_rules! messages {
    ($(
        $(#[$attribute:meta])*
        $name:ident { $($number:literal $field:ident $($json:literal)?: $type:ty),* }
        $(+ $group:ident: $choice:ident {
            $($case_number:literal $case:ident: $variant:ident($case_type:ty)),*
        })?
    )*) => {$(
        $(#[$attribute])*
        #[derive(Clone, Debug, Default, PartialEq)]
        pub struct $name {
            $(pub $field: $type,)*
            $(pub $group: Option<$choice>,)?
        }

        $(
            #[derive(Clone, Debug, PartialEq)]
            pub enum $choice {
                $($variant($case_type),)*
            }
        )?

        impl schema::Described for $name {
            fn schema() -> schema::Schema {
                const FIELDS: schema::Schema = &[
                    $(schema_field!($number $field $($json)?: $type),)*
                    $($(schema_field!($case_number $case: $case_type),)*)?
                ];
                FIELDS
            }
        }

        #[allow(unused_mut, unused_variables)] // in a message without fields
        impl prost::Message for $name {
            fn encode_raw(&self, out: &mut impl prost::bytes::BufMut) {
                $(if !declare::Value::is_omitted(&self.$field) {
                    declare::Value::put_field(&self.$field, $number, out);
                })*
                $(match &self.$group {
                    $(Some($choice::$variant(value)) => declare::Value::put_field(value, $case_number, out),)*
                    None => {}
                })?
            }

            fn merge_field(
                &mut self,
                number: u32,
                wire: prost::encoding::WireType,
                input: &mut impl prost::bytes::Buf,
                ctx: prost::encoding::DecodeContext,
            ) -> Result<(), prost::DecodeError> {
                match number {
                    $($number => declare::Value::take_field(&mut self.$field, wire, input, ctx),)*
                    $($($case_number => {
                        let mut value = <$case_type>::default();
                        declare::Value::take_field(&mut value, wire, input, ctx)?;
                        self.$group = Some($choice::$variant(value));
                        Ok(())
                    })*)?
                    _ => prost::encoding::skip_field(wire, number, input, ctx),
                }
            }

            fn encoded_len(&self) -> usize {
                let mut len = 0;
                $(if !declare::Value::is_omitted(&self.$field) {
                    len += declare::Value::field_len(&self.$field, $number);
                })*
                $(match &self.$group {
                    $(Some($choice::$variant(value)) => len += declare::Value::field_len(value, $case_number),)*
                    None => {}
                })?
                len
            }

            fn clear(&mut self) {
                *self = Self::default();
            }
        }
    )*};
}
