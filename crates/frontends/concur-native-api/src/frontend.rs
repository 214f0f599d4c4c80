//! `NativeFrontend` is the state that all calls of the native API share.

use crate::pinned_views::PinnedViews;
use crate::recent_erasures::RecentErasures;
use concur_access::AccessControl;
use concur_base::{Level, Strategy};
use concur_node::Identity;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// The native API of one node.
#[derive(Clone)]
pub(crate) struct NativeFrontend {
    pub(crate) shared: Arc<Shared>,
}

/// The groups that the native API serves, and the node that serves them.
#[derive(Debug)]
pub struct NativeContext {
    /// The client-visible ids at startup.
    pub identity: Identity,
    /// The node's namespaces and their access rules.
    pub access: Arc<AccessControl>,
    /// The cluster's directory.
    pub directory: concur_node::DirectoryHandle,
    /// Gathers the cluster's measurements.
    pub surveyor: concur_node::Surveyor,
    /// The member's name.
    pub name: String,
    /// The member's region, or empty.
    pub region: String,
    /// The request timeout, unless the client's deadline is shorter.
    pub request_timeout: Duration,
    /// The largest command.
    pub request_bytes_max: usize,
    /// The default read level, by namespace, unless the namespace's settings have one. Unlisted namespaces use `strong`.
    pub default_read_levels: BTreeMap<String, Level>,
    /// The namespaces that any member may host.
    pub unrestricted_namespaces: BTreeSet<String>,
    /// Looks up a strategy by name.
    pub find_strategy: fn(&str) -> Option<Strategy>,
    /// The strategies that a request may also name by title, or in another spelling.
    pub strategies: &'static [Strategy],
    /// The known cloud regions.
    pub region_catalog: RegionCatalog,
}

/// Lookups in a catalog of cloud regions. The default catalog is empty.
#[derive(Debug, Clone, Copy)]
pub struct RegionCatalog {
    /// The jurisdictions of a region, or why its name is ambiguous.
    pub jurisdictions: fn(&str) -> Result<Vec<String>, String>,
    /// The name that all spellings of a region share.
    pub canonical_name: fn(&str) -> &str,
}

impl Default for RegionCatalog {
    fn default() -> Self {
        Self { jurisdictions: |_| Ok(Vec::new()), canonical_name: |name| name }
    }
}

pub(crate) struct Shared {
    pub(crate) context: NativeContext,
    /// Allows one snapshot at a time, because each is a copy of the state.
    pub(crate) snapshot_permits: Arc<Semaphore>,
    pub(crate) pinned_views: Arc<PinnedViews>,
    pub(crate) recent_erasures: RecentErasures,
}

impl std::ops::Deref for Shared {
    type Target = NativeContext;

    fn deref(&self) -> &NativeContext {
        &self.context
    }
}

impl std::fmt::Debug for NativeFrontend {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Native({})", self.shared.name)
    }
}
