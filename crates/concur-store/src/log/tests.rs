//! Tests of the log, most of them over many random seeds.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::format::{FRAME_HEADER, FrameHeader, Seed, SegmentHeader, header_crc};
use super::*;

/// Splitmix64: good enough for tests, and the same on every machine.
struct Dice(u64);

impl Dice {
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

const SEGMENT: u64 = 4 * BLOCK as u64;
const G: GroupId = GroupId(7);

fn options() -> LogOptions {
    LogOptions {
        identity: LogIdentity { cluster: 1, node: 2 },
        segment_bytes: SEGMENT,
        salt: 99,
        checkpoint_step_bytes: 2000,
        ..LogOptions::default()
    }
}

fn open(disk: MemDisk) -> (Log<MemDisk>, Recovered) {
    Log::open(disk, options()).expect("opens")
}

fn put(log: &mut Log<MemDisk>, record: &[u8]) {
    log.append(G, record);
    log.write().expect("writes");
}

fn put_synced(log: &mut Log<MemDisk>, record: &[u8]) {
    put(log, record);
    log.sync().expect("syncs");
}

fn records(recovered: &Recovered) -> Vec<Vec<u8>> {
    recovered.groups.get(&G).map(|records| records.iter().map(|record| record.to_vec()).collect()).unwrap_or_default()
}

fn damage(disk: MemDisk) -> Damage {
    match Log::open(disk, options()) {
        Err(LogError::Damage(damage)) => damage,
        other => panic!("not damage: {:?}", other.map(|(_, recovered)| recovered)),
    }
}

/// What a caller did. A recovered log must show a prefix of these steps.
#[derive(Clone, Debug)]
enum Step {
    Append(GroupId, Vec<u8>),
    Checkpoint(GroupId, Vec<Vec<u8>>),
    Forget(GroupId),
}

type Groups = BTreeMap<GroupId, Vec<Bytes>>;

fn state<'a>(before: &Groups, steps: impl IntoIterator<Item = &'a Step>) -> Groups {
    let mut groups = before.clone();
    for step in steps {
        match step {
            Step::Append(group, record) => groups.entry(*group).or_default().push(record.clone().into()),
            Step::Checkpoint(group, records) => drop(groups.insert(*group, records.iter().cloned().map(Bytes::from).collect())),
            Step::Forget(group) => drop(groups.remove(group)),
        }
    }
    groups
}

/// A log, everything that was asked of it since it was opened, and how much of that it reported as durable.
struct World {
    log: Option<Log<MemDisk>>,
    /// What the log held when it was opened.
    before: Groups,
    steps: Vec<Step>,
    durable: usize,
    /// How many of the first steps hold only checkpoints that are durable as a whole.
    whole: usize,
    dice: Dice,
    torn: u64,
}

impl World {
    fn new(seed: u64) -> World {
        let log = open(MemDisk::default()).0;
        World { log: Some(log), before: Groups::new(), steps: Vec::new(), durable: 0, whole: 0, dice: Dice(seed), torn: 0 }
    }

    fn log(&mut self) -> &mut Log<MemDisk> {
        self.log.as_mut().expect("there is a log")
    }

    /// One random call; an error only where a crash was planned.
    fn act(&mut self) -> Result<(), LogError> {
        let group = GroupId(self.dice.below(3));
        match self.dice.below(20) {
            0..8 => {
                let size = [40, 400, 9000][self.dice.below(3) as usize];
                let record = self.dice.record(size);
                self.log().append(group, &record);
                self.steps.push(Step::Append(group, record));
            }
            8..12 => drop(self.log().write()?),
            12..17 => {
                self.log().write()?;
                let steps = self.steps.len();
                self.log().sync()?;
                self.durable = steps;
                if !self.log().is_checkpointing() {
                    self.whole = steps;
                }
            }
            17 => drop(self.log().attest()?),
            18 => {
                let records: Vec<Vec<u8>> = (0..self.dice.below(4)).map(|_| self.dice.record(3000)).collect();
                self.log().checkpoint(group, &records);
                self.steps.push(Step::Checkpoint(group, records));
            }
            _ => {
                self.log().forget(group);
                self.steps.push(Step::Forget(group));
            }
        }
        Ok(())
    }

