//! The header and the format versions that snapshots and logs share.

use super::ImportError;

/// The size of a file's magic number, version and database id.
pub(super) const FILE_HEADER_BYTES: usize = 16;

/// The version of the digest that releases 3.6 to 3.9 compute.
pub(super) const DIGEST_VERSION: i32 = 2;

pub(super) fn check_file_header(contents: &[u8], magic: &[u8; 4]) -> Result<(), ImportError> {
    let is_known = contents.len() >= FILE_HEADER_BYTES && contents.starts_with(magic) && contents[4..8] == [0, 0, 0, 2];
    if is_known { Ok(()) } else { Err(ImportError::UnknownFormat) }
}
