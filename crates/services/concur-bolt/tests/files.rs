//! Tests that files round-trip, and that corrupt files never cause a panic, an endless loop or a huge allocation.

use bytes::Bytes;
use concur_bolt::{BoltError, PAGE_BYTES, Reader, Writer};
use std::collections::BTreeMap;
use std::io::{Cursor, Write};

type Buckets = BTreeMap<Vec<u8>, BTreeMap<Vec<u8>, Vec<u8>>>;

fn write_buckets<W: Write>(mut writer: Writer<W>, buckets: &Buckets) -> Result<(concur_bolt::Layout, W), BoltError> {
    // Reverse order shows that buckets need not be sorted by name.
    for (name, entries) in buckets.iter().rev() {
        let mut bucket = writer.bucket(name);
        for (key, value) in entries {
            bucket.put(key, value)?;
        }
        bucket.finish()?;
    }
    writer.finish()
}

fn encode_file(buckets: &Buckets) -> Vec<u8> {
    let (layout, _) = write_buckets(Writer::measure(), buckets).unwrap();
    let (_, file) = write_buckets(Writer::new(Vec::new(), layout).unwrap(), buckets).unwrap();
    assert_eq!(file.len() as u64, layout.bytes());
    file
}

fn read(file: &[u8]) -> Result<Buckets, BoltError> {
    let mut reader = Reader::open(Cursor::new(file), file.len() as u64)?;
    let mut buckets = Buckets::new();
    for name in reader.buckets()? {
        let Some(entries) = reader.bucket(&name)? else { continue };
        let to_pair = |entry: Result<(Bytes, Bytes), BoltError>| entry.map(|(key, value)| (key.to_vec(), value.to_vec()));
        buckets.insert(name.to_vec(), entries.map(to_pair).collect::<Result<_, _>>()?);
    }
    Ok(buckets)
}

/// A deterministic linear congruential generator.
struct Lcg(u64);

impl Lcg {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
        (self.0 >> 33) % bound
    }
}

fn random_buckets(seed: u64) -> Buckets {
    let mut rng = Lcg(seed);
    let mut buckets = Buckets::new();
    for name in 0..rng.below(5) {
        let (entries, key_bytes, value_bytes) = (rng.below(3000), 4 + rng.below(60), 1 + rng.below(300));
        let entry = |rng: &mut Lcg, i: u64| {
            let mut key = i.to_be_bytes().to_vec();
            key.resize(8 + rng.below(key_bytes) as usize, 7);
            let is_large = rng.below(200) == 0;
            (key, vec![i as u8; if is_large { 20_000 } else { rng.below(value_bytes) as usize }])
        };
        buckets.insert(vec![b'a' + name as u8], (0..entries).map(|i| entry(&mut rng, i)).collect());
    }
    buckets.insert(b"empty".to_vec(), BTreeMap::new());
    buckets.insert(b"small".to_vec(), BTreeMap::from([(b"k".to_vec(), b"v".to_vec())]));
    buckets
}

#[test]
fn files_round_trip() {
    for seed in 0..30 {
        let buckets = random_buckets(seed);
        let file = encode_file(&buckets);
        assert_eq!(file.len() % PAGE_BYTES, 0);
        assert_eq!(read(&file).unwrap(), buckets, "seed {seed}");
    }
}

/// Every branch has at least two children, whatever the number and length of the keys.
#[test]
fn no_branch_has_a_single_child() {
    for (key_bytes, entries) in [(17, 100_000u64), (1500, 40), (1500, 3), (5000, 7), (5000, 300)] {
        let key = |i: u64| {
            let mut key = i.to_be_bytes().to_vec();
            key.resize(key_bytes, 0);
            key
        };
        for entries in [entries, entries + 1, entries + 2] {
            let buckets = Buckets::from([(b"b".to_vec(), (0..entries).map(|i| (key(i), vec![1; 30])).collect())]);
            let file = encode_file(&buckets);
            let mut offset = 0;
            while offset < file.len() {
                let field = |from: usize, bytes: usize| {
                    file[offset + from..offset + from + bytes].iter().rev().fold(0, |n, &b| n << 8 | u64::from(b))
                };
                assert!(field(8, 2) != 1 || field(10, 2) >= 2, "the branch at offset {offset} has only {} children", field(10, 2));
                offset += PAGE_BYTES * (1 + field(12, 4) as usize);
            }
            assert_eq!(read(&file).unwrap(), buckets);
        }
    }
}

