//! Recovery of the write-ahead log. The input is a byte of flags, and then the blocks of consecutive segments as pieces.

#![no_main]

use bytes::Bytes;
use concur_parser_fuzz::input::{join, pad_blocks, trim_blocks};
use concur_store::log::{BLOCK_BYTES, Disk, GroupId, Log, LogOptions, MemDisk};

concur_parser_fuzz::target!(run, seeds);

/// The flag that corrects checksums, and the numbers that follow from a block's position.
const REPAIR: u8 = 1;
/// The flag that names the last segment as the newest.
const NAMED: u8 = 2;

const SEGMENT_BYTES: usize = 4 * BLOCK_BYTES;
const FRAME_HEADER_BYTES: usize = 48;

fn options() -> LogOptions {
    LogOptions { segment_bytes: SEGMENT_BYTES as u64, spare_count: 1, checkpoint_step_bytes: 16, ..LogOptions::default() }
}

fn run(input: &[u8]) -> bool {
    let Some((&flags, blocks)) = input.split_first() else { return false };
    let Ok((mut log, mut recovered)) = Log::open(disk_of(flags, blocks), options()) else { return false };
    let has_records = !recovered.groups.is_empty();
    if log.run_number().max(log.written_position().0) > 1 << 61 {
        // The next start may rightly reject a counter that has passed its limit.
        return has_records;
    }
    // A recovered log takes another record, and returns it after the next start.
    log.append(GroupId(1), b"next");
    log.write().and_then(|_| log.sync()).expect("a recovered log can be written");
    recovered.groups.entry(GroupId(1)).or_default().push(Bytes::from_static(b"next"));
    let (_, again) = Log::open(log.into_disk(), options()).expect("a recovered log opens again");
    assert_eq!(again.groups, recovered.groups);
    has_records
}

fn disk_of(flags: u8, blocks: &[u8]) -> MemDisk {
    let (mut disk, mut stream) = (MemDisk::default(), pad_blocks(blocks, BLOCK_BYTES));
    stream.resize(stream.len().next_multiple_of(SEGMENT_BYTES), 0);
    let first = u64_at(&stream, 16);
    for (index, segment) in (0..).zip(stream.chunks_mut(SEGMENT_BYTES)) {
        let number = first.wrapping_add(index);
        if flags & REPAIR != 0 {
            repair(segment, number);
        }
        disk.create(number, SEGMENT_BYTES as u64).and_then(|()| disk.write(number, 0, segment)).expect("the disk has space");
        disk.sync(number)
            .and_then(|()| if flags & NAMED != 0 { disk.record_newest(number) } else { Ok(()) })
            .expect("the disk has no faults");
    }
    disk
}

/// Follows the tables in the log's `format` module.
fn repair(segment: &mut [u8], number: u64) {
    segment[16..24].copy_from_slice(&number.to_le_bytes());
    let header_crc = crc(0, &[&segment[8..12], &segment[16..BLOCK_BYTES]]);
    segment[12..16].copy_from_slice(&header_crc.to_le_bytes());
    let (start, seed) = (number.wrapping_mul(u64_at(segment, 24)), crc(0, &[&segment[48..56], &number.to_le_bytes()]));
    // From the end, because a frame's body may cover later blocks.
    for offset in (BLOCK_BYTES..SEGMENT_BYTES).step_by(BLOCK_BYTES).rev() {
        let (header, rest) = segment[offset..].split_at_mut(FRAME_HEADER_BYTES);
        if !header.starts_with(b"FRAM") {
            continue;
        }
        header[8..16].copy_from_slice(&start.wrapping_add(offset as u64).to_le_bytes());
        let body = rest.get(..u64_at(header, 40) as u32 as usize).unwrap_or_default();
        let body_crc = crc(seed, &[&header[8..24], body]);
        header[44..48].copy_from_slice(&body_crc.to_le_bytes());
        let frame_crc = crc(seed, &[&header[8..]]);
        header[4..8].copy_from_slice(&frame_crc.to_le_bytes());
    }
}

fn crc(initial: u32, parts: &[&[u8]]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(initial);
    parts.iter().for_each(|part| hasher.update(part));
    hasher.finalize()
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

/// The log after each write of a history with checkpoints, a record that spans segments, a removed group and a restart.
fn seeds() -> Vec<Vec<u8>> {
    let (mut log, _) = Log::open(MemDisk::default(), options()).expect("a new log");
    let mut seeds = Vec::new();
    for step in 0..12 {
        log.append(GroupId(step % 2), b"record");
        match step {
            1 => log.append(GroupId(2), &[0; BLOCK_BYTES]),
            3 => log.remove_group(GroupId(2)),
            4 | 7 => log.checkpoint(GroupId(step % 2), ["first of a checkpoint", "second"]),
            9 => log = Log::open(log.into_disk(), options()).expect("an intact log").0,
            _ => {}
        }
        log.write().expect("the disk has space");
        if step % 3 != 2 {
            log.sync().expect("the disk has no faults");
        }
        let (mut disk, mut stream) = (log.disk().clone(), Vec::new());
        // The numbers of spare segments have the highest bit set.
        for number in disk.list().expect("a list").into_iter().filter(|number| number >> 63 == 0) {
            let mut segment = vec![0; SEGMENT_BYTES];
            disk.read(number, 0, &mut segment).expect("the segment exists");
            stream.extend(segment);
        }
        seeds.extend([NAMED, REPAIR].map(|flags| join(&[flags], trim_blocks(&stream, BLOCK_BYTES))));
    }
    seeds
}
