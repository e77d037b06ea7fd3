pub(crate) mod budget;
pub(crate) mod heap;
pub(crate) mod slice;
