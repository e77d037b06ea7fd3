//! The constructor and accessor of types that wrap one number.

/// Implements `new` and `get` for a tuple struct of one integer.
///
/// ```
/// struct Port(u16);
/// ringwood_types::wraps_number!(Port(u16));
/// assert_eq!(Port::new(7).get(), 7);
/// ```
#[macro_export]
macro_rules! wraps_number {
    ($name:ident($number:ty)) => {
        impl $name {
            /// Wraps a number.
            #[must_use]
            pub const fn new(n: $number) -> Self {
                Self(n)
            }

            /// Returns the number.
            #[must_use]
            pub const fn get(self) -> $number {
                self.0
            }
        }
    };
}
