//! The guarded operations on stored positions. A position can describe any key, so its caller needs the right
//! to the whole namespace.

use std::iter;

use ringwood_api::json::{PositionBody, PositionReply};
use ringwood_node::Namespace;

use crate::admin::Positions;
use crate::auth::{Extent, Extents, Target};

guarded!(Positions {
    PositionGet: fn get(namespace: &Namespace, name: &str) -> PositionReply, target(namespace, name);
    PositionPut: fn put(namespace: &Namespace, name: &str, body: PositionBody) -> PositionReply,
        target(namespace, name);
});

fn target<'a>(namespace: &'a Namespace, name: &'a str) -> Target<'a, impl Extents<'a>> {
    let target = Target {
        subject: Some(name),
        ..Target::namespace(namespace.name())
    };
    target.extents(iter::once(Extent::ALL))
}
