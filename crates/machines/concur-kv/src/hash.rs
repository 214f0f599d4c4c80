//! A hash function that is stable across machines and releases, because digests depend on it.
//!
//! The digest of a set is the sum of its members' hashes, so it can be updated incrementally and in any order. It detects corruption and
//! divergence, not forgery.

const MIX_CONSTANT_0: u64 = 0x9e37_79b9_7f4a_7c15;
const MIX_CONSTANT_1: u64 = 0xd6e8_feb8_6659_fd93;

/// Hashes bytes, sixteen at a time, by folded multiplication.
pub(crate) fn hash(bytes: &[u8]) -> u64 {
    let mut state = MIX_CONSTANT_0;
    let (chunks, rest) = bytes.as_chunks::<16>();
    for chunk in chunks {
        let (low, high) = chunk.split_at(8);
        state = folded_multiply(read_word(low) ^ state, read_word(high) ^ MIX_CONSTANT_1);
    }
    let (low, high) = rest.split_at(rest.len().min(8));
    folded_multiply(folded_multiply(read_word(low) ^ state, read_word(high) ^ MIX_CONSTANT_1) ^ bytes.len() as u64, MIX_CONSTANT_0)
}

/// Hashes two numbers. No stored data depends on this function.
pub(crate) fn hash_pair(a: u64, b: u64) -> u64 {
    folded_multiply(folded_multiply(a ^ MIX_CONSTANT_0, b ^ MIX_CONSTANT_1), MIX_CONSTANT_0)
}

/// Reads up to eight bytes as a little-endian number.
#[inline]
fn read_word(bytes: &[u8]) -> u64 {
    bytes.first_chunk().map_or_else(|| bytes.iter().rfold(0, |word, byte| word << 8 | u64::from(*byte)), |word| u64::from_le_bytes(*word))
}

// Neither factor may be 0, which would erase the other.
fn folded_multiply(a: u64, b: u64) -> u64 {
    let product = u128::from(a | u64::from(a == 0)) * u128::from(b | u64::from(b == 0));
    (product as u64) ^ (product >> 64) as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn hash_differs_for_any_changed_bit_or_length() {
        let mut hashes = BTreeSet::new();
        let mut input_count = 0;
        for length in 0..80 {
            let zeros = vec![0u8; length];
            hashes.insert(hash(&zeros));
            input_count += 1;
            for bit in 0..length * 8 {
                let mut flipped_input = zeros.clone();
                flipped_input[bit / 8] |= 1 << (bit % 8);
                hashes.insert(hash(&flipped_input));
                input_count += 1;
            }
        }
        assert_eq!(hashes.len(), input_count);
    }

    #[test]
    fn hash_is_stable() {
        assert_eq!(hash(b""), 0xd79b_0957_4bb4_eca3);
    }
}
