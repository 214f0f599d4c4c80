//! Tests of the log, most of them over many random seeds.

mod scrub;

use std::collections::BTreeMap;

use bytes::Bytes;
use concur_base::Wire;

use super::format::{ChecksumSeed, FRAME_HEADER_BYTES, FrameHeader, SegmentHeader, segment_header_crc};
use super::*;

/// A SplitMix64 generator, which is deterministic across machines.
struct SplitMix64(u64);

impl SplitMix64 {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    fn below(&mut self, n: u64) -> u64 {
        self.next() % n
    }

    fn record(&mut self, bytes_max: u64) -> Vec<u8> {
        let first = self.next() as u8;
        (0..self.below(bytes_max)).map(|i| first.wrapping_add(i as u8)).collect()
    }
}

const SEGMENT_BYTES: u64 = 4 * BLOCK_BYTES as u64;
const GROUP: GroupId = GroupId(7);

fn options() -> LogOptions {
    LogOptions {
        identity: LogIdentity { cluster: 1, node: 2 },
        segment_bytes: SEGMENT_BYTES,
        salt: 99,
        checkpoint_step_bytes: 2000,
        ..LogOptions::default()
    }
}

fn open(disk: MemDisk) -> (Log<MemDisk>, RecoveredLog) {
    Log::open(disk, options()).expect("the log opens")
}

fn write_record(log: &mut Log<MemDisk>, record: &[u8]) {
    log.append(GROUP, record);
    log.write().expect("the write succeeds");
}

fn write_and_sync_record(log: &mut Log<MemDisk>, record: &[u8]) {
    write_record(log, record);
    log.sync().expect("the sync succeeds");
}

fn records(recovered: &RecoveredLog) -> Vec<Vec<u8>> {
    recovered.groups.get(&GROUP).map(|records| records.iter().map(|record| record.to_vec()).collect()).unwrap_or_default()
}

fn expect_damage(disk: MemDisk) -> Damage {
    match Log::open(disk, options()) {
        Err(LogError::Damage(damage)) => damage,
        other => panic!("expected damage, got {:?}", other.map(|(_, recovered)| recovered)),
    }
}

/// An operation on the log. A recovered log must reflect a prefix of these steps.
#[derive(Clone, Debug)]
enum Step {
    Append(GroupId, Vec<u8>),
    Checkpoint(GroupId, Vec<Vec<u8>>),
    RemoveGroup(GroupId),
}

type Groups = BTreeMap<GroupId, Vec<Bytes>>;

fn apply_steps<'a>(initial: &Groups, steps: impl IntoIterator<Item = &'a Step>) -> Groups {
    let mut groups = initial.clone();
    for step in steps {
        match step {
            Step::Append(group, record) => groups.entry(*group).or_default().push(record.clone().into()),
            Step::Checkpoint(group, records) => drop(groups.insert(*group, records.iter().cloned().map(Bytes::from).collect())),
            Step::RemoveGroup(group) => drop(groups.remove(group)),
        }
    }
    groups
}

/// A log, the steps performed since it was opened, and how many of them it reported as durable.
struct CrashHarness {
    log: Option<Log<MemDisk>>,
    /// The log's contents when it was opened.
    initial_groups: Groups,
    steps: Vec<Step>,
    durable_step_count: usize,
    /// The number of leading steps in which every checkpoint is completely durable.
    checkpointed_step_count: usize,
    rng: SplitMix64,
    torn_tail_count: u64,
}

impl CrashHarness {
    fn new(seed: u64) -> CrashHarness {
        let log = open(MemDisk::default()).0;
        CrashHarness {
            log: Some(log),
            initial_groups: Groups::new(),
            steps: Vec::new(),
            durable_step_count: 0,
            checkpointed_step_count: 0,
            rng: SplitMix64(seed),
            torn_tail_count: 0,
        }
    }

    fn log(&mut self) -> &mut Log<MemDisk> {
        self.log.as_mut().expect("the log is open")
    }

