//! The format of a part.
//!
//! Its key is a [`PartId`]. Its value is the format's number, the revision at which it was taken, the versions, and a hash of all that.
//!
//! | of a version | |
//! | --- | --- |
//! | 1 byte | a bit for each of its [`numbers`] that differs from the version's before |
//! | 8 bytes | the record's hash |
//! | varints | those differences, zigzag encoded |
//! | varint, bytes | how many bytes at the key's end differ from the key's before, and those bytes |

use crate::hash::hash;
use crate::index::Version;
use crate::{LeaseId, Revision};
use bytes::Bytes;
use concur_core::wire::{Malformed, put_varint, shared_bytes, take_varint};

const FORMAT: u8 = 1;
/// A part takes no further version at this size. Unless keys are long, it then stays just below 60 KiB, which suits the engine.
const FULL_BYTES: usize = 59 << 10;
/// The same for the sum of its keys' whole lengths. This bounds the work of writing a part, and the memory that reading one takes.
const FULL_KEYS_BYTES: usize = 512 << 10;
const MALFORMED: Malformed = Malformed { what: "part of the stored index" };

/// Parts sort in the order in which they are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PartId {
    pub(super) round: u64,
    pub(super) number: u64,
    pub(super) ends_round: bool,
}

impl PartId {
    pub(super) fn first(round: u64) -> Self {
        Self { round, number: 0, ends_round: false }
    }

    pub(super) fn next(self) -> Self {
        if self.ends_round { Self::first(self.round + 1) } else { Self { number: self.number + 1, ..self } }
    }

    pub(super) fn key(self) -> Bytes {
        [&self.round.to_be_bytes()[..], &self.number.to_be_bytes(), &[u8::from(self.ends_round)]].concat().into()
    }

    pub(super) fn of(key: &[u8]) -> Option<Self> {
        let (round, rest) = key.split_first_chunk()?;
        let (number, rest) = rest.split_first_chunk()?;
        let (round, number) = (u64::from_be_bytes(*round), u64::from_be_bytes(*number));
        (matches!(rest, [0 | 1]) && round.max(number) < u64::MAX / 2).then_some(Self { round, number, ends_round: rest == [1] })
    }
}

/// A version's position in the walk: its key and its place.
pub(super) type Position = (Vec<u8>, (Revision, u64));

/// The numbers of a version, in a form that is often the same for neighbours. `count` is how many precede it in the part.
fn numbers(key: &[u8], version: &Version, count: i64) -> [i64; 7] {
    let Version { revision, create, version, lease, sub, record_bytes, .. } = *version;
    [revision.0, i64::from(sub) - count, revision.0 - create.0, version, lease.0, i64::from(record_bytes), key.len() as i64]
}

/// A part that is being written.
pub(super) struct Encoder<'a> {
    bytes: Vec<u8>,
    key: &'a [u8],
    place: (Revision, u64),
    numbers: [i64; 7],
    keys_bytes: usize,
    pub(super) count: u64,
}

impl<'a> Encoder<'a> {
    pub(super) fn new(taken: Revision, versions_max: u64) -> Self {
        let mut bytes = Vec::with_capacity(versions_max.saturating_mul(32).min(FULL_BYTES as u64 + 1024) as usize);
        bytes.push(FORMAT);
        put_varint(taken.0 as u64, &mut bytes);
        Self { bytes, key: &[], place: Default::default(), numbers: [0; 7], keys_bytes: 0, count: 0 }
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes.len() >= FULL_BYTES || self.keys_bytes >= FULL_KEYS_BYTES
    }

    #[inline]
    pub(super) fn add(&mut self, key: &'a [u8], version: &Version) {
        let (start, numbers) = (self.bytes.len(), numbers(key, version, self.count as i64));
        self.bytes.push(0);
        self.bytes.extend_from_slice(&version.hash.to_le_bytes());
        for (bit, number) in numbers.into_iter().enumerate() {
            let difference = number.wrapping_sub(self.numbers[bit]);
            if difference != 0 {
                self.numbers[bit] = number;
                self.bytes[start] |= 1 << bit;
                self.put(((difference << 1) ^ (difference >> 63)) as u64);
            }
        }
        let end = &key[shared_bytes(self.key, key)..];
        self.put(end.len() as u64);
        match end {
            [byte] => self.bytes.push(*byte),
            end => self.bytes.extend_from_slice(end),
        }
        (self.key, self.place) = (key, version.place());
        self.keys_bytes += key.len();
        self.count += 1;
    }

    /// The part, and the position of its last version.
    pub(super) fn finish(mut self) -> (Bytes, Position) {
        self.bytes.extend_from_slice(&hash(&self.bytes).to_le_bytes());
        (self.bytes.into(), (self.key.to_vec(), self.place))
    }

    #[inline]
    fn put(&mut self, number: u64) {
        if number < 0x80 { self.bytes.push(number as u8) } else { put_varint(number, &mut self.bytes) }
    }
}

