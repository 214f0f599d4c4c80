//! The node: hosts replicated groups of any kind on one log, one storage engine and one set of peer links.
//!
//! This crate is internal: only the items that public crates such as `concur` re-export are stable. It depends on no particular state
//! machine or client protocol.
//!
//! - A [`Kind`] creates the state machine and the background tasks of a group.
//! - A [`Node`] opens a data directory and runs groups. A [`NodeControl`] starts and stops groups while it runs.
//! - [`Groups`] is the table of running groups. Each entry has a [`Handle`](handle::Handle) for requests.
//! - A [`Frontend`] owns a listener and serves clients through those handles.
//! - A [`DirectoryHandle`] creates, moves and removes namespaces, through the cluster's directory.
//! - The `monitor` module reports the metrics and the health of all groups.
//!
//! Without the `serve` feature, members share a process: there are no sockets, TLS or metrics.

// Some items are used only by listeners and dialling, which need the `serve` feature.
#![cfg_attr(not(feature = "serve"), allow(dead_code))]

#[cfg(feature = "serve")]
mod certificate_watch;
mod cluster_level;
mod config;
mod control;
mod data_dir_watch;
mod directory;
mod driver;
mod engine;
#[cfg(feature = "serve")]
mod enrolment_record;
mod error;
pub mod etcd_guard;
#[cfg(feature = "serve")]
pub mod failed_logins;
mod frontend;
#[cfg(feature = "serve")]
mod group_call;
mod group_table;
mod group_view;
pub mod handle;
pub mod ids;
pub mod join;
mod kind;
mod launcher;
mod lineage;
#[cfg(feature = "serve")]
pub mod log_loss;
mod machine_service;
mod memberships;
mod memory_budget;
pub mod metadata_files;
#[cfg(feature = "serve")]
pub mod metrics;
#[cfg(feature = "serve")]
pub mod monitor;
mod node;
#[cfg(feature = "serve")]
mod node_report;
#[cfg(feature = "serve")]
mod peer_queries;
mod peers;
#[cfg(feature = "serve")]
mod protection_query;
pub mod random;
#[cfg(feature = "serve")]
mod recorders;
#[cfg(feature = "serve")]
mod recovery_query;
mod region;
pub mod requests;
#[cfg(feature = "serve")]
pub mod restart_risk;
mod seeding;
mod serving_gate;
#[cfg(feature = "serve")]
pub mod set_aside;
#[cfg(feature = "serve")]
mod settings_query;
mod skip_file;
mod snapshot_namespace;
#[cfg(feature = "serve")]
pub mod start;
mod startup;
#[cfg(feature = "serve")]
mod surveyor;
mod sync_observer;

pub use concur_directory::NamespaceSettings;
pub use concur_directory::finding;
pub use concur_directory::{
    Directory, OperatorRole, Placement, RegionRule, RestoreGap, RestoreGapKind, RootHash, Seed, Survival, restored_revision,
};
pub use config::{GroupOptions, NodeConfig, NodeListing, NodeMember};
pub use control::{GroupError, NodeControl};
pub use directory::{
    AccessMode, AdminError, DirectoryHandle, HostedGroups, HostedRecord, LeaseStart, PendingPlacements, RestoredOperators, Upload,
    add_pending_gaps, directory_id, load_strict_access, store_strict_access,
};
pub use driver::{GroupTasks, LocalReplica, Urgency};
#[cfg(feature = "serve")]
pub use error::AuthSetupError;
pub use error::{NodeError, io};
pub use frontend::{Frontend, FrontendContext};
pub use group_table::{GroupCallHandler, GroupEntry, Groups};
pub use group_view::GroupView;
pub use ids::{Identity, group_id, is_directory_id};
pub use kind::{Attachment, EntryScan, EntryVisitor, GroupContext, Kind, Kinds, ReplayedState, replay_state};
pub use lineage::record_forced_recovery;
pub use machine_service::MachineService;
pub use node::Node;
#[cfg(feature = "serve")]
pub use peers::StreamProtocol;
#[cfg(fuzzing)]
#[doc(hidden)]
pub use peers::read_frames;
pub use peers::{InProcessTransport, PeerTransport};
#[cfg(feature = "serve")]
pub use protection_query::{ProtectionSurvey, ReportedProtection};
#[cfg(feature = "serve")]
pub use recorders::{RequestRecorder, measurement_time};
pub use seeding::{EntryWriter, StateSink, copy_state, scan_snapshot, write_first_state};
pub use snapshot_namespace::{mark_with_namespace, snapshot_namespace};
#[cfg(feature = "serve")]
pub use surveyor::Surveyor;

/// The subdirectory of a data directory for the working files of state machines. Every start removes it.
pub const MACHINE_FILES_DIR: &str = "machine-files";