    /// Makes one random call. It fails only if a crash was planned.
    fn random_step(&mut self) -> Result<(), LogError> {
        let group = GroupId(self.rng.below(3));
        match self.rng.below(20) {
            0..8 => {
                let size = [40, 400, 9000][self.rng.below(3) as usize];
                let record = self.rng.record(size);
                self.log().append(group, &record);
                self.steps.push(Step::Append(group, record));
            }
            8..12 => drop(self.log().write()?),
            12..17 => {
                self.log().write()?;
                let steps = self.steps.len();
                self.log().sync()?;
                self.durable_step_count = steps;
                if !self.log().is_checkpointing() {
                    self.checkpointed_step_count = steps;
                }
            }
            17 => drop(self.log().attest()?),
            18 => {
                let records: Vec<Vec<u8>> = (0..self.rng.below(4)).map(|_| self.rng.record(3000)).collect();
                self.log().checkpoint(group, &records);
                self.steps.push(Step::Checkpoint(group, records));
            }
            _ => {
                self.log().remove_group(group);
                self.steps.push(Step::RemoveGroup(group));
            }
        }
        Ok(())
    }

    /// Whether the recovered content matches a prefix of the steps that includes all durable ones. The last checkpoint in the prefix counts
    /// only once it is complete; until then the records that it replaces must be present.
    fn is_valid_recovery(&self, recovered: &Groups) -> bool {
        (self.durable_step_count..=self.steps.len()).any(|step_count| {
            let steps = &self.steps[..step_count];
            let last_checkpoint = steps
                .iter()
                .rposition(|step| matches!(step, Step::Checkpoint(..)))
                .filter(|last_checkpoint| *last_checkpoint >= self.checkpointed_step_count);
            let groups_without_step = |last_checkpoint: usize| {
                apply_steps(&self.initial_groups, steps[..last_checkpoint].iter().chain(&steps[last_checkpoint + 1..]))
            };
            apply_steps(&self.initial_groups, steps) == *recovered
                || last_checkpoint.is_some_and(|last_checkpoint| groups_without_step(last_checkpoint) == *recovered)
        })
    }

    /// Continues from the recovered content, all of which is durable.
    fn resume_from(&mut self, recovered: Groups) {
        assert!(
            self.is_valid_recovery(&recovered),
            "the recovered content matches no prefix with the {} durable steps of {}",
            self.durable_step_count,
            self.steps.len()
        );
        (self.initial_groups, self.durable_step_count, self.checkpointed_step_count) = (recovered, 0, 0);
        self.steps.clear();
    }

    /// Kills the process, with or without a power loss, and checks the recovered content.
    fn restart(&mut self, is_power_loss: bool) {
        let mut disk = self.log.take().expect("the log is open").into_disk();
        let survival_mode = self.rng.below(3);
        disk.restart();
        if is_power_loss {
            disk.crash(|n| match survival_mode {
                0 => 0,
                1 => n - 1,
                _ => self.rng.below(n),
            });
        }
        // Sometimes the process dies again while it opens the log.
        if self.rng.below(3) == 0 {
            disk.kill_after(self.rng.below(8));
            let mut reopening_disk = disk.clone();
            match Log::open(BorrowedDisk(&mut reopening_disk), options()) {
                Ok((_, recovered)) => self.resume_from(recovered.groups),
                Err(error) => assert!(matches!(error, LogError::Io { .. }), "{error}"),
            }
            disk = reopening_disk;
            disk.crash(|n| self.rng.below(n));
        }
        let (log, recovered) = open(disk);
        self.log = Some(log);
        self.torn_tail_count += u64::from(recovered.torn_tail.is_some());
        self.resume_from(recovered.groups);
    }
}

/// A disk that outlives the log on it.
struct BorrowedDisk<'a>(&'a mut MemDisk);

impl Disk for BorrowedDisk<'_> {
    fn list(&self) -> io::Result<Vec<u64>> {
        self.0.list()
    }
    fn create(&mut self, id: u64, bytes: u64) -> io::Result<()> {
        self.0.create(id, bytes)
    }
    fn rename(&mut self, from: u64, to: u64) -> io::Result<()> {
        self.0.rename(from, to)
    }
    fn remove(&mut self, id: u64) -> io::Result<()> {
        self.0.remove(id)
    }
    fn record_newest(&mut self, id: u64) -> io::Result<()> {
        self.0.record_newest(id)
    }
    fn recorded_newest(&self) -> io::Result<Option<u64>> {
        self.0.recorded_newest()
    }
    fn read(&mut self, id: u64, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.0.read(id, offset, buffer)
    }
    fn write(&mut self, id: u64, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write(id, offset, bytes)
    }
    fn sync(&mut self, id: u64) -> io::Result<()> {
        self.0.sync(id)
    }
}

