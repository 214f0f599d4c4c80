//! Loads a snapshot's state machine. Checksums show only that a file has not changed, not that a node can start from it.

use super::{Summary, ordering_name};
use concur_base::{Corrupt, StateMachine};
use concur_kv::{Kv, Ordering};
use concur_replica::machine_key;
use concur_store::snapshot::{SnapshotError, SnapshotReader};
use concur_tree::Tree;
use std::path::Path;

/// Checks that the store or the tree in an [inspected](super::inspect_snapshot) file loads. An application's own machine is not checked.
///
/// # Errors
///
/// Fails if the file cannot be read, or its entries are malformed or inconsistent.
pub fn check_machine_state(path: &Path, summary: &Summary) -> Result<(), Corrupt> {
    let (to_error, mut read_result) = (|error: SnapshotError| Corrupt::new(error.to_string()), Ok(()));
    let entries = SnapshotReader::open(path).map_err(to_error)?.map_while(|entry| entry.map_err(|error| read_result = Err(error)).ok());
    let mut entries = entries.filter_map(|(key, value)| Some((machine_key(&key)?, value)));
    let ordering = if summary.order == ordering_name(Ordering::Total) { Ordering::Total } else { Ordering::PerKey };
    let result = match summary.kind() {
        "store" => Kv::check_state_entries(ordering, &mut entries),
        concur_tree::KIND => Tree::new().load(&mut entries),
        _ => Ok(()),
    };
    drop(entries);
    read_result.map_err(to_error).and(result)
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_peers::{Configuration, FIRST_STRATEGIES};
    use concur_replica::{epoch_start_entries, stored_key};
    use concur_store::snapshot::{SnapshotHeader, SnapshotWriter};
    use std::fs::File;

    #[test]
    fn malformed_record_with_valid_checksums_is_found() {
        let directory = concur_testkit::TempDir::new("machine-state");
        let (path, header) =
            (directory.join("snapshot"), SnapshotHeader { cluster: 1, node: 1, group: concur_base::GroupId(0), mark: "".into() });
        for record in [None, Some(("r".into(), "malformed".into()))] {
            let (store, mut writer) = (Kv::new(Default::default()), SnapshotWriter::new(File::create(&path).unwrap(), &header).unwrap());
            let state = store.state_entries().chain(record.clone()).map(|(key, value)| (stored_key(&key), value));
            for (key, value) in epoch_start_entries(&Configuration::initial(FIRST_STRATEGIES[0], Vec::new())).into_iter().chain(state) {
                writer.write_entry(&key, &value).unwrap();
            }
            writer.finish().unwrap();
            let summary = crate::restore::inspect_snapshot(File::open(&path).unwrap()).unwrap();
            assert_eq!(check_machine_state(&path, &summary).is_ok(), record.is_none());
        }
    }
}
