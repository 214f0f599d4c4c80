//! Tests of scrubs, which search the raw segments.

use super::*;

const REMOVED_GROUP: GroupId = GroupId(8);
const IDLE_GROUP: GroupId = GroupId(9);
const MARK: &[u8] = b"a marked secret";

/// The segments that contain the mark, including spares.
fn marked_segments(disk: &mut MemDisk) -> Vec<u64> {
    let (mut ids, mut content) = (disk.list().unwrap(), vec![0; SEGMENT_BYTES as usize]);
    ids.retain(|&id| disk.read(id, 0, &mut content).is_ok() && content.windows(MARK.len()).any(|window| window == MARK));
    ids
}

/// A log with the mark in live and recycled segments, and in a checkpoint that is still being written. The removed group's last record is
/// `tail_blocks` before the end.
fn marked_log(tail_blocks: usize) -> Log<MemDisk> {
    let mut log = open(MemDisk::default()).0;
    (0..12).for_each(|_| write_and_sync_record(&mut log, &MARK.repeat(100)));
    log.checkpoint(GROUP, [MARK]);
    log.append(IDLE_GROUP, b"idle");
    log.append(REMOVED_GROUP, MARK);
    (0..=tail_blocks).for_each(|_| write_and_sync_record(&mut log, MARK));
    log.remove_group(REMOVED_GROUP);
    write_and_sync_record(&mut log, MARK);
    log.checkpoint(GROUP, vec![MARK.repeat(150); 5]);
    assert!(marked_segments(log.disk_mut()).iter().any(|id| id & SPARE_BIT != 0), "a recycled segment has the mark");
    log
}

/// Scrubs as a node does, while `GROUP` gets numbered records. `durable_count` counts the synced ones.
fn scrub_under_writes(log: &mut Log<MemDisk>, durable_count: &mut u8) -> Result<(), LogError> {
    log.begin_scrub();
    while log.is_scrubbing() {
        match log.group_blocking_scrub().filter(|_| !log.is_checkpointing()) {
            Some(GROUP) => log.checkpoint(GROUP, (0..*durable_count).map(|number| [number])),
            Some(group) => log.checkpoint(group, [b"idle"]),
            None => {}
        }
        log.append(GROUP, &[*durable_count]);
        log.write().and_then(|_| log.sync())?;
        *durable_count += 1;
    }
    Ok(())
}

/// Reopens the log, and checks that it has every durable record.
fn reopen(disk: MemDisk, durable_count: u8) -> Log<MemDisk> {
    let (log, recovered) = open(disk);
    let numbers: Vec<u8> = records(&recovered).iter().filter(|record| record.len() == 1).map(|record| record[0]).collect();
    assert!(numbers.starts_with(&(0..durable_count).collect::<Vec<_>>()), "{numbers:?} lacks some of {durable_count}");
    assert_eq!(recovered.groups[&IDLE_GROUP], [&b"idle"[..]]);
    assert!(!recovered.groups.contains_key(&REMOVED_GROUP));
    log
}

#[test]
fn scrub_removes_replaced_records_from_every_segment() {
    for tail_blocks in 0..4 {
        let (mut log, mut durable_count) = (marked_log(tail_blocks), 0);
        scrub_under_writes(&mut log, &mut durable_count).unwrap();
        assert_eq!(marked_segments(log.disk_mut()), [0u64; 0]);
        reopen(log.into_disk(), durable_count);
    }
}

#[test]
fn crash_at_any_operation_of_a_scrub_loses_nothing_and_the_next_scrub_completes() {
    for (tail_blocks, seed) in (0..3).flat_map(|tail_blocks| (0..2).map(move |seed| (tail_blocks, seed))) {
        for operation_count in 0.. {
            let (mut log, mut durable_count, mut rng) = (marked_log(tail_blocks), 0, SplitMix64(seed + 2 * operation_count));
            log.disk_mut().kill_after(operation_count);
            if scrub_under_writes(&mut log, &mut durable_count).is_ok() {
                assert!(operation_count > 20);
                break;
            }
            let mut disk = log.into_disk();
            disk.crash(|bound| rng.below(bound));
            let mut log = reopen(disk, durable_count);
            scrub_under_writes(&mut log, &mut durable_count).unwrap();
            assert_eq!(marked_segments(log.disk_mut()), [0u64; 0], "crash after {operation_count} operations");
            reopen(log.into_disk(), durable_count);
        }
    }
}

#[test]
fn scrub_without_space_for_a_spare_does_not_make_the_log_full() {
    let mut log = marked_log(0);
    let used_bytes = log.disk().used_bytes();
    log.disk_mut().set_capacity_bytes(used_bytes);
    log.begin_scrub();
    log.sync().unwrap();
    assert!(log.is_scrub_out_of_space() && !log.is_full());
    log.abort_scrub();
    log.disk_mut().set_capacity_bytes(u64::MAX);
    (0..30).for_each(|_| write_and_sync_record(&mut log, b"later"));
    assert!(!log.is_full());
}
