//! Describes reports in words, for the findings and for the commands.

pub mod backup;
pub mod encryption;
