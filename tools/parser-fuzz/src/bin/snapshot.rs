//! Concur's snapshot files, from the bytes to a loaded store. The first byte selects the form of the rest.

#![no_main]

use bytes::Bytes;
use concur_base::GroupId;
use concur_kv::{Ordering, state_summary};
use concur_parser_fuzz::input::{join, split};
use concur_parser_fuzz::store;
use concur_peers::{Configuration, Member};
use concur_replica::{epoch_start_entries, stored_key};
use concur_store::snapshot::{SnapshotHeader, SnapshotReader, SnapshotWriter};

concur_parser_fuzz::target!(run, seeds);

/// A file.
const FILE: u8 = 0;
/// A file whose checksums are corrected first.
const REPAIRED_FILE: u8 = 1;
/// Keys and values as alternating pieces, which are written to a file first.
const ENTRIES: u8 = 2;

fn run(input: &[u8]) -> bool {
    match input.split_first() {
        Some((&FILE, file)) => load(file),
        Some((&REPAIRED_FILE, file)) => {
            let mut file = file.to_vec();
            repair(&mut file);
            load(&file)
        }
        Some((&ENTRIES, pieces)) => load(&write(&split(pieces))),
        _ => false,
    }
}

fn load(file: &[u8]) -> bool {
    let is_restorable = concur_backup::inspect_snapshot(file).is_ok();
    let Ok(entries) = SnapshotReader::new(file).and_then(Iterator::collect) else {
        assert!(!is_restorable);
        return false;
    };
    let Ok(state) = concur_replica::fuzzing::read_stored_state(entries) else { return false };
    let summary = state.iter().find_map(|(key, value)| state_summary(key, value).ok()?);
    store::check_state(summary.map_or(Ordering::Total, |(ordering, _)| ordering), state).is_ok() && is_restorable
}

fn write(pieces: &[&[u8]]) -> Vec<u8> {
    let header = SnapshotHeader { cluster: 1, node: 2, group: GroupId(0), mark: Bytes::from_static(b"mark") };
    let mut writer = SnapshotWriter::new(Vec::new(), &header).expect("a short mark");
    pieces.chunks_exact(2).for_each(|entry| writer.write_entry(entry[0], entry[1]).expect("a short entry"));
    writer.finish().expect("memory takes every write")
}

/// Corrects the checksums as far as the lengths lead. Follows the table in the `snapshot` module.
fn repair(mut file: &mut [u8]) -> Option<()> {
    let length_at = |bytes: &[u8], at: usize| Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?) as usize);
    let mut hasher = crc32fast::Hasher::new();
    let header_bytes = 44 + length_at(file, 40)?;
    let header = file.split_off_mut(..header_bytes)?;
    hasher.update(&header[8..12]);
    hasher.update(&header[16..]);
    header[12..16].copy_from_slice(&hasher.clone().finalize().to_le_bytes());
    loop {
        let chunk_bytes = 9 + length_at(file, 1)?;
        let chunk = file.split_off_mut(..chunk_bytes)?;
        hasher.update(&chunk[..5]);
        hasher.update(&chunk[9..]);
        chunk[5..9].copy_from_slice(&hasher.clone().finalize().to_le_bytes());
    }
}

fn seeds() -> Vec<Vec<u8>> {
    let head = epoch_start_entries(&Configuration::initial("raft", vec![Member::default()]));
    let mut seeds = Vec::new();
    for ordering in [Ordering::Total, Ordering::PerKey] {
        let mut kv = store::empty(ordering);
        for command in store::commands() {
            kv.execute(&command, 0);
            let entries = head.iter().cloned().chain(kv.state_entries().map(|(key, value)| (stored_key(&key), value)));
            let pieces: Vec<Bytes> = entries.flat_map(|(key, value)| [key, value]).collect();
            let file = write(&pieces.iter().map(|piece| &piece[..]).collect::<Vec<_>>());
            seeds.extend([join(&[FILE], [&file]), join(&[REPAIRED_FILE], [&file]), join(&[ENTRIES], pieces)]);
        }
    }
    seeds
}
