//! The table of operations, with the name, the audit class and the permission of each.
//!
//! The gate takes an [`Operation`], and the table has no row without a [`Permission`]. An operation
//! that declares no permission therefore does not compile.

use ringwood_control::topology::Role;

use crate::audit::Class;

/// The right that an operation requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Permission {
    /// A health check. It needs no credentials, and the audit log omits it.
    Probe,
    /// Any valid token. The result shows nothing outside the token's scope.
    Connect,
    /// Seeing that a namespace exists, and its policy.
    Describe,
    /// Reading keys.
    Read,
    /// Writing keys.
    Write,
    /// Changing the policy of a namespace.
    Configure,
    /// Seeing the keys of all namespaces.
    ReadAll,
    /// Writing the keys of all namespaces.
    WriteAll,
    /// Seeing the status and the metrics of the cluster.
    Monitor,
    /// Changing the cluster, its namespaces, its backups and its tokens.
    Administer,
}

impl Permission {
    /// Returns the roles that have the permission.
    pub(super) const fn roles(self) -> &'static [Role] {
        use Role::{Admin, Monitor, Reader, Writer};
        match self {
            Self::Probe | Self::Connect | Self::Describe => &[Admin, Writer, Reader, Monitor],
            Self::Read | Self::ReadAll => &[Admin, Writer, Reader],
            Self::Write | Self::WriteAll => &[Admin, Writer],
            Self::Monitor => &[Admin, Monitor],
            Self::Configure | Self::Administer => &[Admin],
        }
    }

    /// Describes the permission for an error message.
    pub(super) const fn activity(self) -> &'static str {
        match self {
            Self::Probe | Self::Connect | Self::Describe => "this request",
            Self::Read | Self::ReadAll => "reading keys",
            Self::Write | Self::WriteAll => "writing",
            Self::Configure => "changing a namespace",
            Self::Monitor => "reading the status and the metrics",
            Self::Administer => "administration",
        }
    }
}

/// Defines [`Operation`] from rows of variant, name, [`Class`] and [`Permission`].
macro_rules! operations {
    ($($variant:ident $name:literal $class:ident $permission:ident;)*) => {
        /// Something that a client can ask the service to do.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Operation {
            $(#[doc = concat!("`", $name, "`, with the permission `", stringify!($permission), "`.")]
            $variant,)*
        }

        impl Operation {
            /// Every operation.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)*];

            /// Returns the name in the audit log.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            /// Returns the class by which the audit log can be narrowed.
            #[must_use]
            pub const fn class(self) -> Class {
                match self { $(Self::$variant => Class::$class,)* }
            }

            pub(crate) const fn permission(self) -> Permission {
                match self { $(Self::$variant => Permission::$permission,)* }
            }
        }
    };
}

