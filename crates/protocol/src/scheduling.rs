//! The scheduler of a node, which ranks work by [`Class`].

mod class;

pub use class::Class;
