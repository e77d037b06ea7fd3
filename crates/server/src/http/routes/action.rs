//! The table of the operations that routes perform, with the name and the class of each.

use ringwood_service::auth::Operation;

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
    /// A write that must work under overload, because it can end the overload.
    UrgentWrite,
    /// A read that must work under overload.
    Monitor,
    /// A health check. It must work under overload and for any client.
    Probe,
}

/// Defines [`Action`] from rows of variant, name, [`Class`] and the service's [`Operation`].
macro_rules! actions {
    ($($variant:ident $name:literal $class:ident $operation:ident;)*) => {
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

            /// Returns the operation of the service that the handler calls.
            pub(crate) const fn operation(self) -> Operation {
                match self { $(Self::$variant => Operation::$operation,)* }
            }

            const fn class(self) -> Class {
                match self { $(Self::$variant => Class::$class,)* }
            }
        }
    };
}

actions! {
    RawPut "raw_put" Write Put;
    RawGet "raw_get" Read Get;
    RawDelete "raw_delete" Write Delete;
    JsonPut "put" Write Put;
    JsonGet "get" Read Get;
    JsonDelete "delete" Write Delete;
    Scan "scan" Read Scan;
    Batch "batch" Write Batch;
    CounterGet "counter_get" Read CounterGet;
    CounterIncrement "counter_count" Write CounterIncrement;
    CounterDelete "counter_delete" Write CounterDelete;
    SetGet "set_get" Read SetGet;
    SetChange "set_change" Write SetChange;
    Txn "txn" Write Txn;
    CollectionGet "collection_get" Read CollectionGet;
    CollectionPut "collection_put" Write CollectionPut;
    Watch "watch" WaitingRead Watch;
    LeaseGrant "lease_grant" Write LeaseGrant;
    LeaseGet "lease_get" Read LeaseGet;
    LeaseKeepAlive "lease_keep_alive" Read LeaseKeepAlive;
    LeaseRevoke "lease_revoke" Write LeaseRevoke;
    LockAcquire "lock_acquire" WaitingWrite LockAcquire;
    LockRelease "lock_release" Write LockRelease;
    NamespaceList "namespace_list" Read NamespaceList;
    NamespaceCreate "namespace_create" Write NamespaceCreate;
    NamespaceGet "namespace_get" Read NamespaceGet;
    NamespaceSet "namespace_set" Write NamespaceSet;
    NamespaceDrop "namespace_drop" Write NamespaceDrop;
    NamespaceHome "namespace_home" Write NamespaceHome;
    TokenList "token_list" Monitor TokenList;
    TokenCreate "token_create" Write TokenCreate;
    TokenRevoke "token_revoke" UrgentWrite TokenRevoke;
    WhoAmI "whoami" Monitor WhoAmI;
    ClusterGet "cluster_get" Monitor ClusterGet;
    ClusterNodes "cluster_nodes" Monitor ClusterNodes;
    ClusterRegions "cluster_regions" Monitor ClusterRegions;
    ClusterPartitions "cluster_partitions" Monitor ClusterPartitions;
    ClusterRing "cluster_ring" Monitor ClusterRing;
    ClusterShards "cluster_shards" Monitor ClusterShards;
    ClusterMoves "cluster_moves" Monitor ClusterMoves;
    ClusterHotKeys "cluster_hot_keys" Monitor ClusterHotKeys;
    ClusterHistory "cluster_history" Monitor ClusterHistory;
    ClusterQuotas "cluster_quotas" Monitor ClusterQuotas;
    ClusterWhere "cluster_where" Read ClusterWhere;
    ClusterPlan "cluster_plan" Read ClusterPlan;
    ClusterApply "cluster_apply" Write ClusterApply;
    ClusterLeave "cluster_leave" Write ClusterLeave;
    ClusterRemove "cluster_remove" Write ClusterRemove;
    ClusterReplace "cluster_replace" Write ClusterReplace;
    ClusterRemoveRegion "cluster_remove_region" Write ClusterRemoveRegion;
    ClusterAcceptLoss "cluster_accept_loss" Write ClusterAcceptLoss;
    ClusterRebalance "cluster_rebalance" Write ClusterRebalance;
    ClusterCancel "cluster_cancel" Write ClusterCancel;
    ClusterRepair "cluster_repair" Read ClusterRepair;
    ClusterStay "cluster_stay" Write ClusterStay;
    ClusterSettings "cluster_settings" Monitor ClusterSettings;
    ClusterSet "cluster_set" Write ClusterSet;
    NodeGet "node_get" Monitor NodeGet;
    NodeLeadership "node_leadership" Monitor NodeLeadership;
    NodeCheckpoint "node_checkpoint" Write NodeCheckpoint;
    NodeVerify "node_verify" Read NodeVerify;
    NodeRotateMasterKey "node_rotate_master_key" Write NodeRotateMasterKey;
    NodeRotateDataKey "node_rotate_data_key" Write NodeRotateDataKey;
    BackupList "backup_list" Read BackupList;
    BackupCreate "backup_create" Write BackupCreate;
    BackupStatus "backup_status" Monitor BackupStatus;
    BackupVerify "backup_verify" Write BackupVerify;
    BackupPrune "backup_prune" Write BackupPrune;
    BackupRestore "backup_restore" Write BackupRestore;
    BackupCancel "backup_cancel" Write BackupCancel;
    BackupSchedule "backup_schedule" Write BackupSchedule;
    BackupUnschedule "backup_unschedule" Write BackupUnschedule;
    Live "livez" Probe HealthCheck;
    Ready "readyz" Probe HealthCheck;
    Metrics "metrics" Monitor Metrics;
    OpenApi "openapi" Monitor ApiDescription;
    Welcome "welcome" Monitor ApiDescription;
}

impl Action {
    /// Returns whether the action changes state, in which case its errors report an outcome.
    pub(crate) const fn is_write(self) -> bool {
        matches!(
            self.class(),
            Class::Write | Class::WaitingWrite | Class::UrgentWrite
        )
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

    /// Returns whether the path names a key.
    pub(crate) const fn has_key(self) -> bool {
        use Action::{
            CollectionGet, CollectionPut, CounterGet, LockAcquire, LockRelease, SetChange, SetGet,
        };
        let is_other = matches!(
            self,
            CollectionGet
                | CollectionPut
                | CounterGet
                | LockAcquire
                | LockRelease
                | SetChange
                | SetGet
        );
        is_other || self.checks_preconditions()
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
}
