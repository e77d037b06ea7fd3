//! The operations that clients can call, each with its [`Operation`](crate::auth::Operation) and
//! its target.
//!
//! The modules `data` and `admin` implement the operations, and the methods here are the
//! only way to them. Redis commands are the exception: `data::redis` takes them through the gate.
//! The replication driver serves other nodes, and no adapter may use it for a client.
//!
//! Each method passes the [gate](crate::Guarded), and removes from its request or its result
//! whatever lies outside the caller's scope.
//!
//! To add an operation, add its row to the table in `auth::operation`, a method here, and its case
//! to the access matrix in the server's tests. Operations on the cluster, the node, tokens and
//! backups have their methods in `ringwood-admin`.

/// Defines methods that pass the gate and then call the handle's method of the same name. A row has
/// the operation, the signature without the context, and the target.
macro_rules! guarded {
    ($handle:ident {$(
        $operation:ident: fn $name:ident($($arg:ident: $type:ty),*) -> $result:ty, $target:expr;
    )*}) => {
        impl $crate::gate::Guarded<'_, $handle<'_>> {$(
            #[doc = concat!("Runs [`", stringify!($handle), "::", stringify!($name), "`].")]
            ///
            /// # Errors
            /// Those of the gate and of that method.
            pub async fn $name(
                self,
                context: &$crate::context::RequestContext<'_>,
                $($arg: $type),*
            ) -> $crate::error::Result<$result> {
                let operation = $crate::auth::Operation::$operation;
                let (handle, pass) = self.enter(context, operation, $target)?;
                pass.finish(handle.$name(context, $($arg),*).await)
            }
        )*}
    };
}

mod etcd_cluster;
mod eventual;
mod keys;
mod large;
mod namespaces;
mod positions;
mod strong;
mod targets;

pub use etcd_cluster::{EtcdCluster, EtcdMember, EtcdStatus};
pub use eventual::implied_namespace;
pub use keys::{
    ChangeOptions, GetOptions, GuardedRead, Keys, NamespaceHandle, Read, StrongOnly, Writer,
};
pub use namespaces::Homes;
pub use strong::{Etcd, EtcdQueues, GuardedStrong, QueueCall, QueueCursor, QueueError, QueuePlace};
