//! Round trips through the wire codec.

use bytes::Bytes;
use concur_base::Wire;
use concur_network::{Body, EncodedChunk, Envelope};
use std::fmt::Debug;

/// Whether the bytes decode. If so, the value must survive another encoding and decoding.
///
/// The input itself need not be reproduced: a varint may be padded, and a set may be out of order.
pub fn check<T: Wire + Debug>(bytes: &Bytes) -> bool {
    check_normalized::<T>(bytes, |value| value)
}

/// The same for a type whose encoder replaces some values by equivalent ones, as `normalize` does.
pub fn check_normalized<T: Wire + Debug>(bytes: &Bytes, normalize: fn(T) -> T) -> bool {
    let Ok(value) = T::from_bytes(bytes) else { return false };
    let encoded = value.to_bytes();
    let decoded = T::from_bytes(&encoded).unwrap_or_else(|error| panic!("{error} in the encoding of {value:?}"));
    // Messages and records of protocols need not implement `PartialEq`. Equal bytes decode to equal values.
    if encoded != bytes {
        assert_eq!(format!("{decoded:?}"), format!("{:?}", normalize(value)));
        assert_eq!(decoded.to_bytes(), encoded);
    }
    true
}

/// The same for an envelope. The two decoders that read only some envelopes must agree with the general one.
pub fn check_envelope(bytes: &Bytes) -> bool {
    let group = Envelope::group_of(bytes);
    let chunk = group.and_then(|group| EncodedChunk::decode(bytes, group));
    let entries = chunk.map(|chunk| chunk.entries.to_vec());
    let Ok(envelope) = Envelope::decode(bytes) else {
        assert_eq!(entries, None, "only the decoder of chunks accepts the envelope");
        return false;
    };
    assert_eq!(group, Some(envelope.group));
    assert_eq!(entries.as_ref(), if let Body::SnapshotChunk(chunk) = &envelope.body { Some(&chunk.entries) } else { None });
    assert_eq!(Envelope::decode(&envelope.encode()), Ok(envelope));
    true
}

/// Short inputs that `accepts` takes, for the variants of an enum: `prefix`, a tag, and a run of zeros or ones.
pub fn find_variants(prefix: &[u8], accepts: impl Fn(&Bytes) -> bool) -> Vec<Vec<u8>> {
    let shortest = |tag: u8, filler: u8| {
        (0..96).map(|count| [prefix, &[tag], &vec![filler; count]].concat()).find(|input| accepts(&Bytes::copy_from_slice(input)))
    };
    (0..24).flat_map(|tag| [shortest(tag, 0), shortest(tag, 1)]).flatten().collect()
}
