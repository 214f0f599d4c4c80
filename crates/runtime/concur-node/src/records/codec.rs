//! A `Codec` converts between a record and the bytes that follow its file's checksum.

use bytes::Bytes;
use concur_base::Wire;
use concur_directory::HostingState;

const HOSTING_VERSION: u8 = 1;
/// The version of a hosting state that ends with seals. Earlier releases reject it, and so cannot run a sealed group.
const SEALS_VERSION: u8 = 2;

pub(super) struct Codec<T> {
    pub(super) encode: fn(&T) -> Bytes,
    /// Returns `None` unless the bytes are exactly one record of a known version.
    pub(super) decode: fn(&Bytes) -> Option<T>,
}

impl<T: Wire> Codec<T> {
    /// The record's binary encoding.
    pub(super) const UNVERSIONED: Self = Self { encode: T::to_bytes, decode: |bytes| T::from_bytes(bytes).ok() };
    /// The version 1, and then the record's binary encoding.
    pub(super) const VERSION_1: Self = Self { encode: |record| encode_versioned(1, record), decode: |bytes| decode_versioned(1, bytes) };
}

impl Codec<String> {
    /// UTF-8 text.
    pub(super) const TEXT: Self =
        Self { encode: |text| Bytes::copy_from_slice(text.as_bytes()), decode: |bytes| String::from_utf8(bytes.to_vec()).ok() };
}

impl Codec<HostingState> {
    /// The lowest version that can hold the state. The state's own encoding omits the seals.
    pub(super) const HOSTING: Self = Self { encode: encode_hosting_state, decode: decode_hosting_state };
}

fn encode_versioned<T: Wire>(version: u8, record: &T) -> Bytes {
    let mut bytes = Vec::new();
    version.put(&mut bytes);
    record.put(&mut bytes);
    bytes.into()
}

fn decode_versioned<T: Wire>(expected_version: u8, bytes: &Bytes) -> Option<T> {
    let (version, record) = <(u8, T)>::from_bytes(bytes).ok()?;
    (version == expected_version).then_some(record)
}

fn encode_hosting_state(state: &HostingState) -> Bytes {
    if state.seals.is_empty() {
        return encode_versioned(HOSTING_VERSION, state);
    }
    encode_versioned(SEALS_VERSION, &(state.clone(), state.seals.clone()))
}

fn decode_hosting_state(bytes: &Bytes) -> Option<HostingState> {
    if bytes.first() != Some(&SEALS_VERSION) {
        return decode_versioned(HOSTING_VERSION, bytes);
    }
    let (state, seals) = decode_versioned::<(HostingState, _)>(SEALS_VERSION, bytes)?;
    Some(HostingState { seals, ..state })
}