#[test]
fn crashes_keep_synced_records_and_resurrect_none() {
    let mut torn_tail_count = 0;
    for seed in 0..400 {
        let mut harness = CrashHarness::new(seed);
        for _ in 0..12 {
            let is_crash_planned = harness.rng.below(2) == 0;
            if is_crash_planned {
                let operations = harness.rng.below(25);
                harness.log().disk_mut().kill_after(operations);
            }
            for _ in 0..harness.rng.below(40) {
                if let Err(error) = harness.random_step() {
                    assert!(is_crash_planned, "seed {seed}: {error}");
                    break;
                }
            }
            let is_power_loss = harness.rng.below(4) > 0;
            harness.restart(is_power_loss);
        }
        torn_tail_count += harness.torn_tail_count;
    }
    assert!(torn_tail_count > 150, "the seeds produced only {torn_tail_count} torn tails");
}

#[test]
fn failed_sync_poisons_the_log_until_a_restart() {
    for seed in 0..200 {
        let mut harness = CrashHarness::new(seed);
        for _ in 0..30 {
            harness.random_step().expect("no fault is injected yet");
        }
        harness.log().append(GROUP, b"unlucky");
        harness.steps.push(Step::Append(GROUP, b"unlucky".to_vec()));
        harness.log().write().expect("the write succeeds");
        harness.log().disk_mut().fail_next_sync();
        let error = harness.log().sync().expect_err("the disk fails");
        assert_eq!(harness.log().sync(), Err(error.clone()));
        assert_eq!(harness.log().write(), Err(error.clone()));
        assert_eq!(harness.log().attest(), Err(error));
        // The process restarts and reads cached data that the failed sync left permanently unsynced. Then the power fails.
        harness.restart(false);
        harness.restart(true);
    }
}

#[test]
fn damage_below_an_attested_position_is_never_truncated() {
    let mut damage_count = 0;
    for seed in 0..150 {
        let mut harness = CrashHarness::new(seed);
        for _ in 0..4 {
            for _ in 0..harness.rng.below(30) {
                harness.random_step().expect("no fault is injected");
            }
            harness.restart(true);
        }
        harness.log().append(GROUP, b"last");
        harness.log().write().expect("the write succeeds");
        harness.log().sync().expect("the sync succeeds");
        assert!(harness.log().attest().expect("the attestation is written"));
        harness.log().sync().expect("the sync succeeds");
        let (first, end) = (harness.log().live_segments[0] * SEGMENT_BYTES, harness.log().content_end);
        let disk = harness.log.take().expect("the log is open").into_disk();
        let (_, intact_log) = open(disk.clone());
        for _ in 0..40 {
            let position = first + harness.rng.below(end - first);
            let mut corrupted_disk = disk.clone();
            assert!(corrupted_disk.flip_bits(position / SEGMENT_BYTES, position % SEGMENT_BYTES, 1 << harness.rng.below(8)));
            match Log::open(corrupted_disk, options()) {
                Ok((_, recovered)) => assert_eq!(recovered.groups, intact_log.groups, "seed {seed}: silently truncated at {position}"),
                Err(LogError::Damage(_)) => damage_count += 1,
                Err(other) => panic!("seed {seed} at {position}: {other}"),
            }
        }
    }
    assert!(damage_count > 1000, "only {damage_count} flips hit content");
}

#[test]
fn truncated_frames_do_not_reappear_when_the_gap_is_filled() {
    let options = LogOptions { segment_bytes: 8 * SEGMENT_BYTES, ..options() };
    let (mut log, _) = Log::open(MemDisk::default(), options).expect("the log opens");
    write_and_sync_record(&mut log, b"kept");
    write_record(&mut log, &[1; 5000]);
    let position_after_gap = log.written_position();
    write_record(&mut log, b"behind the hole");
    let mut disk = log.into_disk();
    let mut sector = 0;
    disk.crash(|n| {
        sector += 1;
        if sector <= 16 { 0 } else { n - 1 }
    });
    let (mut log, recovered) = open(disk);
    assert_eq!(records(&recovered), [b"kept".to_vec()]);
    assert_eq!(recovered.torn_tail.map(|torn_tail| torn_tail.later_frame_count), Some(1));
    // The frame of the new run and this one fill the gap exactly.
    write_and_sync_record(&mut log, b"after");
    assert_eq!(log.written_position(), position_after_gap);
    let (_, recovered) = open(log.into_disk());
    assert_eq!(records(&recovered), [b"kept".to_vec(), b"after".to_vec()]);
}

