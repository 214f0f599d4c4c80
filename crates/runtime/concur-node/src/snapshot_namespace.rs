//! The name of a namespace in the header of its snapshot file.

use bytes::Bytes;
use concur_store::snapshot::SnapshotHeader;

/// Precedes the namespace's name at the end of a header's mark. No release decodes a file's mark, so earlier ones still read the file.
const NAME_SEPARATOR: &[u8] = b"\xffnamespace\xff";

/// The mark for the header of a namespace's snapshot.
pub fn mark_with_namespace(mark: &[u8], namespace: &str) -> Bytes {
    [mark, NAME_SEPARATOR, namespace.as_bytes()].concat().into()
}

/// The name of a snapshot's namespace, unless an earlier release sent it.
pub fn snapshot_namespace(header: &SnapshotHeader) -> Option<String> {
    let offset = header.mark.windows(NAME_SEPARATOR.len()).rposition(|window| window == NAME_SEPARATOR)?;
    String::from_utf8(header.mark[offset + NAME_SEPARATOR.len()..].to_vec()).ok()
}