    /// Whether the recovered content is what some prefix of the steps leaves, at least as long as the durable one. The last checkpoint in
    /// it counts only once it is complete; until then everything that it will replace is there.
    fn explains(&self, recovered: &Groups) -> bool {
        (self.durable..=self.steps.len()).any(|kept| {
            let steps = &self.steps[..kept];
            let last = steps.iter().rposition(|step| matches!(step, Step::Checkpoint(..))).filter(|last| *last >= self.whole);
            let without = |last: usize| state(&self.before, steps[..last].iter().chain(&steps[last + 1..]));
            state(&self.before, steps) == *recovered || last.is_some_and(|last| without(last) == *recovered)
        })
    }

    /// Goes on from the recovered content, all of which is durable.
    fn begin_with(&mut self, recovered: Groups) {
        assert!(self.explains(&recovered), "recovered nothing that holds the durable {} of {}", self.durable, self.steps.len());
        (self.before, self.durable, self.whole) = (recovered, 0, 0);
        self.steps.clear();
    }

    /// Ends the process, with or without a power loss, and checks what a new one finds.
    fn restart(&mut self, power_loss: bool) {
        let mut disk = self.log.take().expect("there is a log").into_disk();
        let keep = self.dice.below(3);
        disk.restart();
        if power_loss {
            disk.crash(|n| match keep {
                0 => 0,
                1 => n - 1,
                _ => self.dice.below(n),
            });
        }
        // Sometimes the process dies again while it opens the log.
        if self.dice.below(3) == 0 {
            disk.die_after(self.dice.below(8));
            let mut unborn = disk.clone();
            match Log::open(LentDisk(&mut unborn), options()) {
                Ok((_, recovered)) => self.begin_with(recovered.groups),
                Err(error) => assert!(matches!(error, LogError::Failed { .. }), "{error}"),
            }
            disk = unborn;
            disk.crash(|n| self.dice.below(n));
        }
        let (log, recovered) = open(disk);
        self.log = Some(log);
        self.torn += u64::from(recovered.torn.is_some());
        self.begin_with(recovered.groups);
    }
}

/// A disk that outlives the log on it.
struct LentDisk<'a>(&'a mut MemDisk);

impl Disk for LentDisk<'_> {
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
    fn name(&mut self, id: u64) -> io::Result<()> {
        self.0.name(id)
    }
    fn named(&self) -> io::Result<Option<u64>> {
        self.0.named()
    }
    fn read(&mut self, id: u64, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.0.read(id, offset, into)
    }
    fn write(&mut self, id: u64, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write(id, offset, bytes)
    }
    fn sync(&mut self, id: u64) -> io::Result<()> {
        self.0.sync(id)
    }
}

#[test]
fn crashes_keep_synced_records_and_revive_no_others() {
    let mut torn = 0;
    for seed in 0..400 {
        let mut world = World::new(seed);
        for _ in 0..12 {
            let planned = world.dice.below(2) == 0;
            if planned {
                let operations = world.dice.below(25);
                world.log().disk_mut().die_after(operations);
            }
            for _ in 0..world.dice.below(40) {
                if let Err(error) = world.act() {
                    assert!(planned, "seed {seed}: {error}");
                    break;
                }
            }
            let power_loss = world.dice.below(4) > 0;
            world.restart(power_loss);
        }
        torn += world.torn;
    }
    assert!(torn > 150, "the seeds drew only {torn} torn tails");
}

#[test]
fn failed_sync_poisons_the_log_until_a_restart() {
    for seed in 0..200 {
        let mut world = World::new(seed);
        for _ in 0..30 {
            world.act().expect("nothing fails yet");
        }
        world.log().append(G, b"unlucky");
        world.steps.push(Step::Append(G, b"unlucky".to_vec()));
        world.log().write().expect("writes");
        world.log().disk_mut().fail_next_sync();
        let error = world.log().sync().expect_err("the disk fails");
        assert_eq!(world.log().sync(), Err(error.clone()));
        assert_eq!(world.log().write(), Err(error.clone()));
        assert_eq!(world.log().attest(), Err(error));
        // The process restarts and reads its cache, which a failed sync left unsynced for good. Then the power fails.
        world.restart(false);
        world.restart(true);
    }
}

