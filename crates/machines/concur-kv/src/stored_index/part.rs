//! The format of a stored index part.
//!
//! The key is a [`PartId`]. The value is the format version, the revision at which the part was written, the versions, and a hash of all
//! those bytes.
//!
//! | per version | content |
//! | --- | --- |
//! | 1 byte | one bit for each of its [`numeric_fields`] that differs from the previous version's |
//! | 8 bytes | the record's hash |
//! | varints | the deltas of those fields, zigzag encoded |
//! | varint, bytes | the length and bytes of the key's suffix that differs from the previous key |

use crate::hash::hash;
use crate::index::Version;
use crate::{LeaseId, Revision};
use bytes::Bytes;
use concur_base::wire::{Malformed, common_prefix_len, put_varint, take_varint};

const FORMAT: u8 = 1;
/// A part is full at this size. Unless keys are long, it then stays just below 60 KiB, which suits the engine.
const PART_BYTES_MAX: usize = 59 << 10;
/// A part is also full at this total uncompressed key length. This bounds the work of writing a part and the memory for reading one.
const PART_KEYS_BYTES_MAX: usize = 512 << 10;
const MALFORMED: Malformed = Malformed { what: "stored index part" };

/// Parts sort in the order in which they are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PartId {
    pub(super) round: u64,
    pub(super) number: u64,
    pub(super) is_last_in_round: bool,
}

impl PartId {
    pub(super) fn first(round: u64) -> Self {
        Self { round, number: 0, is_last_in_round: false }
    }

    pub(super) fn next(self) -> Self {
        if self.is_last_in_round { Self::first(self.round + 1) } else { Self { number: self.number + 1, ..self } }
    }

    pub(super) fn key(self) -> Bytes {
        [&self.round.to_be_bytes()[..], &self.number.to_be_bytes(), &[u8::from(self.is_last_in_round)]].concat().into()
    }

    pub(super) fn from_key(key: &[u8]) -> Option<Self> {
        let (round, rest) = key.split_first_chunk()?;
        let (number, rest) = rest.split_first_chunk()?;
        let (round, number) = (u64::from_be_bytes(*round), u64::from_be_bytes(*number));
        (matches!(rest, [0 | 1]) && round.max(number) < u64::MAX / 2).then_some(Self { round, number, is_last_in_round: rest == [1] })
    }
}

/// A version's position in the index scan: its key and its version id.
pub(super) type ScanPosition = (Vec<u8>, (Revision, u64));

/// The numeric fields of a version, transformed so that adjacent versions often have equal values.
fn numeric_fields(key: &[u8], version: &Version, index_in_part: i64) -> [i64; 7] {
    let Version { revision, create_revision, version, lease, sub_revision, record_bytes, .. } = *version;
    [
        revision.0,
        i64::from(sub_revision) - index_in_part,
        revision.0 - create_revision.0,
        version,
        lease.0,
        i64::from(record_bytes),
        key.len() as i64,
    ]
}

/// Encodes one part.
pub(super) struct PartEncoder<'a> {
    bytes: Vec<u8>,
    previous_key: &'a [u8],
    previous_version_id: (Revision, u64),
    previous_fields: [i64; 7],
    keys_bytes: usize,
    pub(super) version_count: u64,
}

impl<'a> PartEncoder<'a> {
    pub(super) fn new(revision: Revision, versions_max: u64) -> Self {
        let mut bytes = Vec::with_capacity(versions_max.saturating_mul(32).min(PART_BYTES_MAX as u64 + 1024) as usize);
        bytes.push(FORMAT);
        put_varint(revision.0 as u64, &mut bytes);
        Self { bytes, previous_key: &[], previous_version_id: Default::default(), previous_fields: [0; 7], keys_bytes: 0, version_count: 0 }
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes.len() >= PART_BYTES_MAX || self.keys_bytes >= PART_KEYS_BYTES_MAX
    }

    #[inline]
    pub(super) fn add(&mut self, key: &'a [u8], version: &Version) {
        let (start, numbers) = (self.bytes.len(), numeric_fields(key, version, self.version_count as i64));
        self.bytes.push(0);
        self.bytes.extend_from_slice(&version.hash.to_le_bytes());
        for (bit, number) in numbers.into_iter().enumerate() {
            let delta = number.wrapping_sub(self.previous_fields[bit]);
            if delta != 0 {
                self.previous_fields[bit] = number;
                self.bytes[start] |= 1 << bit;
                self.put_number(((delta << 1) ^ (delta >> 63)) as u64);
            }
        }
        let suffix = &key[common_prefix_len(self.previous_key, key)..];
        self.put_number(suffix.len() as u64);
        match suffix {
            [byte] => self.bytes.push(*byte),
            suffix => self.bytes.extend_from_slice(suffix),
        }
        (self.previous_key, self.previous_version_id) = (key, version.id());
        self.keys_bytes += key.len();
        self.version_count += 1;
    }

    /// Returns the encoded part and the position of its last version.
    pub(super) fn finish(mut self) -> (Bytes, ScanPosition) {
        self.bytes.extend_from_slice(&hash(&self.bytes).to_le_bytes());
        (self.bytes.into(), (self.previous_key.to_vec(), self.previous_version_id))
    }

    #[inline]
    fn put_number(&mut self, number: u64) {
        if number < 0x80 { self.bytes.push(number as u8) } else { put_varint(number, &mut self.bytes) }
    }
}

