//! The administrative operations that clients can call, each with its [`Operation`] and its target.
//!
//! The methods here are the only way to the handles. Like those of [`ringwood_service::operations`],
//! each passes the *gate*, which authorizes it and records it in the audit log. It then limits its
//! result to the caller's *scope*, the namespace and key prefix of its token.

/// Defines methods that pass the gate and then call the handle's method of the same name. A row has
/// the operation, the signature without the context, and the target. References have the lifetime `'a`.
macro_rules! guarded {
    ($handle:ident {$(
        $operation:ident: fn $name:ident($($arg:ident: $type:ty),*) -> $result:ty, $target:expr;
    )*}) => {
        impl<'a> Guarded<'a, $handle<'a>> {$(
            #[doc = concat!("Runs [`", stringify!($handle), "::", stringify!($name), "`].")]
            pub fn $name(
                self,
                context: &'a RequestContext<'_>,
                $($arg: $type),*
            ) -> Pending<'a, $result> {
                Box::pin(async move {
                    let (handle, pass) = self.enter(context, Operation::$operation, $target)?;
                    pass.finish(handle.$name(context, $($arg),*).await)
                })
            }
        )*}
    };
}

mod backups;
mod cluster;
mod mode_changes;
mod node;
mod tokens;

use futures_util::future::BoxFuture;
use ringwood_service::auth::{Extents, Operation, Target};
use ringwood_service::internals::{Gate, Pass};
use ringwood_service::{RequestContext, Result};

/// The future of an operation. The body of an `async fn` is compiled in the crate that polls it, so
/// the box keeps administration out of the fully optimised adapters (decision 152).
pub type Pending<'a, T> = BoxFuture<'a, Result<T>>;

/// A group of administrative operations behind the gate.
///
/// Each method has the errors of [`ringwood_service::Guarded`], and those of the method of `T` with
/// the same name.
#[derive(Clone, Copy)]
pub struct Guarded<'a, T> {
    gate: &'a Gate,
    handle: T,
}

impl<'a, T> Guarded<'a, T> {
    pub(crate) fn new(gate: &'a Gate, handle: T) -> Self {
        Self { gate, handle }
    }

    /// Authorizes `operation`, and returns the handle that runs it and the pass for its outcome.
    fn enter<'t>(
        self,
        context: &RequestContext<'_>,
        operation: Operation,
        target: Target<'t, impl Extents<'t>>,
    ) -> Result<(T, Pass)> {
        Ok((self.handle, self.gate.enter(context, operation, &target)?))
    }
}