#[test]
fn damage_below_an_attested_position_is_never_cut_off() {
    let mut damaged = 0;
    for seed in 0..150 {
        let mut world = World::new(seed);
        for _ in 0..4 {
            for _ in 0..world.dice.below(30) {
                world.act().expect("nothing fails");
            }
            world.restart(true);
        }
        world.log().append(G, b"last");
        world.log().write().expect("writes");
        world.log().sync().expect("syncs");
        assert!(world.log().attest().expect("attests"));
        world.log().sync().expect("syncs");
        let (first, end) = (world.log().live[0] * SEGMENT, world.log().content_end);
        let disk = world.log.take().expect("there is a log").into_disk();
        let (_, whole) = open(disk.clone());
        for _ in 0..40 {
            let position = first + world.dice.below(end - first);
            let mut hurt = disk.clone();
            assert!(hurt.flip(position / SEGMENT, position % SEGMENT, 1 << world.dice.below(8)));
            match Log::open(hurt, options()) {
                Ok((_, recovered)) => assert_eq!(recovered.groups, whole.groups, "seed {seed}: cut off silently at {position}"),
                Err(LogError::Damage(_)) => damaged += 1,
                Err(other) => panic!("seed {seed} at {position}: {other}"),
            }
        }
    }
    assert!(damaged > 1000, "only {damaged} flips hit content");
}

#[test]
fn cut_frames_do_not_return_when_the_gap_is_filled() {
    let options = LogOptions { segment_bytes: 8 * SEGMENT, ..options() };
    let (mut log, _) = Log::open(MemDisk::default(), options).expect("opens");
    put_synced(&mut log, b"kept");
    put(&mut log, &[1; 5000]);
    let behind = log.written();
    put(&mut log, b"behind the hole");
    let mut disk = log.into_disk();
    let mut sector = 0;
    disk.crash(|n| {
        sector += 1;
        if sector <= 16 { 0 } else { n - 1 }
    });
    let (mut log, recovered) = open(disk);
    assert_eq!(records(&recovered), [b"kept".to_vec()]);
    assert_eq!(recovered.torn.map(|torn| torn.frames_beyond), Some(1));
    // The frame of the new run and this one fill the gap exactly.
    put_synced(&mut log, b"after");
    assert_eq!(log.written(), behind);
    let (_, recovered) = open(log.into_disk());
    assert_eq!(records(&recovered), [b"kept".to_vec(), b"after".to_vec()]);
}

#[test]
fn flipped_byte_in_an_attested_frame_is_damage() {
    let (mut log, _) = open(MemDisk::default());
    let written: Vec<Vec<u8>> = (0..6).map(|i| vec![i; 100 + 1500 * i as usize]).collect();
    written.iter().for_each(|record| put_synced(&mut log, record));
    assert!(log.attest().expect("attests"));
    assert!(!log.attest().expect("attests"), "an empty frame needs no other");
    log.sync().expect("syncs");
    let end = log.content_end;
    let disk = log.into_disk();
    let mut damaged = 0;
    for position in (0..end).step_by(61).chain((0..end / 512).flat_map(|sector| sector * 512..sector * 512 + 48)) {
        let mut hurt = disk.clone();
        assert!(hurt.flip(position / SEGMENT, position % SEGMENT, 0x10));
        match Log::open(hurt, options()) {
            Ok((_, recovered)) => assert_eq!(records(&recovered), written, "cut off silently at {position}"),
            Err(LogError::Damage(_)) => damaged += 1,
            Err(other) => panic!("at {position}: {other}"),
        }
    }
    assert!(damaged > 300, "only {damaged} flips hit content");
}

