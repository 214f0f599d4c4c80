//! etcd's files: the pages of bbolt, the store in them, and the write-ahead log. The first byte selects the form of the rest.

#![no_main]

use concur_backup::FileOptions;
use concur_backup::fuzzing::{count_unapplied_entries, import_etcd_file};
use concur_base::wire::put_varint;
use concur_bolt::{BoltError, PAGE_BYTES, Reader, Writer};
use concur_kv::Ordering;
use concur_parser_fuzz::input::{join, pad_blocks, split, trim_blocks};
use concur_parser_fuzz::store;
use concur_proto::{authpb, etcdserverpb, leasepb, mvccpb};
use prost::Message;
use std::collections::BTreeMap;
use std::io::{Cursor, Write};
use std::path::PathBuf;
use std::sync::LazyLock;

concur_parser_fuzz::target!(run, seeds);

/// The pages of a database as pieces.
const PAGES: u8 = 0;
/// The same, with the checksums of the meta pages corrected.
const REPAIRED_PAGES: u8 = 1;
/// Buckets, keys and values as alternating pieces, which are written to a database first.
const ENTRIES: u8 = 2;
/// The same, imported with a raised revision.
const RAISED_ENTRIES: u8 = 3;
/// One or two segments of a log as pieces.
const SEGMENTS: u8 = 4;
/// Records of a log as pieces, each a kind and data. They get correct lengths and checksums.
const RECORDS: u8 = 5;

fn run(input: &[u8]) -> bool {
    let Some((&form, rest)) = input.split_first() else { return false };
    match form {
        PAGES | REPAIRED_PAGES => {
            let mut file = pad_blocks(rest, PAGE_BYTES);
            if form == REPAIRED_PAGES {
                repair_metas(&mut file);
            }
            let is_intact = read_buckets(&file).is_ok();
            import(&file, 0) && is_intact
        }
        ENTRIES | RAISED_ENTRIES => write_database(&split(rest)).is_ok_and(|file| import(&file, u64::from(form - ENTRIES))),
        SEGMENTS => read_log(&split(rest)),
        RECORDS => read_log(&[&write_segment(&split(rest))]),
        _ => false,
    }
}

fn read_buckets(file: &[u8]) -> Result<(), BoltError> {
    let mut reader = Reader::open(Cursor::new(file), file.len() as u64)?;
    // Each lookup reads the whole root page, and an import makes about 16 lookups.
    for name in reader.buckets()?.iter().take(16) {
        reader.bucket(name)?.expect("a listed bucket exists").try_for_each(|entry| entry.map(drop))?;
    }
    Ok(())
}

fn import(file: &[u8], raise: u64) -> bool {
    let Ok(state) = import_etcd_file(file, FileOptions { skip_hash: true, raise, ..FileOptions::default() }) else { return false };
    store::check_state(Ordering::Total, state).expect("an imported store loads");
    true
}

fn repair_metas(file: &mut [u8]) {
    for page in file.chunks_mut(PAGE_BYTES).take(2) {
        let fnv = page[16..72].iter().fold(0xcbf2_9ce4_8422_2325, |hash, &byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3));
        page[72..80].copy_from_slice(&fnv.to_le_bytes());
    }
}

type Buckets<'a> = BTreeMap<&'a [u8], BTreeMap<&'a [u8], &'a [u8]>>;

fn write_database(pieces: &[&[u8]]) -> Result<Vec<u8>, BoltError> {
    let mut buckets = Buckets::new();
    for entry in pieces.chunks_exact(3).take(256) {
        buckets.entry(entry[0]).or_default().insert(entry[1], entry[2]);
    }
    let (layout, _) = fill(Writer::measure(), &buckets)?.finish()?;
    Ok(fill(Writer::new(Vec::new(), layout)?, &buckets)?.finish()?.1)
}

fn fill<W: Write>(mut writer: Writer<W>, buckets: &Buckets<'_>) -> Result<Writer<W>, BoltError> {
    for (name, entries) in buckets {
        let mut bucket = writer.bucket(name);
        entries.iter().try_for_each(|(key, value)| bucket.put(key, value))?;
        bucket.finish()?;
    }
    Ok(writer)
}

/// A data directory whose database has applied entry 2. The log's reader takes only files.
static DIRECTORY: LazyLock<PathBuf> = LazyLock::new(|| {
    let scratch = std::env::var_os("CONCUR_FUZZ_SCRATCH").map(PathBuf::from);
    let directory = scratch.unwrap_or_else(|| std::env::temp_dir().join(format!("concur-parser-fuzz-{}", std::process::id())));
    let database = write_database(&[b"meta", b"consistent_index", &2u64.to_be_bytes()]).expect("a valid entry");
    for name in ["member/snap", "member/wal"] {
        std::fs::create_dir_all(directory.join(name)).expect("the scratch directory is writable");
    }
    std::fs::write(directory.join("member/snap/db"), database).expect("the scratch directory is writable");
    directory
});