#[test]
fn flipped_byte_in_an_attested_frame_is_damage() {
    let (mut log, _) = open(MemDisk::default());
    let written_records: Vec<Vec<u8>> = (0..6).map(|i| vec![i; 100 + 1500 * i as usize]).collect();
    written_records.iter().for_each(|record| write_and_sync_record(&mut log, record));
    assert!(log.attest().expect("the attestation is written"));
    assert!(!log.attest().expect("the attestation is written"), "an empty frame needs no attestation");
    log.sync().expect("the sync succeeds");
    let end = log.content_end;
    let disk = log.into_disk();
    let mut damage_count = 0;
    for position in (0..end).step_by(61).chain((0..end / 512).flat_map(|sector| sector * 512..sector * 512 + 48)) {
        let mut corrupted_disk = disk.clone();
        assert!(corrupted_disk.flip_bits(position / SEGMENT_BYTES, position % SEGMENT_BYTES, 0x10));
        match Log::open(corrupted_disk, options()) {
            Ok((_, recovered)) => assert_eq!(records(&recovered), written_records, "silently truncated at {position}"),
            Err(LogError::Damage(_)) => damage_count += 1,
            Err(other) => panic!("at {position}: {other}"),
        }
    }
    assert!(damage_count > 300, "only {damage_count} flips hit content");
}

#[test]
fn flipped_byte_in_the_last_frame_truncates_only_that_frame() {
    let (mut log, _) = open(MemDisk::default());
    write_and_sync_record(&mut log, b"first");
    write_and_sync_record(&mut log, b"second");
    let mut disk = log.into_disk();
    assert!(disk.flip_bits(0, 3 * BLOCK_BYTES as u64 + 60, 1));
    let (log, recovered) = open(disk);
    assert_eq!(records(&recovered), [b"first".to_vec()]);
    // Opening attests the recovered frames.
    let mut disk = log.into_disk();
    assert!(disk.flip_bits(0, 2 * BLOCK_BYTES as u64 + 60, 1));
    assert_eq!(expect_damage(disk).offset, 2 * BLOCK_BYTES as u64);
    assert_eq!(recovered.torn_tail, Some(TornTail { segment: 0, offset: 3 * BLOCK_BYTES as u64, later_frame_count: 0 }));
}

#[test]
fn damage_is_reported_at_the_same_location_on_every_open() {
    let (mut log, _) = open(MemDisk::default());
    for i in 0..5 {
        write_and_sync_record(&mut log, &[i; 10]);
    }
    let mut disk = log.into_disk();
    assert!(disk.flip_bits(0, 3 * BLOCK_BYTES as u64 + FRAME_HEADER_BYTES as u64 + 2, 1));
    let damage = expect_damage(disk.clone());
    assert_eq!((damage.segment, damage.offset), (0, 3 * BLOCK_BYTES as u64));
    assert_eq!(expect_damage(disk), damage);
}

#[test]
fn lost_and_misdirected_writes_are_damage() {
    for fault in [
        WriteFault::Lost,
        WriteFault::Misdirected { segment: 0, offset: 3 * BLOCK_BYTES as u64 },
        WriteFault::Misdirected { segment: 0, offset: 0 },
        WriteFault::Misdirected { segment: 5, offset: 0 },
    ] {
        let (mut log, _) = open(MemDisk::default());
        write_and_sync_record(&mut log, b"before");
        write_and_sync_record(&mut log, b"and");
        log.disk_mut().inject_write_fault(fault);
        write_and_sync_record(&mut log, b"spoilt");
        write_and_sync_record(&mut log, b"after");
        let mut disk = log.into_disk();
        disk.crash(|_| 0);
        expect_damage(disk);
    }
}

#[test]
fn mem_disk_can_undo_silent_faults() {
    for fault in [WriteFault::Lost, WriteFault::Misdirected { segment: 0, offset: 2 * BLOCK_BYTES as u64 }] {
        let (mut log, _) = open(MemDisk::default());
        write_and_sync_record(&mut log, b"before");
        log.disk_mut().inject_write_fault(fault);
        write_and_sync_record(&mut log, b"spoilt");
        let mut disk = log.into_disk();
        assert!(disk.has_silent_fault());
        disk.crash(|_| 0);
        let mut faulty_disk = disk.clone();
        faulty_disk.commit_silent_faults();
        disk.undo_silent_faults();
        assert_eq!(records(&open(disk).1), [b"before".to_vec(), b"spoilt".to_vec()]);
        // No frame attests the faulty last write, so it is indistinguishable from a write that never happened.
        faulty_disk.undo_silent_faults();
        assert!(records(&open(faulty_disk).1).len() < 2);
    }
}