#[test]
fn invalid_input_is_rejected() {
    let mut writer = Writer::measure();
    let mut bucket = writer.bucket(b"b");
    bucket.put(b"b", b"").unwrap();
    assert!(bucket.put(b"b", b"").is_err());
    assert!(bucket.put(b"a", b"").is_err());
    let mut bucket = writer.bucket(b"b");
    assert!(bucket.put(b"", b"").is_err());
    assert!(bucket.put(&[0; 40_000], b"").is_err());
    let other_buckets = Buckets::from([(b"b".to_vec(), BTreeMap::new())]);
    let (layout, _) = write_buckets(Writer::measure(), &random_buckets(3)).unwrap();
    assert!(write_buckets(Writer::new(Vec::new(), layout).unwrap(), &other_buckets).is_err(), "the contents differ from the dry run");
}

/// With flipped bits, overwritten fields or truncation, reading must terminate, with or without an error.
#[test]
fn corruption_is_rejected_or_harmless() {
    let mut rng = Lcg(5);
    let file = encode_file(&random_buckets(8));
    assert!((20..200).contains(&(file.len() / PAGE_BYTES)), "{} pages", file.len() / PAGE_BYTES);
    let (mut rejected_count, mut round_count) = (0, 0);
    for round in 0..500 {
        let mut damaged_file = file.clone();
        for _ in 0..=rng.below(3) {
            // Mostly corrupt the start of a page, where the header fields are.
            let page = rng.below((file.len() / PAGE_BYTES) as u64) as usize;
            let offset = page * PAGE_BYTES + rng.below(if round % 4 == 0 { PAGE_BYTES as u64 } else { 128 }) as usize;
            match rng.below(4) {
                0 => damaged_file[offset] ^= 1 << rng.below(8),
                1 => damaged_file[offset..(offset + 8).min(file.len())].fill(0xff),
                2 => damaged_file[offset] = rng.below(256) as u8,
                _ => damaged_file[offset..(offset + 4).min(file.len())].fill(0),
            }
        }
        if round % 16 == 0 {
            damaged_file.truncate(rng.below(file.len() as u64) as usize);
        }
        round_count += 1;
        rejected_count += u32::from(read(&damaged_file).is_err());
    }
    assert!(rejected_count > round_count / 4, "{rejected_count} of {round_count} rejected");
}

#[test]
fn cyclic_tree_terminates() {
    let entries = (0..20_000u64).map(|i| (i.to_be_bytes().to_vec(), vec![1; 30])).collect();
    let file = encode_file(&Buckets::from([(b"b".to_vec(), entries)]));
    let kind = |page: usize| file[page * PAGE_BYTES + 8];
    let branches: Vec<usize> = (3..file.len() / PAGE_BYTES).filter(|&page| kind(page) == 1).collect();
    assert!(branches.len() > 2);
    for (&from, &to) in branches.iter().flat_map(|from| branches.iter().map(move |to| (from, to))) {
        let mut damaged_file = file.clone();
        let offset = from * PAGE_BYTES + 16 + 8;
        damaged_file[offset..offset + 8].copy_from_slice(&(to as u64).to_le_bytes());
        if let Ok(buckets) = read(&damaged_file) {
            assert!(buckets[&b"b"[..]].len() <= 20_000);
        }
    }
}

#[test]
fn invalid_lengths_do_not_allocate() {
    let mut file = encode_file(&random_buckets(8));
    let pages = file.len() / PAGE_BYTES;
    for page in 3..pages {
        file[page * PAGE_BYTES + 12..page * PAGE_BYTES + 16].fill(0xff);
    }
    assert!(matches!(read(&file), Err(BoltError::Damaged { .. })));
    assert!(matches!(read(b""), Err(BoltError::NotDatabase)));
    assert!(matches!(read(&[0; 5000]), Err(BoltError::NotDatabase)));
}

/// A crash may tear the newer meta page; the other one is then used.
#[test]
fn one_valid_meta_page_is_enough() {
    let buckets = random_buckets(4);
    let intact_file = encode_file(&buckets);
    for page in [0, 1] {
        let mut file = intact_file.clone();
        file[page * PAGE_BYTES + 40] ^= 1;
        assert_eq!(read(&file).unwrap(), buckets);
    }
    let mut file = intact_file;
    file[40] ^= 1;
    file[PAGE_BYTES + 40] ^= 1;
    assert!(matches!(read(&file), Err(BoltError::NotDatabase)));
}
