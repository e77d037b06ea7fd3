//! The commands `namespace promote` and `namespace set --mode`, with which a standby takes over from its source.
//!
//! `ringwood_switch` chooses the steps of both, and the engine of the mirror copies the keys.
//!
//! | Module | Contents |
//! |---|---|
//! | `host` | Performs the steps through the HTTP API |
//! | `promote` | Selects the standbys, confirms a forced promotion, and explains the result |
//! | `barrier` | Lets the namespaces of `promote --all` stop together |
//! | `mode` | Creates and checks the copy of a change of mode |

mod barrier;
mod host;
mod mode;
mod promote;

pub use mode::ModeChange;
pub(super) use mode::change_mode_of_empty;
pub use promote::{Connect, Promote};