#[test]
fn short_write_poisons_the_log_and_leaves_a_torn_tail() {
    let (mut log, _) = open(MemDisk::default());
    write_and_sync_record(&mut log, b"before");
    log.disk_mut().inject_write_fault(WriteFault::Short { bytes: 1024 });
    log.append(GROUP, &[5; 3000]);
    let error = log.write().expect_err("the disk fails");
    assert_eq!(log.write(), Err(error));
    let (_, recovered) = open(log.into_disk());
    assert_eq!(records(&recovered), [b"before".to_vec()]);
    assert!(recovered.torn_tail.is_some());
}

#[test]
fn missing_segment_is_damage() {
    let (mut log, _) = open(MemDisk::default());
    for i in 0..20 {
        write_and_sync_record(&mut log, &[i; 10]);
    }
    let disk = log.into_disk();
    for segment in [0, 1, 2] {
        let mut corrupted_disk = disk.clone();
        assert!(corrupted_disk.lose_segment(segment));
        let damage = expect_damage(corrupted_disk);
        assert_eq!((damage.segment, damage.description), (segment, "the segment is missing"));
    }
}

#[test]
fn open_rejects_foreign_and_newer_logs() {
    let disk = open(MemDisk::default()).0.into_disk();
    let foreign_options = LogOptions { identity: LogIdentity { cluster: 1, node: 3 }, ..options() };
    assert!(matches!(
        Log::open(disk.clone(), foreign_options),
        Err(LogError::WrongOwner { found: LogIdentity { cluster: 1, node: 2 }, .. })
    ));

    let mut newer_disk = disk;
    let mut block = vec![0; BLOCK_BYTES];
    newer_disk.read(0, 0, &mut block).expect("the read succeeds");
    block[8] = 2;
    let crc = segment_header_crc(&block);
    block[12..16].copy_from_slice(&crc.to_le_bytes());
    newer_disk.write(0, 0, &block).expect("the write succeeds");
    assert!(matches!(Log::open(newer_disk, options()), Err(LogError::NewerFormat { segment: 0, found: 2, supported: 1 })));
}

/// A segment with one empty frame, with valid checksums for arbitrary field values.
fn forged_disk(segment: u64, run: u64, synced_through: u64) -> MemDisk {
    let (LogOptions { identity, salt, .. }, start) = (options(), segment.wrapping_mul(SEGMENT_BYTES));
    let (mut disk, mut blocks) = (MemDisk::default(), vec![0; 2 * BLOCK_BYTES]);
    SegmentHeader { segment, segment_bytes: SEGMENT_BYTES, identity, salt, synced_through: 0 }.encode(&mut blocks[..BLOCK_BYTES]);
    FrameHeader::encode(
        &mut blocks[BLOCK_BYTES..][..FRAME_HEADER_BYTES],
        ChecksumSeed::new(salt, segment),
        start + BLOCK_BYTES as u64,
        run,
        synced_through,
        start,
    );
    disk.create(segment, SEGMENT_BYTES).and_then(|()| disk.write(segment, 0, &blocks)).expect("the write succeeds");
    disk
}

#[test]
fn new_run_exceeds_that_of_a_frame_nested_in_the_torn_tail() {
    let (mut disk, mut tail, seed) = (forged_disk(0, 1, 0), vec![0; 3 * BLOCK_BYTES], ChecksumSeed::new(options().salt, 0));
    let block_bytes = BLOCK_BYTES as u64;
    FrameHeader::encode(&mut tail[2 * BLOCK_BYTES..][..FRAME_HEADER_BYTES], seed, 3 * block_bytes, 9, 0, 0);
    FrameHeader::encode(&mut tail[BLOCK_BYTES..], seed, 2 * block_bytes, 1, 0, 0);
    disk.write(0, block_bytes, &tail).expect("the write succeeds");
    assert_eq!(open(disk).0.run_number(), 10);
}

#[test]
fn invalid_numbers_with_a_valid_checksum_are_damage() {
    assert_eq!(open(forged_disk(3, 5, 3 * SEGMENT_BYTES)).0.run_number(), 6);
    for segment in [0x0031_0000_0000_0002, u64::MAX / SEGMENT_BYTES] {
        assert_eq!(expect_damage(forged_disk(segment, 1, 0)).segment, segment);
    }
    for (run, synced_through) in [(u64::MAX, 0), (1, BLOCK_BYTES as u64 - 1)] {
        assert_eq!(expect_damage(forged_disk(0, run, synced_through)).offset, BLOCK_BYTES as u64);
    }
}