#[test]
fn flipped_byte_in_the_last_frame_cuts_only_that_frame() {
    let (mut log, _) = open(MemDisk::default());
    put_synced(&mut log, b"first");
    put_synced(&mut log, b"second");
    let mut disk = log.into_disk();
    assert!(disk.flip(0, 3 * BLOCK as u64 + 60, 1));
    let (log, recovered) = open(disk);
    assert_eq!(records(&recovered), [b"first".to_vec()]);
    // Opening attests what it reports.
    let mut disk = log.into_disk();
    assert!(disk.flip(0, 2 * BLOCK as u64 + 60, 1));
    assert_eq!(damage(disk).offset, 2 * BLOCK as u64);
    assert_eq!(recovered.torn, Some(TornTail { segment: 0, offset: 3 * BLOCK as u64, frames_beyond: 0 }));
}

#[test]
fn damage_is_located_and_found_again() {
    let (mut log, _) = open(MemDisk::default());
    for i in 0..5 {
        put_synced(&mut log, &[i; 10]);
    }
    let mut disk = log.into_disk();
    assert!(disk.flip(0, 3 * BLOCK as u64 + FRAME_HEADER as u64 + 2, 1));
    let found = damage(disk.clone());
    assert_eq!((found.segment, found.offset), (0, 3 * BLOCK as u64));
    assert_eq!(damage(disk), found);
}

#[test]
fn lost_and_misdirected_writes_are_damage() {
    for fault in [
        WriteFault::Lost,
        WriteFault::Misdirected { segment: 0, offset: 3 * BLOCK as u64 },
        WriteFault::Misdirected { segment: 0, offset: 0 },
        WriteFault::Misdirected { segment: 5, offset: 0 },
    ] {
        let (mut log, _) = open(MemDisk::default());
        put_synced(&mut log, b"before");
        put_synced(&mut log, b"and");
        log.disk_mut().spoil_next_write(fault);
        put_synced(&mut log, b"spoilt");
        put_synced(&mut log, b"after");
        let mut disk = log.into_disk();
        disk.crash(|_| 0);
        damage(disk);
    }
}

#[test]
fn mem_disk_can_take_back_its_lies() {
    for fault in [WriteFault::Lost, WriteFault::Misdirected { segment: 0, offset: 2 * BLOCK as u64 }] {
        let (mut log, _) = open(MemDisk::default());
        put_synced(&mut log, b"before");
        log.disk_mut().spoil_next_write(fault);
        put_synced(&mut log, b"spoilt");
        let mut disk = log.into_disk();
        assert!(disk.has_lied());
        disk.crash(|_| 0);
        let mut stands = disk.clone();
        stands.stand_by_its_lies();
        disk.tell_the_truth();
        assert_eq!(records(&open(disk).1), [b"before".to_vec(), b"spoilt".to_vec()]);
        // No frame attests what the disk lied about last, so this cannot be told from a write that never happened.
        stands.tell_the_truth();
        assert!(records(&open(stands).1).len() < 2);
    }
}

#[test]
fn short_write_poisons_the_log_and_leaves_a_torn_tail() {
    let (mut log, _) = open(MemDisk::default());
    put_synced(&mut log, b"before");
    log.disk_mut().spoil_next_write(WriteFault::Short { bytes: 1024 });
    log.append(G, &[5; 3000]);
    let error = log.write().expect_err("the disk fails");
    assert_eq!(log.write(), Err(error));
    let (_, recovered) = open(log.into_disk());
    assert_eq!(records(&recovered), [b"before".to_vec()]);
    assert!(recovered.torn.is_some());
}

#[test]
fn missing_segment_is_damage() {
    let (mut log, _) = open(MemDisk::default());
    for i in 0..20 {
        put_synced(&mut log, &[i; 10]);
    }
    let disk = log.into_disk();
    for segment in [0, 1, 2] {
        let mut hurt = disk.clone();
        assert!(hurt.lose_segment(segment));
        let found = damage(hurt);
        assert_eq!((found.segment, found.what), (segment, "the segment is missing"));
    }
}

