//! Jute, ZooKeeper's encoding of records: big-endian numbers, and strings, buffers and lists with a length that is -1 for null.

use bytes::Bytes;
use concur_tree::{Acl, Identity, Permissions, Stat, Zxid};

pub(super) const STAT_BYTES: usize = 68;

/// The reason why a frame is not a valid record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// A field or a length reaches beyond the frame.
    #[error("the frame ends inside a field")]
    Truncated,
    /// A length is below -1.
    #[error("a field has the negative length {0}")]
    NegativeLength(i32),
    /// An operation or event type is unknown, or not allowed at its position.
    #[error("the type {0} is not allowed here")]
    UnexpectedType(i32),
}

pub(crate) struct Reader<'a> {
    frame: &'a Bytes,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(crate) fn new(frame: &'a Bytes) -> Self {
        Self { frame, rest: frame }
    }

    pub(crate) fn remaining(&self) -> usize {
        self.rest.len()
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (head, rest) = self.rest.split_first_chunk().ok_or(DecodeError::Truncated)?;
        self.rest = rest;
        Ok(*head)
    }

    pub(crate) fn bool(&mut self) -> Result<bool, DecodeError> {
        self.array().map(|[byte]| byte != 0)
    }

    pub(crate) fn int(&mut self) -> Result<i32, DecodeError> {
        self.array().map(i32::from_be_bytes)
    }

    pub(crate) fn long(&mut self) -> Result<i64, DecodeError> {
        self.array().map(i64::from_be_bytes)
    }

    pub(crate) fn unsigned_long(&mut self) -> Result<u64, DecodeError> {
        self.array().map(u64::from_be_bytes)
    }

    fn length(&mut self) -> Result<Option<usize>, DecodeError> {
        match self.int()? {
            -1 => Ok(None),
            length => usize::try_from(length).map(Some).map_err(|_| DecodeError::NegativeLength(length)),
        }
    }

    fn slice(&mut self) -> Result<Option<&'a [u8]>, DecodeError> {
        self.length()?.map(|bytes| self.rest.split_off(..bytes).ok_or(DecodeError::Truncated)).transpose()
    }

    pub(crate) fn buffer(&mut self) -> Result<Option<Bytes>, DecodeError> {
        Ok(self.slice()?.map(|slice| self.frame.slice_ref(slice)))
    }

    /// Invalid UTF-8 becomes U+FFFD, as in Java. No valid path contains that character.
    pub(crate) fn nullable_string(&mut self) -> Result<Option<String>, DecodeError> {
        Ok(self.slice()?.map(|slice| String::from_utf8_lossy(slice).into_owned()))
    }

    /// Null becomes the empty string, which several clients send as null.
    pub(crate) fn string(&mut self) -> Result<String, DecodeError> {
        self.nullable_string().map(Option::unwrap_or_default)
    }

    /// The list grows with the elements that are present, whatever count the frame claims.
    pub(crate) fn list<T>(&mut self, element: impl Fn(&mut Self) -> Result<T, DecodeError>) -> Result<Vec<T>, DecodeError> {
        (0..self.length()?.unwrap_or(0)).map(|_| element(self)).collect()
    }

    pub(crate) fn strings(&mut self) -> Result<Vec<String>, DecodeError> {
        self.list(Self::string)
    }

    pub(crate) fn identity(&mut self) -> Result<Identity, DecodeError> {
        Ok(Identity { scheme: self.string()?, id: self.string()? })
    }

    pub(crate) fn acl(&mut self) -> Result<Vec<Acl>, DecodeError> {
        self.list(|reader| Ok(Acl { permissions: Permissions(reader.int()? as u32), identity: reader.identity()? }))
    }

    pub(crate) fn stat(&mut self) -> Result<Stat, DecodeError> {
        Ok(Stat {
            czxid: Zxid(self.unsigned_long()?),
            mzxid: Zxid(self.unsigned_long()?),
            ctime_ms: self.unsigned_long()?,
            mtime_ms: self.unsigned_long()?,
            version: self.int()?,
            cversion: self.int()?,
            aversion: self.int()?,
            ephemeral_owner: self.unsigned_long()?,
            data_length: self.int()? as u32,
            child_count: self.int()? as u32,
            pzxid: Zxid(self.unsigned_long()?),
        })
    }

    /// The type of a multi's next operation, or `None` after its last.
    pub(crate) fn multi_header(&mut self) -> Result<Option<i32>, DecodeError> {
        let (opcode, is_done, _error) = (self.int()?, self.bool()?, self.int()?);
        Ok((!is_done).then_some(opcode))
    }
}

/// Writes one frame, with its length prefix.
pub(crate) struct Writer(Vec<u8>);

impl Writer {
    pub(crate) fn with_capacity(payload_bytes: usize) -> Self {
        let mut frame = Vec::with_capacity(4 + payload_bytes);
        frame.extend_from_slice(&[0; 4]);
        Self(frame)
    }

    pub(crate) fn finish(&mut self) -> Bytes {
        let mut frame = std::mem::take(&mut self.0);
        let length = (frame.len() - 4) as u32;
        frame[..4].copy_from_slice(&length.to_be_bytes());
        frame.into()
    }

    fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.extend_from_slice(bytes);
        self
    }

    pub(super) fn bool(&mut self, value: bool) -> &mut Self {
        self.raw(&[value.into()])
    }

    pub(crate) fn int(&mut self, value: i32) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    pub(crate) fn long(&mut self, value: i64) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    pub(crate) fn unsigned_long(&mut self, value: u64) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    pub(crate) fn buffer(&mut self, value: Option<&[u8]>) -> &mut Self {
        match value {
            Some(bytes) => self.int(bytes.len() as i32).raw(bytes),
            None => self.int(-1),
        }
    }

    pub(super) fn nullable_string(&mut self, value: Option<&str>) -> &mut Self {
        self.buffer(value.map(str::as_bytes))
    }

    pub(crate) fn string(&mut self, value: &str) -> &mut Self {
        self.nullable_string(Some(value))
    }

    pub(super) fn strings(&mut self, values: &[String]) -> &mut Self {
        values.iter().fold(self.int(values.len() as i32), |writer, value| writer.string(value))
    }

    pub(super) fn identity(&mut self, identity: &Identity) -> &mut Self {
        self.string(&identity.scheme).string(&identity.id)
    }

    pub(crate) fn acl(&mut self, acl: &[Acl]) -> &mut Self {
        acl.iter().fold(self.int(acl.len() as i32), |writer, entry| writer.int(entry.permissions.0 as i32).identity(&entry.identity))
    }

    pub(super) fn stat(&mut self, stat: &Stat) -> &mut Self {
        self.unsigned_long(stat.czxid.0).unsigned_long(stat.mzxid.0).unsigned_long(stat.ctime_ms).unsigned_long(stat.mtime_ms);
        self.int(stat.version).int(stat.cversion).int(stat.aversion).unsigned_long(stat.ephemeral_owner);
        self.int(stat.data_length as i32).int(stat.child_count as i32).unsigned_long(stat.pzxid.0)
    }

    pub(super) fn multi_header(&mut self, opcode: i32, error: i32) -> &mut Self {
        self.int(opcode).bool(false).int(error)
    }

    pub(super) fn multi_end(&mut self) -> &mut Self {
        self.int(-1).bool(true).int(-1)
    }
}
