//! JSON request and response bodies.

mod node;

pub use node::NodeState;
