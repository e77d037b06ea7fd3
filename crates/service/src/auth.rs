//! Authentication of clients.

mod exposure_check;

pub use exposure_check::OpenPort;
