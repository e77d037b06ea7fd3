//! The stages of a shutdown, which decide whether requests are still admitted.

/// The shutdown stage of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Connections accept new requests.
    Serving,
    /// Connections finish their requests in flight and then close.
    Draining,
    /// Connections close immediately.
    Closed,
}