#[test]
fn open_does_not_create_a_log_that_must_exist() {
    let must_exist = LogOptions { must_exist: true, ..options() };
    assert_eq!(Log::open(MemDisk::default(), must_exist).err(), Some(LogError::Missing));
    let disk = open(MemDisk::default()).0.into_disk();
    assert!(!Log::open(disk, must_exist).expect("the log exists").1.is_new);
}

#[test]
fn open_rejects_invalid_options() {
    for segment_bytes in [0, 4096, 10_000, 1 << 40] {
        let open_result = Log::open(MemDisk::default(), LogOptions { segment_bytes, ..options() });
        assert!(matches!(open_result, Err(LogError::InvalidOptions { value, .. }) if value == segment_bytes));
    }
}

#[test]
fn existing_log_keeps_its_segment_size_and_salt() {
    let (mut log, _) = open(MemDisk::default());
    write_and_sync_record(&mut log, b"x");
    let other = LogOptions { segment_bytes: 2 * SEGMENT_BYTES, salt: 1, ..options() };
    let (log, recovered) = Log::open(log.into_disk(), other).expect("the log opens");
    assert_eq!(log.segment_bytes(), SEGMENT_BYTES);
    assert_eq!(records(&recovered), [b"x".to_vec()]);
}

#[test]
fn frame_longer_than_its_segment_is_rejected() {
    let seed = ChecksumSeed::new(99, 0);
    let mut frame = vec![0; BLOCK_BYTES];
    FrameHeader::encode(&mut frame, seed, BLOCK_BYTES as u64, 1, 0, 0);
    assert!(FrameHeader::decode(&frame, seed, BLOCK_BYTES as u64, BLOCK_BYTES as u64).is_some());
    assert!(FrameHeader::decode(&frame, seed, BLOCK_BYTES as u64, BLOCK_BYTES as u64 - 1).is_none());
}

#[test]
fn checkpoints_free_segments_for_reuse() {
    let (mut log, _) = open(MemDisk::default());
    let mut peak_bytes_in_use = 0;
    for i in 0..200u32 {
        write_and_sync_record(&mut log, &i.to_le_bytes());
        if i % 7 == 0 {
            log.checkpoint(GROUP, [i.to_le_bytes()]);
            log.write().expect("the write succeeds");
            log.sync().expect("the sync succeeds");
        }
        peak_bytes_in_use = peak_bytes_in_use.max(log.bytes_in_use());
    }
    assert!(peak_bytes_in_use <= 5 * SEGMENT_BYTES, "the log used {peak_bytes_in_use} bytes");
    assert!(log.disk().used_bytes() <= 7 * SEGMENT_BYTES);
    let (_, recovered) = open(log.into_disk());
    assert_eq!(records(&recovered), [196, 197, 198, 199].map(|i: u32| i.to_le_bytes().to_vec()));
}

#[test]
fn records_in_pieces_are_recovered_whole() {
    let value = |fill: u8| (fill, Bytes::from(vec![fill; 2 * Pieces::SHARED_BYTES_MIN]), fill);
    let pieces = move |fill| Pieces::encode(|sink| value(fill).put_pieces(sink));
    let (mut log, _) = open(MemDisk::default());
    log.checkpoint_in_pieces(GROUP, [1, 2].into_iter().map(pieces));
    log.append_pieces(GROUP, pieces(3));
    while log.is_checkpointing() {
        log.write().expect("the write succeeds");
    }
    log.append_pieces(GROUP, pieces(4));
    log.write().expect("the write succeeds");
    log.sync().expect("the sync succeeds");

    let (_, recovered) = open(log.into_disk());
    assert!(records(&recovered) == [1, 2, 3, 4].map(|fill| value(fill).to_bytes().to_vec()));
}

