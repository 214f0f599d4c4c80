//! The operator's client, with the Cargo feature `admin`. Start with [`Admin`].
//!
//! | task | methods of `Admin` |
//! | --- | --- |
//! | the whole cluster as one `System` | [`diff`](Admin::diff), [`apply`](Admin::apply), [`export_system`](Admin::export_system) |
//! | members, leaders, strategies and quorums | [`reconfigure`](Admin::reconfigure), [`members`](Admin::members) |
//! | nodes, regions and namespaces | [`send`](Admin::send), [`add_node`](Admin::add_node), [`wait_for`](Admin::wait_for) |
//! | keyspaces | [`send`](Admin::send), [`keyspace_admin`](Admin::keyspace_admin), [`keyspace_status`](Admin::keyspace_status) |
//! | backups | [`run_backup`](Admin::run_backup), [`remove_backup`](Admin::remove_backup), [`save_snapshot`](Admin::save_snapshot), [`restore`](Admin::restore) |
//! | transactions across namespaces | [`prepared_parts`](Admin::prepared_parts), [`recover_part`](Admin::recover_part), [`cut_backup`](Admin::cut_backup) |
//! | disasters | [`plan_recovery`](Admin::plan_recovery), [`apply_recovery`](Admin::apply_recovery) |
//! | erasure and audits | [`erase`](Admin::erase), [`erase_within`](Admin::erase_within), [`repeat_erasures`](Admin::repeat_erasures), [`audit_entries`](Admin::audit_entries) |
//! | health and advice | [`status`](Admin::status), [`measure`](Admin::measure), [`usage`](Admin::usage), [`requests`](Admin::requests) |
//! | operators | [`add_operator`](Admin::add_operator), [`operators`](Admin::operators), [`set_root_password`](Admin::set_root_password) |
//! | users and roles | [`users`](Admin::users), [`keyspace_users`](Admin::keyspace_users) |
//! | alarms | [`alarms`](Admin::alarms), [`disarm_alarms`](Admin::disarm_alarms) |
//! | keys and compaction | [`store`](Admin::store) or [`connect`](Admin::connect), for a [`StoreClient`] |
//! | leases and the rest of etcd's API | [`connect`](Admin::connect) |
//!
//! The `concur` program consists of these calls, and messages name an option by its flag: `--wait-time` is `wait_time`, and `--user` is
//! [`Options::login`](crate::Options::login). Dropping a call's future stops its wait, but cancels no change.

mod alarms;
mod apply;
mod backup;
mod backup_coverage;
mod backup_job;
mod backup_removal;
mod call_failover;
mod certificates;
mod connect_errors;
mod connection;
mod connector;
mod copy;
mod copy_fences;
mod cut;
mod defragmentation;
mod directory_recovery;
mod directory_session;
mod erasure;
mod erasure_repetition;
mod erasure_within;
mod error;
mod etcd_kv;
mod etcd_leases;
mod etcd_watch;
mod handle;
mod keyspace;
mod login_failover;
mod measurements;
mod member_list;
mod nodes;
mod operators;
mod reconfiguration;
mod recovery;
mod recovery_sightings;
mod recovery_survey;
mod requests;
mod response_metadata;
mod restore;
mod routing;
mod shard_messages;
mod snapshot;
pub(crate) mod status;
mod store_client;
mod tenant;
mod transactions;
mod usage;
mod users;
mod verdict;

pub use alarms::Alarms;
pub use apply::ApplyOptions;
pub use backup::{BackupOptions, IncompleteBackup};
pub use backup_job::{BackupDestination, BackupJob, BackupProblem, BackupVerdict};
pub use backup_removal::BackupToRemove;
pub use certificates::NodeCertificates;
pub use concur::apply::{Consent, Observed, Plan};
pub use concur::membership::{ChangeError, Configuration, Newcomer};
#[doc(hidden)]
pub use concur_backup::files::write_report;
pub use concur_backup::{Manifest, SavedBackup, SnapshotInfo};
pub use concur_core::MemberState;
pub use concur_directory::Goal;
pub use concur_directory::alarms::divergence_alarm;
pub use concur_directory::health::{Cause, ReportedFinding};
pub use concur_directory::recovery::{NamespaceAction, NamespaceRecovery, RecoveryPlan, RecoveryStep};
pub use concur_measure::ClusterMeasurements;
pub use concur_proto::concur::admin::v1::{
    Certificate, KeyOperation, LoadedCertificates, RequestRecord, RequestsRequest, UsageGroup, UsageRequest, UsageResponse,
};
pub use connector::Notice;
pub(crate) use connector::{Connector, MEMBER_STATUS_TIMEOUT};
pub use copy::{CopyOptions, CopyReport};
pub use cut::CutId;
pub use defragmentation::Defragmentation;
pub use directory_recovery::DirectoryRecovery;
pub use erasure::{EraseOptions, Erasure};
pub use erasure_repetition::{ErasedKeys, Repetition, RepetitionOptions, RepetitionReport};
pub use erasure_within::{EraseWithinOptions, QueuedErasure};
pub use error::{Error, ErrorKind, Result};
pub use handle::Admin;
pub use keyspace::{AuthChange, KeyspaceAdmin, KeyspaceStatus, KeyspaceUsers, ShardResults, ShardStatus};
pub use member_list::{ListedMember, MemberList};
pub use operators::{Credential, Operator, OperatorList, OperatorRole};
pub use reconfiguration::{ChangeResult, QuorumSetting, Reconfiguration, ReconfigureOptions};
pub use requests::{GapKind, RequestEvent, RequestGap, RequestStream, SAMPLE_ABOVE_PER_SECOND, TopBy, TopRequests, TopRow};
pub use response_metadata::ResponseMetadata;
pub use restore::{RestoreOptions, RestoreReport};
pub use snapshot::files::check_local_path;
pub use snapshot::{SavedSnapshot, SnapshotFormat, SnapshotOptions};
pub use status::{ClusterStatus, NodeStatus};
pub use store_client::StoreClient;
pub use transactions::{PartState, PreparedPart, RecoveredPart};
pub use users::{AuthReport, AuthUpdate, Users};
pub use verdict::{Issue, Verdict};

/// The parts of [`ClusterMeasurements`].
pub mod measure {
    pub use concur_measure::{
        Latencies, MemberView, NamespaceMeasurements, NamespaceRules, NodeMeasurements, RegionTraffic, RoundTrip, Traffic, UnreachableNode,
        WorkloadCounters,
    };
}

/// Calls to etcd's API, which Concur and etcd itself serve; see [`Admin::connect`].
pub mod etcd {
    pub use super::connection::{Connection, RequestKind};
    pub use super::etcd_watch::EtcdWatch;
    pub use super::routing::Target;
    pub use crate::headers::RequestHeaders;
}