operations! {
    Get "get" Read Read;
    Put "put" Write Write;
    Delete "delete" Write Write;
    Exists "exists" Read Read;
    Expire "expire" Write Write;
    Scan "scan" Read Read;
    Changes "changes" Read Read;
    PositionGet "position_get" Read Read;
    PositionPut "position_put" Write Write;
    Batch "batch" Write Write;
    BatchRead "batch_read" Read Read;
    CounterGet "counter_get" Read Read;
    CounterIncrement "counter_increment" Write Write;
    CounterDelete "counter_delete" Write Write;
    SetGet "set_get" Read Read;
    SetChange "set_change" Write Write;
    SetDelete "set_delete" Write Write;
    Txn "txn" Write Write;
    TxnRead "txn_read" Read Read;
    CollectionGet "collection_get" Read Read;
    CollectionPut "collection_put" Write Write;
    CollectionEdit "collection_edit" Write Write;
    Watch "watch" Read Read;
    Versions "versions" Read Read;
    Revert "revert" Write Write;
    RevertPreview "revert_preview" Read Read;
    LeaseGrant "lease_grant" Write Write;
    LeaseGet "lease_get" Read Read;
    LeaseList "lease_list" Read Read;
    LeaseKeepAlive "lease_keep_alive" Write Write;
    LeaseRevoke "lease_revoke" Write Write;
    LockAcquire "lock_acquire" Write Write;
    LockRelease "lock_release" Write Write;
    RedisRead "redis_read" Read Read;
    RedisWrite "redis_write" Write Write;
    RedisFlushAll "redis_flush_all" Write WriteAll;
    RedisSnapshot "redis_snapshot" Read ReadAll;
    RedisMonitor "redis_monitor" Admin Administer;
    RedisSelect "redis_select" Read Describe;
    RedisSession "redis_session" Monitoring Connect;
    RedisSlowLogReset "redis_slow_log_reset" Admin Administer;
    NamespaceList "namespace_list" Read Connect;
    NamespaceGet "namespace_get" Read Describe;
    NamespaceCreate "namespace_create" Admin Administer;
    NamespaceSet "namespace_set" Admin Configure;
    NamespaceRoleGet "namespace_role_get" Read Describe;
    NamespaceRoleSet "namespace_role_set" Admin Write;
    NamespaceFence "namespace_fence" Admin Write;
    NamespaceMode "namespace_mode" Admin Administer;
    NamespaceSwap "namespace_swap" Admin Administer;
    NamespaceDrop "namespace_drop" Admin Administer;
    NamespaceUndrop "namespace_undrop" Admin Administer;
    NamespacePurge "namespace_purge" Admin Administer;
    TrashList "trash_list" Monitoring Monitor;
    NamespaceHome "namespace_home" Admin Administer;
    NamespaceSplit "namespace_split" Admin Administer;
    NamespaceFailover "namespace_failover" Admin Administer;
    ClusterGet "cluster_get" Monitoring Monitor;
    ClusterNodes "cluster_nodes" Monitoring Monitor;
    ClusterRegions "cluster_regions" Monitoring Monitor;
    ClusterPartitions "cluster_partitions" Monitoring Monitor;
    ClusterRing "cluster_ring" Monitoring Connect;
    ClusterShards "cluster_shards" Monitoring Monitor;
    ClusterMoves "cluster_moves" Monitoring Monitor;
    ClusterCanStop "cluster_can_stop" Monitoring Monitor;
    ClusterSettings "cluster_settings" Monitoring Monitor;
    ClusterHistory "cluster_history" Monitoring Monitor;
    ClusterNodeStats "cluster_node_stats" Monitoring Monitor;
    ClusterEvents "cluster_events" Monitoring Monitor;
    ClusterFindings "cluster_findings" Monitoring Monitor;
    ClusterQuotas "cluster_quotas" Monitoring Monitor;
    ClusterSizes "cluster_sizes" Monitoring Connect;
    ClusterHotKeys "cluster_hot_keys" Read ReadAll;
    ClusterSlowRequests "cluster_slow_requests" Monitoring Connect;
    ClusterWhere "cluster_where" Read Read;
    ClusterPlan "cluster_plan" Admin Administer;
    ClusterApply "cluster_apply" Admin Administer;
    ClusterRebalance "cluster_rebalance" Admin Administer;
    ClusterCancel "cluster_cancel" Admin Administer;
    ClusterLeave "cluster_leave" Admin Administer;
    ClusterStay "cluster_stay" Admin Administer;
    ClusterMaintenance "cluster_maintenance" Admin Administer;
    ClusterRemove "cluster_remove" Admin Administer;
    ClusterReplace "cluster_replace" Admin Administer;
    ClusterRemoveRegion "cluster_remove_region" Admin Administer;
    ClusterAcceptLoss "cluster_accept_loss" Admin Administer;
    ClusterRepair "cluster_repair" Admin Administer;
    ClusterSet "cluster_set" Admin Administer;
    ClusterWaive "cluster_waive" Admin Administer;
    ClusterUpgradeHold "cluster_upgrade_hold" Admin Administer;
    ClusterUpgradeFinish "cluster_upgrade_finish" Admin Administer;
    NodeGet "node_get" Monitoring Connect;
    NodeConfig "node_config" Monitoring Monitor;
    NodeLeadership "node_leadership" Monitoring Connect;
    NodeCheckpoint "node_checkpoint" Admin Administer;
    NodeVerify "node_verify" Admin Administer;
    NodeCompact "node_compact" Admin Administer;
    NodeRotateMasterKey "node_rotate_master_key" Admin Administer;
    NodeRotateDataKey "node_rotate_data_key" Admin Administer;
    BackupStatus "backup_status" Monitoring Monitor;
    BackupList "backup_list" Admin Administer;
    BackupCreate "backup_create" Admin Administer;
    BackupVerify "backup_verify" Admin Administer;
    BackupPrune "backup_prune" Admin Administer;
    BackupRestore "backup_restore" Admin Administer;
    BackupCancel "backup_cancel" Admin Administer;
    BackupSchedule "backup_schedule" Admin Administer;
    BackupUnschedule "backup_unschedule" Admin Administer;
    TokenCreate "token_create" Admin Administer;
    TokenList "token_list" Admin Administer;
    TokenRevoke "token_revoke" Admin Administer;
    WhoAmI "whoami" Monitoring Connect;
    Metrics "metrics" Monitoring Monitor;
    ApiDescription "api_description" Monitoring Connect;
    HealthCheck "health_check" Monitoring Probe;
}

impl Operation {
    /// Returns whether the operation has the class [`Class::Admin`].
    #[must_use]
    pub const fn is_administrative(self) -> bool {
        matches!(self.class(), Class::Admin)
    }

    /// Returns the operation that a batch, a transaction or a revert is if it writes nothing. Any
    /// other operation is returned unchanged.
    pub(crate) const fn without_writes(self) -> Self {
        match self {
            Self::Batch => Self::BatchRead,
            Self::Txn => Self::TxnRead,
            Self::Revert => Self::RevertPreview,
            other => other,
        }
    }
}
