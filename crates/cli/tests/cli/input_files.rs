//! Tests: input_files.