fn read_log(segments: &[&[u8]]) -> bool {
    let path = |number: usize| DIRECTORY.join(format!("member/wal/{number:016x}-{:016x}.wal", number * 4));
    for number in 0..2 {
        // Truncating a file instead would make ext4 flush it.
        let _ = std::fs::remove_file(path(number));
        if let Some(segment) = segments.get(number) {
            std::fs::write(path(number), segment).expect("the scratch directory is writable");
        }
    }
    count_unapplied_entries(&DIRECTORY).is_ok_and(|count| count > 0)
}

fn write_segment(records: &[&[u8]]) -> Vec<u8> {
    let (mut segment, mut crc) = (Vec::new(), 0u32);
    for (&kind, data) in records.iter().filter_map(|record| record.split_first()) {
        let step = |crc: u32, _| (crc >> 1) ^ ((crc & 1) * 0x82F6_3B78);
        crc = !data.iter().fold(!crc, |crc, &byte| (0..8).fold(crc ^ u32::from(byte), step));
        let mut record = Vec::new();
        // The fields 1, 2 and 3 of a Protocol Buffers message.
        [0x08, kind.into(), 0x10, crc.into(), 0x1a, data.len() as u64].into_iter().for_each(|number| put_varint(number, &mut record));
        record.extend_from_slice(data);
        segment.extend_from_slice(&(record.len() as u64).to_le_bytes());
        segment.append(&mut record);
    }
    segment
}

fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    // The larger values need a branch page.
    for value_bytes in [3, 1500] {
        let pieces = sample_entries(value_bytes);
        let file = write_database(&pieces.iter().map(Vec::as_slice).collect::<Vec<_>>()).expect("valid entries");
        seeds.extend([PAGES, REPAIRED_PAGES].map(|form| join(&[form], trim_blocks(&file, PAGE_BYTES))));
        seeds.extend([ENTRIES, RAISED_ENTRIES].map(|form| join(&[form], &pieces)));
    }
    // Metadata; entries with a put, a lease's grant and revocation, and a new member; a state; a snapshot; another put.
    let records: [&[u8]; 8] = [
        b"\x01\x08\x01\x10\x02",
        b"\x02\x10\x01\x18\x03\x22\x05\x22\x03\x0a\x01a",
        b"\x02\x10\x01\x18\x04\x22\x04\x42\x02\x10\x07",
        b"\x02\x10\x01\x18\x05\x22\x04\x4a\x02\x08\x07",
        b"\x02\x08\x01\x10\x01\x18\x06\x22\x04\x10\x00\x18\x09",
        b"\x03\x08\x01",
        b"\x05\x08\x09\x10\x02",
        b"\x02\x10\x02\x18\x0a\x22\x05\x22\x03\x0a\x01b",
    ];
    let segment = write_segment(&records);
    let (first, second) = segment.split_at(write_segment(&records[..3]).len());
    seeds.extend([join(&[RECORDS], records), join(&[SEGMENTS], [first, second]), join(&[SEGMENTS], [&segment])]);
    seeds
}

fn sample_entries(value_bytes: usize) -> Vec<Vec<u8>> {
    let revision = |number: i64, suffix: &[u8]| [&number.to_be_bytes()[..], b"_", &[0; 8], suffix].concat();
    let version = |key: &'static str, create_revision, mod_revision, lease| {
        let (key, value, version) = (key.into(), vec![b'v'; value_bytes].into(), mod_revision - create_revision + 1);
        mvccpb::KeyValue { key, value, create_revision, mod_revision, version, lease }.encode_to_vec()
    };
    let permission = authpb::Permission { key: "a".into(), ..Default::default() };
    let entries = [
        ("key", revision(2, b""), version("a", 2, 2, 0)),
        ("key", revision(3, b""), version("a", 2, 3, 7)),
        ("key", revision(4, b""), version("b", 4, 4, 0)),
        ("key", revision(5, b"t"), mvccpb::KeyValue { key: "b".into(), ..Default::default() }.encode_to_vec()),
        ("meta", "finishedCompactRev".into(), revision(3, b"")),
        ("meta", "term".into(), 2u64.to_be_bytes().into()),
        ("lease", 7i64.to_be_bytes().into(), leasepb::Lease { id: 7, ttl: 60, remaining_ttl: 30 }.encode_to_vec()),
        ("alarm", etcdserverpb::AlarmMember { member_id: 1, alarm: 2 }.encode_to_vec(), Vec::new()),
        ("auth", "authRevision".into(), 3u64.to_be_bytes().into()),
        ("authRoles", "role".into(), authpb::Role { key_permission: vec![permission], ..Default::default() }.encode_to_vec()),
        ("authUsers", "user".into(), authpb::User { roles: vec!["role".into()], ..Default::default() }.encode_to_vec()),
    ];
    entries.into_iter().flat_map(|(bucket, key, value)| [bucket.into(), key, value]).collect()
}
