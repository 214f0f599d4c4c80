//! A node's region is fixed for its life. The identity file records it once: at the first start that has one.
//!
//! The region comes from the node's file or flags. A node that names none takes the one under which an operator added it. Older releases
//! ignore the record, so it does not prevent a rollback.

use crate::config::NodeConfig;
use crate::data_dir::metadata_files::invalid_data_error;
use crate::error::NodeError;
use concur_store::dir::{DataDir, REGION_MARKER};

/// The longest region, as in a group's configuration.
const REGION_BYTES_MAX: usize = 1024;

/// Records the configured region, or rejects it if the directory records another. A configuration without a region gets the recorded one.
pub(crate) fn fix_region(dir: &mut DataDir, config: &mut NodeConfig) -> Result<(), NodeError> {
    let region = &mut config.members[usize::from(config.me.0)].region;
    match dir.marker(REGION_MARKER) {
        Some(recorded) if region.is_empty() || region == recorded => recorded.clone_into(region),
        Some(recorded) => {
            let reason = format!(
                "this node is in the region {recorded}, but its file or flags say {region}. A node's region cannot change: start it with \
                 {recorded}. To relocate it, first remove it from the running cluster, and only then add it again with an empty data directory"
            );
            return Err(invalid_data_error(dir.root(), reason));
        }
        None if region.is_empty() => {}
        None if !is_valid_region(region) => {
            let reason = format!("cannot record the region: its name has control characters or more than {REGION_BYTES_MAX} bytes");
            return Err(invalid_data_error(dir.root(), reason));
        }
        None => dir.set_marker(REGION_MARKER, region)?,
    }
    Ok(())
}

/// Gives a node without a region the first of those that its groups list for it.
pub(crate) fn adopt_listed_region(dir: &mut DataDir, config: &mut NodeConfig, listed_regions: Vec<String>) -> Result<(), NodeError> {
    let Some(region) = listed_regions.into_iter().find(|region| is_valid_region(region)) else { return Ok(()) };
    tracing::info!(region, "this node names no region, and takes the one under which it was added");
    config.members[usize::from(config.me.0)].region = region;
    fix_region(dir, config)
}

/// Whether a region's name can be recorded and shown.
pub(crate) fn is_valid_region(region: &str) -> bool {
    (1..=REGION_BYTES_MAX).contains(&region.len()) && !region.contains(char::is_control)
}