#[test]
fn open_refuses_foreign_and_newer_logs() {
    let disk = open(MemDisk::default()).0.into_disk();
    let foreign = LogOptions { identity: LogIdentity { cluster: 1, node: 3 }, ..options() };
    assert!(matches!(Log::open(disk.clone(), foreign), Err(LogError::Foreign { found: LogIdentity { cluster: 1, node: 2 }, .. })));

    let mut newer = disk;
    let mut block = vec![0; BLOCK];
    newer.read(0, 0, &mut block).expect("reads");
    block[8] = 2;
    let crc = header_crc(&block);
    block[12..16].copy_from_slice(&crc.to_le_bytes());
    newer.write(0, 0, &block).expect("writes");
    assert!(matches!(Log::open(newer, options()), Err(LogError::Newer { segment: 0, found: 2, supported: 1 })));
}

/// A segment with one empty frame, whose checksums are right whatever the numbers are.
fn forged(segment: u64, run: u64, synced_through: u64) -> MemDisk {
    let (LogOptions { identity, salt, .. }, start) = (options(), segment.wrapping_mul(SEGMENT));
    let (mut disk, mut blocks) = (MemDisk::default(), vec![0; 2 * BLOCK]);
    SegmentHeader { segment, segment_bytes: SEGMENT, identity, salt, synced_through: 0 }.encode(&mut blocks[..BLOCK]);
    FrameHeader::seal(&mut blocks[BLOCK..][..FRAME_HEADER], Seed::new(salt, segment), start + BLOCK as u64, run, synced_through, start);
    disk.create(segment, SEGMENT).and_then(|()| disk.write(segment, 0, &blocks)).expect("writes");
    disk
}

#[test]
fn impossible_numbers_under_a_valid_checksum_are_damage() {
    assert_eq!(open(forged(3, 5, 3 * SEGMENT)).0.run(), 6);
    for segment in [0x0031_0000_0000_0002, u64::MAX / SEGMENT] {
        assert_eq!(damage(forged(segment, 1, 0)).segment, segment);
    }
    for (run, synced_through) in [(u64::MAX, 0), (1, BLOCK as u64 - 1)] {
        assert_eq!(damage(forged(0, run, synced_through)).offset, BLOCK as u64);
    }
}

#[test]
fn open_does_not_create_a_log_that_must_exist() {
    let must = LogOptions { must_exist: true, ..options() };
    assert_eq!(Log::open(MemDisk::default(), must).err(), Some(LogError::Missing));
    let disk = open(MemDisk::default()).0.into_disk();
    assert!(!Log::open(disk, must).expect("it exists").1.fresh);
}

#[test]
fn open_refuses_invalid_options() {
    for segment_bytes in [0, 4096, 10_000, 1 << 40] {
        let refused = Log::open(MemDisk::default(), LogOptions { segment_bytes, ..options() });
        assert!(matches!(refused, Err(LogError::Options { value, .. }) if value == segment_bytes));
    }
}

#[test]
fn existing_log_keeps_its_segment_size_and_salt() {
    let (mut log, _) = open(MemDisk::default());
    put_synced(&mut log, b"x");
    let other = LogOptions { segment_bytes: 2 * SEGMENT, salt: 1, ..options() };
    let (log, recovered) = Log::open(log.into_disk(), other).expect("opens");
    assert_eq!(log.segment_bytes(), SEGMENT);
    assert_eq!(records(&recovered), [b"x".to_vec()]);
}

#[test]
fn frame_longer_than_its_segment_is_refused() {
    let seed = Seed::new(99, 0);
    let mut frame = vec![0; BLOCK];
    FrameHeader::seal(&mut frame, seed, BLOCK as u64, 1, 0, 0);
    assert!(FrameHeader::decode(&frame, seed, BLOCK as u64, BLOCK as u64).is_some());
    assert!(FrameHeader::decode(&frame, seed, BLOCK as u64, BLOCK as u64 - 1).is_none());
}

#[test]
fn checkpoints_free_segments_for_reuse() {
    let (mut log, _) = open(MemDisk::default());
    let mut in_use_max = 0;
    for i in 0..200u32 {
        put_synced(&mut log, &i.to_le_bytes());
        if i % 7 == 0 {
            log.checkpoint(G, [i.to_le_bytes()]);
            log.write().expect("writes");
            log.sync().expect("syncs");
        }
        in_use_max = in_use_max.max(log.bytes_in_use());
    }
    assert!(in_use_max <= 5 * SEGMENT, "{in_use_max} bytes");
    assert!(log.disk().used_bytes() <= 7 * SEGMENT);
    let (_, recovered) = open(log.into_disk());
    assert_eq!(records(&recovered), [196, 197, 198, 199].map(|i: u32| i.to_le_bytes().to_vec()));
}