#[test]
fn large_checkpoint_is_written_in_steps() {
    let (mut log, _) = open(MemDisk::default());
    write_and_sync_record(&mut log, b"old");
    let checkpoint_records: Vec<Vec<u8>> = (0..40).map(|i| vec![i; 900]).collect();
    log.checkpoint(GROUP, &checkpoint_records);
    let mut appended_records = Vec::new();
    while log.is_checkpointing() {
        let (start_position, record) = (log.written_position(), vec![appended_records.len() as u8; 300]);
        write_and_sync_record(&mut log, &record);
        appended_records.push(record);
        assert!(log.written_position().0 - start_position.0 <= 3 * BLOCK_BYTES as u64, "a step is small");
        let is_interrupted = log.is_checkpointing();
        let expected_records =
            if is_interrupted { [b"old".to_vec()].into_iter().chain(appended_records.iter().cloned()).collect() } else { Vec::new() };
        let (_, recovered) = open(log.disk().clone());
        assert!(!is_interrupted || records(&recovered) == expected_records, "the replaced records remain until the checkpoint is complete");
    }
    assert!(appended_records.len() > 10, "the checkpoint took only {} steps", appended_records.len());
    let (_, recovered) = open(log.into_disk());
    assert_eq!(records(&recovered), checkpoint_records.into_iter().chain(appended_records).collect::<Vec<_>>());
}

#[test]
fn log_of_constant_size_creates_no_segments() {
    let (mut log, _) = open(MemDisk::default());
    let mut created_count = 0;
    for i in 0..400u32 {
        write_and_sync_record(&mut log, &vec![i as u8; 2000]);
        if i % 3 == 0 {
            log.checkpoint(GROUP, [i.to_le_bytes()]);
        }
        if i == 100 {
            created_count = log.disk().created_segment_count();
        }
    }
    assert!(log.written_position().0 > 100 * SEGMENT_BYTES);
    assert_eq!(log.disk().created_segment_count(), created_count);
    assert!(log.disk().used_bytes() <= 8 * SEGMENT_BYTES);
}

#[test]
fn oldest_retaining_group_is_the_one_blocking_truncation() {
    let (mut log, _) = open(MemDisk::default());
    log.append(GroupId(1), b"old");
    for i in 0..20 {
        write_and_sync_record(&mut log, &[i]);
        log.checkpoint(GROUP, [[i]]);
    }
    assert_eq!(log.oldest_retaining_group().map(|(group, _)| group), Some(GroupId(1)));
    let initial_bytes = log.bytes_in_use();
    log.remove_group(GroupId(1));
    for _ in 0..2 {
        log.checkpoint(GROUP, [b"end"]);
        log.write().expect("the write succeeds");
        log.sync().expect("the sync succeeds");
    }
    write_and_sync_record(&mut log, b"last");
    assert!(log.bytes_in_use() < initial_bytes);
    let (_, recovered) = open(log.into_disk());
    assert_eq!(recovered.groups.len(), 1);
    assert_eq!(records(&recovered), [b"end".to_vec(), b"last".to_vec()]);
}

#[test]
fn records_larger_than_a_segment_span_several() {
    let (mut log, _) = open(MemDisk::default());
    let large_record: Vec<u8> = (0..5 * SEGMENT_BYTES).map(|i| (i / 3) as u8).collect();
    write_record(&mut log, b"small");
    log.append(GROUP, &large_record);
    log.append(GROUP, b"");
    log.write().expect("the write succeeds");
    log.sync().expect("the sync succeeds");
    let (_, recovered) = open(log.into_disk());
    assert_eq!(records(&recovered), [b"small".to_vec(), large_record, Vec::new()]);
}

#[test]
fn full_disk_leaves_a_reserve_and_the_log_recovers() {
    let mut disk = MemDisk::default();
    disk.set_capacity_bytes(4 * SEGMENT_BYTES);
    let (mut log, _) = open(disk);
    let mut written_records = Vec::new();
    while !log.is_full() {
        written_records.push(vec![written_records.len() as u8; 3000]);
        write_and_sync_record(&mut log, &written_records[written_records.len() - 1]);
    }
    log.append(GROUP, b"the reserve takes this");
    written_records.push(b"the reserve takes this".to_vec());
    log.write().expect("there is a reserve");
    log.sync().expect("the sync succeeds");
    let write_error = loop {
        written_records.push(vec![9; 3000]);
        log.append(GROUP, &written_records[written_records.len() - 1]);
        match log.write() {
            Ok(_) => drop(log.sync().expect("the sync succeeds")),
            Err(error) => break error,
        }
    };
    assert_eq!(write_error, LogError::Full { needed_bytes: SEGMENT_BYTES });
    assert!(!log.refill_spares().expect("the log is not poisoned"));
    log.disk_mut().set_capacity_bytes(8 * SEGMENT_BYTES);
    assert!(log.refill_spares().expect("the log is not poisoned"));
    log.write().expect("the buffered records are written");
    log.sync().expect("the sync succeeds");
    let (_, recovered) = open(log.into_disk());
    assert_eq!(records(&recovered), written_records);
}

