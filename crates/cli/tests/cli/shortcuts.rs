//! Tests: shortcuts.