#[test]
fn large_checkpoint_is_written_in_steps() {
    let (mut log, _) = open(MemDisk::default());
    put_synced(&mut log, b"old");
    let kept: Vec<Vec<u8>> = (0..40).map(|i| vec![i; 900]).collect();
    log.checkpoint(G, &kept);
    let mut appended = Vec::new();
    while log.is_checkpointing() {
        let (began, record) = (log.written(), vec![appended.len() as u8; 300]);
        put_synced(&mut log, &record);
        appended.push(record);
        assert!(log.written().0 - began.0 <= 3 * BLOCK as u64, "a step is small");
        let interrupted = log.is_checkpointing();
        let so_far = if interrupted { [b"old".to_vec()].into_iter().chain(appended.iter().cloned()).collect() } else { Vec::new() };
        let (_, recovered) = open(log.disk().clone());
        assert!(!interrupted || records(&recovered) == so_far, "what is to be replaced is there until the end");
    }
    assert!(appended.len() > 10, "{} steps", appended.len());
    let (_, recovered) = open(log.into_disk());
    assert_eq!(records(&recovered), kept.into_iter().chain(appended).collect::<Vec<_>>());
}

#[test]
fn log_of_constant_size_creates_no_segments() {
    let (mut log, _) = open(MemDisk::default());
    let mut made = 0;
    for i in 0..400u32 {
        put_synced(&mut log, &vec![i as u8; 2000]);
        if i % 3 == 0 {
            log.checkpoint(G, [i.to_le_bytes()]);
        }
        if i == 100 {
            made = log.disk().created();
        }
    }
    assert!(log.written().0 > 100 * SEGMENT);
    assert_eq!(log.disk().created(), made);
    assert!(log.disk().used_bytes() <= 8 * SEGMENT);
}

#[test]
fn oldest_need_names_the_group_that_holds_back_truncation() {
    let (mut log, _) = open(MemDisk::default());
    log.append(GroupId(1), b"old");
    for i in 0..20 {
        put_synced(&mut log, &[i]);
        log.checkpoint(G, [[i]]);
    }
    assert_eq!(log.oldest_need().map(|(group, _)| group), Some(GroupId(1)));
    let before = log.bytes_in_use();
    log.forget(GroupId(1));
    for _ in 0..2 {
        log.checkpoint(G, [b"end"]);
        log.write().expect("writes");
        log.sync().expect("syncs");
    }
    put_synced(&mut log, b"last");
    assert!(log.bytes_in_use() < before);
    let (_, recovered) = open(log.into_disk());
    assert_eq!(recovered.groups.len(), 1);
    assert_eq!(records(&recovered), [b"end".to_vec(), b"last".to_vec()]);
}

#[test]
fn records_larger_than_a_segment_span_several() {
    let (mut log, _) = open(MemDisk::default());
    let large: Vec<u8> = (0..5 * SEGMENT).map(|i| (i / 3) as u8).collect();
    put(&mut log, b"small");
    log.append(G, &large);
    log.append(G, b"");
    log.write().expect("writes");
    log.sync().expect("syncs");
    let (_, recovered) = open(log.into_disk());
    assert_eq!(records(&recovered), [b"small".to_vec(), large, Vec::new()]);
}