#[test]
fn missing_newest_segment_is_damage() {
    let mut log = open(MemDisk::default()).0;
    for n in 0..12 {
        write_and_sync_record(&mut log, &[n; 3000]);
    }
    let intact_disk = log.into_disk();
    let live_segments: Vec<u64> = intact_disk.segments().map(|(id, _)| id).filter(|id| id & SPARE_BIT == 0).collect();
    assert!(live_segments.len() > 2);
    for first_lost_index in 1..live_segments.len() {
        let mut corrupted_disk = intact_disk.clone();
        live_segments[first_lost_index..].iter().for_each(|&id| assert!(corrupted_disk.lose_segment(id)));
        assert_eq!(
            expect_damage(corrupted_disk.clone()).segment,
            live_segments[live_segments.len() - 1],
            "the last {} segments are lost",
            live_segments.len() - first_lost_index
        );
        // A log without a record of its newest segment is accepted as it is, and gets the record on open.
        corrupted_disk.clear_newest();
        let mut recorded_disk = open(corrupted_disk).0.into_disk();
        assert_eq!(
            recorded_disk.recorded_newest().expect("the read succeeds"),
            Some(live_segments[first_lost_index - 1] + 1),
            "the new run starts a segment"
        );
        assert!(recorded_disk.lose_segment(live_segments[first_lost_index - 1] + 1));
        assert_eq!(expect_damage(recorded_disk).segment, live_segments[first_lost_index - 1] + 1);
    }
}

#[test]
fn crash_before_recording_a_new_segment_loses_nothing() {
    for kill_at in 0..60 {
        let mut log = open(MemDisk::default()).0;
        log.disk_mut().kill_after(kill_at);
        let mut durable_count = 0;
        for n in 0..8 {
            log.append(GROUP, &[n; 3000]);
            if log.write().is_err() || log.sync().is_err() {
                break;
            }
            durable_count = usize::from(n) + 1;
        }
        let mut disk = log.into_disk();
        disk.crash(|versions| u64::from(kill_at % 2 == 0) * (versions - 1));
        let (log, recovered) = open(disk);
        assert!(records(&recovered).len() >= durable_count, "{kill_at}");
        // Open once more, since the first open may have freed the recorded segment.
        assert_eq!(records(&open(log.into_disk()).1), records(&recovered), "{kill_at}");
    }
}

#[test]
fn file_disk_keeps_the_log_over_restarts() {
    let directory = tempfile::tempdir().unwrap();
    let options = LogOptions { segment_bytes: 64 << 10, ..options() };
    let mut expected: Vec<Vec<u8>> = Vec::new();
    for round in 0..4u32 {
        let disk = FileDisk::open(directory.path()).expect("the directory opens");
        let (mut log, recovered) = Log::open(disk, options).expect("the log opens");
        assert_eq!(records(&recovered), expected);
        for i in 0..60u32 {
            let record = vec![i as u8; (round * 997 + i * 61) as usize];
            log.append(GROUP, &record);
            expected.push(record);
            log.write().expect("the write succeeds");
            if i % 3 == 0 {
                log.sync().expect("the sync succeeds");
            }
        }
        if round == 2 {
            expected = vec![b"all".to_vec()];
            log.checkpoint(GROUP, &expected);
            log.write().expect("the write succeeds");
        }
        log.sync().expect("the sync succeeds");
    }
}

#[test]
fn file_disk_removes_only_unfinished_files() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("8000000000000001.tmp"), b"half").expect("the write succeeds");
    std::fs::write(directory.path().join("notes.txt"), b"mine").expect("the write succeeds");
    let disk = FileDisk::open(directory.path()).expect("the directory opens");
    assert_eq!(disk.list().expect("the segments can be listed"), Vec::<u64>::new());
    assert!(!directory.path().join("8000000000000001.tmp").exists());
    assert!(directory.path().join("notes.txt").exists());
}

#[test]
fn spares_have_the_same_total_size_in_new_and_older_logs() {
    let options = |segment_mib: u64| LogOptions { segment_bytes: segment_mib << 20, ..LogOptions::default() };
    for (segment_mib, spare_count) in [(4, 2), (16, 4), (32, 2)] {
        let (log, _) = Log::open(MemDisk::default(), options(segment_mib)).unwrap();
        assert_eq!(log.spares.len(), spare_count);
        assert_eq!(Log::open(log.into_disk(), options(16)).unwrap().0.spares.len(), spare_count);
    }
}
