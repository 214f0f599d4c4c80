//! The hash of fingerprints and chains.

/// A fast hash for fingerprints and chains. It is not suitable for hash tables.
pub fn mix(hash: u64, bytes: &[u8]) -> u64 {
    let mut hash = hash ^ (bytes.len() as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let (chunks, rest) = bytes.as_chunks();
    for chunk in chunks {
        hash = mix_u64(hash, u64::from_le_bytes(*chunk));
    }
    let mut tail = [0; 8];
    tail[..rest.len()].copy_from_slice(rest);
    mix_u64(hash, u64::from_le_bytes(tail))
}

/// Like [`mix`], for one number.
pub fn mix_u64(hash: u64, number: u64) -> u64 {
    let product = u128::from(hash ^ number) * 0x9fb2_1c65_1e98_df25_u128;
    (product as u64 ^ (product >> 64) as u64).rotate_left(23) ^ number.wrapping_mul(0xd6e8_feb8_6659_fd93)
}
