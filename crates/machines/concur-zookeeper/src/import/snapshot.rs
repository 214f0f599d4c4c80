//! ZooKeeper's snapshot format.
//!
//! After the header come the sessions, a table of ACLs, and the nodes up to the path `/`. A *seal* follows: the Adler-32 checksum of all
//! earlier bytes, and another `/`. Release 3.6 appends a sealed digest, and 3.9 the sealed last zxid; either can be switched off.

use super::ImportError;
use super::database::{Database, Node};
use super::header::{DIGEST_VERSION, FILE_HEADER_BYTES, check_file_header};
use crate::codec::DecodeError;
use crate::codec::jute::Reader;
use bytes::Bytes;
use concur_tree::{Acl, CONFIG_PATH, Metadata, Zxid};
use std::collections::BTreeMap;
use std::sync::Arc;

const OPEN_ACL_ID: i64 = -1;
const SEAL_BYTES: usize = 13;
const ZXID_BYTES: usize = 8;

pub(super) struct Snapshot {
    pub(super) database: Database,
    /// The latest zxid that the snapshot mentions.
    pub(super) end_zxid: u64,
    /// The digest of the nodes at `end_zxid`.
    pub(super) digest: Option<u64>,
}

pub(super) fn decode(contents: &Bytes) -> Result<Snapshot, ImportError> {
    check_file_header(contents, b"ZKSN")?;
    let body = contents.slice(FILE_HEADER_BYTES..);
    let mut decoder = Decoder { contents, reader: Reader::new(&body) };
    let database = decoder.sealed(decode_database)?;
    let nodes = database.nodes.iter().filter(|(path, _)| *path != CONFIG_PATH);
    let mut end_zxid = nodes.map(|(_, node)| node.metadata.mzxid.max(node.metadata.pzxid).0).max().unwrap_or(0);
    let mut digest = None;
    if decoder.reader.remaining() > ZXID_BYTES + SEAL_BYTES {
        let (zxid, version, value) = decoder.sealed(|reader| Ok((reader.unsigned_long()?, reader.int()?, reader.unsigned_long()?)))?;
        digest = (version == DIGEST_VERSION && zxid > 0).then_some((zxid, value));
        end_zxid = end_zxid.max(zxid);
    }
    if decoder.reader.remaining() > 0 {
        end_zxid = end_zxid.max(decoder.sealed(|reader| reader.unsigned_long())?);
    }
    if decoder.reader.remaining() > 0 {
        return Err(ImportError::damaged(decoder.offset(), "unknown data follows the last checksum"));
    }
    Ok(Snapshot { database, end_zxid, digest: digest.filter(|(zxid, _)| *zxid == end_zxid).map(|(_, value)| value) })
}

struct Decoder<'a> {
    contents: &'a [u8],
    reader: Reader<'a>,
}

impl<'a> Decoder<'a> {
    fn offset(&self) -> usize {
        self.contents.len() - self.reader.remaining()
    }

    /// Decodes a section, and verifies the seal after it.
    fn sealed<T>(&mut self, decode: impl FnOnce(&mut Reader<'a>) -> Result<T, DecodeError>) -> Result<T, ImportError> {
        let section = decode(&mut self.reader).map_err(|error| ImportError::undecodable(self.offset(), error))?;
        let offset = self.offset();
        let checksum = self.reader.unsigned_long().map_err(|error| ImportError::undecodable(offset, error))?;
        let marker = self.reader.string().map_err(|error| ImportError::undecodable(offset, error))?;
        if checksum != u64::from(adler2::adler32_slice(&self.contents[..offset])) || marker != "/" {
            return Err(ImportError::damaged(offset, "the checksum of the preceding bytes is wrong"));
        }
        Ok(section)
    }
}

fn decode_database(reader: &mut Reader<'_>) -> Result<Database, DecodeError> {
    let mut database = Database::default();
    database.session_timeouts_ms.extend(reader.list(|reader| Ok((reader.unsigned_long()?, reader.int()?)))?);
    let mut acls = BTreeMap::<i64, Arc<[Acl]>>::from([(OPEN_ACL_ID, Acl::open().into())]);
    acls.extend(reader.list(|reader| Ok((reader.long()?, Arc::<[Acl]>::from(reader.acl()?))))?);
    loop {
        let path = match reader.string()? {
            path if path == "/" => return Ok(database),
            path if path.is_empty() => "/".to_owned(),
            path => path,
        };
        // The table is written first, so it lacks the ACLs that were new during the snapshot. The log has those.
        let (data, acl) = (reader.buffer()?, acls.get(&reader.long()?).cloned());
        let (czxid, mzxid) = (Zxid(reader.unsigned_long()?), Zxid(reader.unsigned_long()?));
        let (ctime_ms, mtime_ms) = (reader.unsigned_long()?, reader.unsigned_long()?);
        let (version, created_count, aversion) = (reader.int()?, reader.int()?, reader.int()?);
        let (owner, pzxid) = (reader.unsigned_long()?, Zxid(reader.unsigned_long()?));
        let metadata = Metadata { czxid, mzxid, pzxid, ctime_ms, mtime_ms, version, aversion, created_count };
        database.insert(path, Node { data, acl, owner, metadata });
    }
}