/// A part whose format and hash are right.
pub(super) struct Part<'a> {
    pub(super) taken: Revision,
    versions: &'a [u8],
}

impl<'a> Part<'a> {
    pub(super) fn open(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let (body, _) = bytes.split_last_chunk().filter(|(body, sum)| hash(body) == u64::from_le_bytes(**sum)).ok_or(MALFORMED)?;
        let mut versions = body.strip_prefix(&[FORMAT]).ok_or(MALFORMED)?;
        let taken = take_varint(&mut versions).and_then(|taken| i64::try_from(taken).ok()).ok_or(MALFORMED)?;
        Ok(Self { taken: Revision(taken), versions })
    }

    /// Shows each version, with serial number 0, and returns the position of the last.
    pub(super) fn decode(mut self, mut visit: impl FnMut(&[u8], &Version) -> Result<(), Malformed>) -> Result<Position, Malformed> {
        let ((mut key, mut place), mut numbers) = (Position::default(), [0; 7]);
        let (mut count, mut keys_bytes) = (0, 0);
        while !self.versions.is_empty() {
            let Some(version) = &self.next(&mut key, &mut numbers, count) else { return Err(MALFORMED) };
            if keys_bytes >= FULL_KEYS_BYTES {
                return Err(MALFORMED);
            }
            visit(&key, version)?;
            (count, keys_bytes, place) = (count + 1, keys_bytes + key.len(), version.place());
        }
        Ok((key, place))
    }

    #[inline]
    fn next(&mut self, key: &mut Vec<u8>, numbers: &mut [i64; 7], count: i64) -> Option<Version> {
        let (&[mut differ, hash @ ..], mut rest) = self.versions.split_first_chunk::<9>()?;
        while differ != 0 {
            let (number, zigzag) = (numbers.get_mut(differ.trailing_zeros() as usize)?, take_varint(&mut rest)?);
            *number = number.wrapping_add((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64));
            differ &= differ - 1;
        }
        let [revision, sub, age, version, lease, record_bytes, key_bytes] = *numbers;
        let end_bytes = usize::try_from(take_varint(&mut rest)?).ok()?;
        key.truncate(usize::try_from(key_bytes).ok()?.checked_sub(end_bytes).filter(|shared| *shared <= key.len())?);
        key.extend_from_slice(rest.split_off(..end_bytes)?);
        self.versions = rest;
        let fits = if version == 0 { age == revision && lease == 0 } else { version > 0 && (0..revision).contains(&age) };
        if !fits || !(1..=self.taken.0).contains(&revision) || !(1..record_bytes).contains(&key_bytes) {
            return None;
        }
        Some(Version {
            revision: Revision(revision),
            create: Revision(revision - age),
            version,
            lease: LeaseId(lease),
            hash: u64::from_le_bytes(hash),
            serial: 0,
            sub: sub.checked_add(count)?.try_into().ok()?,
            record_bytes: record_bytes.try_into().ok()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_core::Rng;

    fn version(rng: &mut Rng) -> Version {
        let (revision, lease) = (Revision(1 + (rng.next_u64() >> rng.between(2, 63)) as i64), LeaseId(rng.next_u64() as i64));
        let (hash, sub) = (rng.next_u64(), rng.next_u64() as u32);
        Version { revision, create: Revision(1), version: revision.0, lease, hash, serial: 0, sub, record_bytes: u32::MAX }
    }

    fn encoded(versions: &[(Vec<u8>, Version)]) -> Bytes {
        let mut encoder = Encoder::new(Revision(i64::MAX), 0);
        versions.iter().for_each(|(key, version)| encoder.add(key, version));
        encoder.finish().0
    }

    fn decoded(bytes: &[u8]) -> Result<Vec<(Vec<u8>, Version)>, Malformed> {
        let mut versions = Vec::new();
        Part::open(bytes)?.decode(|key, version| {
            versions.push((key.to_vec(), *version));
            Ok(())
        })?;
        Ok(versions)
    }

    #[test]
    fn part_round_trips_and_damage_behind_a_right_hash_does_not_panic() {
        for mut rng in (0..5000).map(Rng::new) {
            let versions: Vec<_> = (0..4).map(|_| (vec![rng.below(2) as u8; 1 + rng.below(20) as usize], version(&mut rng))).collect();
            let bytes = encoded(&versions);
            assert_eq!(decoded(&bytes), Ok(versions));
            let mut bytes = bytes[..bytes.len() - 8].to_vec();
            let at = rng.below(bytes.len() as u64) as usize;
            bytes.splice(at..=at, vec![rng.next_u64() as u8; rng.below(11) as usize]);
            bytes.extend(hash(&bytes).to_le_bytes());
            assert!(decoded(&bytes).unwrap_or_default().iter().all(|(key, _)| key.len() < bytes.len()));
        }
    }

    #[test]
    fn small_part_that_repeats_a_long_key_too_often_is_malformed() {
        assert_eq!(decoded(&encoded(&vec![(vec![1; 30_000], version(&mut Rng::new(0))); 100])), Err(MALFORMED));
    }
}