/// A part whose format and hash were verified.
pub(super) struct Part<'a> {
    pub(super) revision: Revision,
    versions: &'a [u8],
}

impl<'a> Part<'a> {
    pub(super) fn open(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let (body, _) =
            bytes.split_last_chunk().filter(|(body, checksum)| hash(body) == u64::from_le_bytes(**checksum)).ok_or(MALFORMED)?;
        let mut versions = body.strip_prefix(&[FORMAT]).ok_or(MALFORMED)?;
        let revision = take_varint(&mut versions).and_then(|revision| i64::try_from(revision).ok()).ok_or(MALFORMED)?;
        Ok(Self { revision: Revision(revision), versions })
    }

    /// Visits each version, with serial number 0, and returns the position of the last.
    pub(super) fn decode(mut self, mut visit: impl FnMut(&[u8], &Version) -> Result<(), Malformed>) -> Result<ScanPosition, Malformed> {
        let ((mut key, mut version_id), mut numbers) = (ScanPosition::default(), [0; 7]);
        let (mut count, mut keys_bytes) = (0, 0);
        while !self.versions.is_empty() {
            let Some(version) = &self.decode_next(&mut key, &mut numbers, count) else { return Err(MALFORMED) };
            if keys_bytes >= PART_KEYS_BYTES_MAX {
                return Err(MALFORMED);
            }
            visit(&key, version)?;
            (count, keys_bytes, version_id) = (count + 1, keys_bytes + key.len(), version.id());
        }
        Ok((key, version_id))
    }

    #[inline]
    fn decode_next(&mut self, key: &mut Vec<u8>, numbers: &mut [i64; 7], index_in_part: i64) -> Option<Version> {
        let (&[mut changed_mask, hash @ ..], mut rest) = self.versions.split_first_chunk::<9>()?;
        while changed_mask != 0 {
            let (number, zigzag) = (numbers.get_mut(changed_mask.trailing_zeros() as usize)?, take_varint(&mut rest)?);
            *number = number.wrapping_add((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64));
            changed_mask &= changed_mask - 1;
        }
        let [revision, sub_revision, revisions_since_create, version, lease, record_bytes, key_bytes] = *numbers;
        let suffix_bytes = usize::try_from(take_varint(&mut rest)?).ok()?;
        key.truncate(usize::try_from(key_bytes).ok()?.checked_sub(suffix_bytes).filter(|shared_bytes| *shared_bytes <= key.len())?);
        key.extend_from_slice(rest.split_off(..suffix_bytes)?);
        self.versions = rest;
        let is_consistent = if version == 0 {
            revisions_since_create == revision && lease == 0
        } else {
            version > 0 && (0..revision).contains(&revisions_since_create)
        };
        if !is_consistent || !(1..=self.revision.0).contains(&revision) || !(1..record_bytes).contains(&key_bytes) {
            return None;
        }
        Some(Version {
            revision: Revision(revision),
            create_revision: Revision(revision - revisions_since_create),
            version,
            lease: LeaseId(lease),
            hash: u64::from_le_bytes(hash),
            serial: 0,
            sub_revision: sub_revision.checked_add(index_in_part)?.try_into().ok()?,
            record_bytes: record_bytes.try_into().ok()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_base::Rng;

    fn random_version(rng: &mut Rng) -> Version {
        let (revision, lease) = (Revision(1 + (rng.next_u64() >> rng.between(2, 63)) as i64), LeaseId(rng.next_u64() as i64));
        let (hash, sub_revision) = (rng.next_u64(), rng.next_u64() as u32);
        Version {
            revision,
            create_revision: Revision(1),
            version: revision.0,
            lease,
            hash,
            serial: 0,
            sub_revision,
            record_bytes: u32::MAX,
        }
    }

    fn encode_part(versions: &[(Vec<u8>, Version)]) -> Bytes {
        let mut encoder = PartEncoder::new(Revision(i64::MAX), 0);
        versions.iter().for_each(|(key, version)| encoder.add(key, version));
        encoder.finish().0
    }

    fn decode_part(bytes: &[u8]) -> Result<Vec<(Vec<u8>, Version)>, Malformed> {
        let mut versions = Vec::new();
        Part::open(bytes)?.decode(|key, version| {
            versions.push((key.to_vec(), *version));
            Ok(())
        })?;
        Ok(versions)
    }

    #[test]
    fn part_round_trips_and_corruption_with_valid_hash_does_not_panic() {
        for mut rng in (0..5000).map(Rng::new) {
            let versions: Vec<_> =
                (0..4).map(|_| (vec![rng.below(2) as u8; 1 + rng.below(20) as usize], random_version(&mut rng))).collect();
            let bytes = encode_part(&versions);
            assert_eq!(decode_part(&bytes), Ok(versions));
            let mut bytes = bytes[..bytes.len() - 8].to_vec();
            let offset = rng.below(bytes.len() as u64) as usize;
            bytes.splice(offset..=offset, vec![rng.next_u64() as u8; rng.below(11) as usize]);
            bytes.extend(hash(&bytes).to_le_bytes());
            assert!(decode_part(&bytes).unwrap_or_default().iter().all(|(key, _)| key.len() < bytes.len()));
        }
    }

    #[test]
    fn part_exceeding_the_key_bytes_limit_is_malformed() {
        assert_eq!(decode_part(&encode_part(&vec![(vec![1; 30_000], random_version(&mut Rng::new(0))); 100])), Err(MALFORMED));
    }
}