#[test]
fn full_disk_leaves_a_reserve_and_the_log_recovers() {
    let mut disk = MemDisk::default();
    disk.set_capacity_bytes(4 * SEGMENT);
    let (mut log, _) = open(disk);
    let mut written = Vec::new();
    while !log.is_full() {
        written.push(vec![written.len() as u8; 3000]);
        put_synced(&mut log, &written[written.len() - 1]);
    }
    log.append(G, b"the reserve takes this");
    written.push(b"the reserve takes this".to_vec());
    log.write().expect("there is a reserve");
    log.sync().expect("syncs");
    let refused = loop {
        written.push(vec![9; 3000]);
        log.append(G, &written[written.len() - 1]);
        match log.write() {
            Ok(_) => drop(log.sync().expect("syncs")),
            Err(error) => break error,
        }
    };
    assert_eq!(refused, LogError::Full { needed_bytes: SEGMENT });
    assert!(!log.refill().expect("sound"));
    log.disk_mut().set_capacity_bytes(8 * SEGMENT);
    assert!(log.refill().expect("sound"));
    log.write().expect("what was pending is written");
    log.sync().expect("syncs");
    let (_, recovered) = open(log.into_disk());
    assert_eq!(records(&recovered), written);
}

#[test]
fn missing_newest_segment_is_damage() {
    let mut log = open(MemDisk::default()).0;
    for n in 0..12 {
        put_synced(&mut log, &[n; 3000]);
    }
    let whole = log.into_disk();
    let live: Vec<u64> = whole.segments().map(|(id, _)| id).filter(|id| id & SPARE == 0).collect();
    assert!(live.len() > 2);
    for lost in 1..live.len() {
        let mut hurt = whole.clone();
        live[lost..].iter().for_each(|&id| assert!(hurt.lose_segment(id)));
        assert_eq!(damage(hurt.clone()).segment, live[live.len() - 1], "the last {}", live.len() - lost);
        // The first release named no segments. Its logs are accepted as they are, and named from then on.
        hurt.forget_name();
        let mut named = open(hurt).0.into_disk();
        assert_eq!(named.named().expect("reads"), Some(live[lost - 1] + 1), "the run begins a segment");
        assert!(named.lose_segment(live[lost - 1] + 1));
        assert_eq!(damage(named).segment, live[lost - 1] + 1);
    }
}

#[test]
fn crash_between_a_segment_and_its_name_loses_nothing() {
    for dies in 0..60 {
        let mut log = open(MemDisk::default()).0;
        log.disk_mut().die_after(dies);
        let mut durable = 0;
        for n in 0..8 {
            log.append(G, &[n; 3000]);
            if log.write().is_err() || log.sync().is_err() {
                break;
            }
            durable = usize::from(n) + 1;
        }
        let mut disk = log.into_disk();
        disk.crash(|versions| u64::from(dies % 2 == 0) * (versions - 1));
        let (log, recovered) = open(disk);
        assert!(records(&recovered).len() >= durable, "{dies}");
        // And once more, since the first opening may have freed the named segment.
        assert_eq!(records(&open(log.into_disk()).1), records(&recovered), "{dies}");
    }
}

#[test]
fn file_disk_keeps_the_log_over_restarts() {
    let directory = crate::testing::Scratch::new("log-files");
    let options = LogOptions { segment_bytes: 64 << 10, ..options() };
    let mut expected: Vec<Vec<u8>> = Vec::new();
    for round in 0..4u32 {
        let disk = FileDisk::open(directory.path()).expect("a directory");
        let (mut log, recovered) = Log::open(disk, options).expect("opens");
        assert_eq!(records(&recovered), expected);
        for i in 0..60u32 {
            let record = vec![i as u8; (round * 997 + i * 61) as usize];
            log.append(G, &record);
            expected.push(record);
            log.write().expect("writes");
            if i % 3 == 0 {
                log.sync().expect("syncs");
            }
        }
        if round == 2 {
            expected = vec![b"all".to_vec()];
            log.checkpoint(G, &expected);
            log.write().expect("writes");
        }
        log.sync().expect("syncs");
    }
}

#[test]
fn file_disk_removes_only_unfinished_files() {
    let directory = crate::testing::Scratch::new("log-sweep");
    std::fs::write(directory.path().join("8000000000000001.tmp"), b"half").expect("writes");
    std::fs::write(directory.path().join("notes.txt"), b"mine").expect("writes");
    let disk = FileDisk::open(directory.path()).expect("a directory");
    assert_eq!(disk.list().expect("lists"), Vec::<u64>::new());
    assert!(!directory.path().join("8000000000000001.tmp").exists());
    assert!(directory.path().join("notes.txt").exists());
}
