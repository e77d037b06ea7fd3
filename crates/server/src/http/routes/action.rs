//! The table of the operations that routes perform, with the name and the class of each.

/// The treatment that the router gives to an action.
#[derive(Clone, Copy)]
enum Class {
    /// Changes no state, or reports no outcome.
    Read,
    /// Changes state, so its errors report an outcome.
    Write,
    /// A read that waits for other clients. It counts against a limit of its own.
    WaitingRead,
    /// A write that waits for other clients. It counts against the same limit.
    WaitingWrite,
    /// A read that must work under overload.
    Monitor,
    /// A health check. It must work under overload and for any client.
    Probe,
}

/// Defines [`Action`] from rows of variant, name and [`Class`].
macro_rules! actions {
    ($($variant:ident $name:literal $class:ident;)*) => {
        /// The operation that a route performs.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Action { $($variant,)* }

        impl Action {
            /// Every action, in order of declaration: `action as usize` is an index into this array.
            pub(crate) const ALL: [Self; [$($name,)*].len()] = [$(Self::$variant,)*];

            /// Returns the name used in metrics and in the OpenAPI document.
            pub(crate) const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            const fn class(self) -> Class {
                match self { $(Self::$variant => Class::$class,)* }
            }
        }
    };
}

actions! {
    RawPut "raw_put" Write;
    RawGet "raw_get" Read;
    RawDelete "raw_delete" Write;
    JsonPut "put" Write;
    JsonGet "get" Read;
    JsonDelete "delete" Write;
    Scan "scan" Read;
    Batch "batch" Write;
    CounterGet "counter_get" Read;
    CounterIncrement "counter_count" Write;
    CounterDelete "counter_delete" Write;
    SetGet "set_get" Read;
    SetChange "set_change" Write;
    Txn "txn" Write;
    CollectionGet "collection_get" Read;
    CollectionPut "collection_put" Write;
    Watch "watch" WaitingRead;
    LeaseGrant "lease_grant" Write;
    LeaseGet "lease_get" Read;
    LeaseKeepAlive "lease_keep_alive" Read;
    LeaseRevoke "lease_revoke" Write;
    LockAcquire "lock_acquire" WaitingWrite;
    LockRelease "lock_release" Write;
    NamespaceList "namespace_list" Read;
    NamespaceCreate "namespace_create" Write;
    NamespaceGet "namespace_get" Read;
    NamespaceSet "namespace_set" Write;
    NamespaceDrop "namespace_drop" Write;
    ClusterGet "cluster_get" Monitor;
    ClusterNodes "cluster_nodes" Monitor;
    ClusterPartitions "cluster_partitions" Monitor;
    ClusterRing "cluster_ring" Monitor;
    ClusterShards "cluster_shards" Monitor;
    ClusterMoves "cluster_moves" Monitor;
    ClusterHotKeys "cluster_hot_keys" Monitor;
    ClusterHistory "cluster_history" Monitor;
    ClusterQuotas "cluster_quotas" Monitor;
    ClusterWhere "cluster_where" Read;
    ClusterPlan "cluster_plan" Read;
    ClusterApply "cluster_apply" Write;
    ClusterLeave "cluster_leave" Write;
    ClusterRemove "cluster_remove" Write;
    ClusterReplace "cluster_replace" Write;
    ClusterAcceptLoss "cluster_accept_loss" Write;
    ClusterRebalance "cluster_rebalance" Write;
    ClusterCancel "cluster_cancel" Write;
    ClusterRepair "cluster_repair" Read;
    ClusterStay "cluster_stay" Write;
    ClusterSettings "cluster_settings" Monitor;
    ClusterSet "cluster_set" Write;
    NodeGet "node_get" Monitor;
    NodeLeadership "node_leadership" Monitor;
    NodeCheckpoint "node_checkpoint" Write;
    NodeVerify "node_verify" Read;
    BackupList "backup_list" Read;
    BackupCreate "backup_create" Write;
    BackupStatus "backup_status" Monitor;
    BackupVerify "backup_verify" Write;
    BackupPrune "backup_prune" Write;
    BackupRestore "backup_restore" Write;
    BackupCancel "backup_cancel" Write;
    BackupSchedule "backup_schedule" Write;
    BackupUnschedule "backup_unschedule" Write;
    Live "livez" Probe;
    Ready "readyz" Probe;
    Metrics "metrics" Monitor;
    OpenApi "openapi" Monitor;
    Welcome "welcome" Monitor;
}

impl Action {
    /// Returns whether the action changes state, in which case its errors report an outcome.
    pub(crate) const fn is_write(self) -> bool {
        matches!(self.class(), Class::Write | Class::WaitingWrite)
    }

    /// Returns whether the action is a health check. These need no token and no allowed host,
    /// because load balancers and supervisors often cannot send either.
    pub(crate) const fn is_health_check(self) -> bool {
        matches!(self.class(), Class::Probe)
    }

    /// Returns whether the action counts against the limit on requests in flight. Monitoring is
    /// exempt, so that it works under overload.
    pub(crate) const fn needs_permit(self) -> bool {
        matches!(self.class(), Class::Read | Class::Write)
    }

    /// Returns whether the action reads or writes data without waiting for other clients. The table
    /// lists the actions on data first.
    pub(crate) const fn is_data(self) -> bool {
        (self as usize) < (Self::NamespaceList as usize) && self.needs_permit()
    }

    /// Returns whether the handler checks the preconditions, against the version of one key.
    pub(crate) const fn checks_preconditions(self) -> bool {
        matches!(self, Self::RawGet | Self::JsonGet) || self.writes_one_key()
    }

    /// Returns whether the action writes one key, which a strong namespace can do conditionally.
    pub(crate) const fn writes_one_key(self) -> bool {
        use Action::{CounterDelete, CounterIncrement, JsonDelete, JsonPut, RawDelete, RawPut};
        matches!(
            self,
            RawPut | RawDelete | JsonPut | JsonDelete | CounterIncrement | CounterDelete
        )
    }

    /// Returns whether the action has one handler for eventual namespaces and one for strong ones.
    pub(crate) const fn depends_on_mode(self) -> bool {
        self.checks_preconditions() || matches!(self, Self::Scan | Self::Batch | Self::CounterGet)
    }
}
