//! Tests: disk_space.
