//! The replies and watch events that follow the handshake.

use super::jute::{DecodeError, Reader, STAT_BYTES, Writer};
use super::{code, opcode, xid};
use bytes::Bytes;
use concur_tree::{Acl, Identity, Stat};

const HEADER_BYTES: usize = 16;
const MULTI_HEADER_BYTES: usize = 9;
/// `KeeperState.SyncConnected`, the state in every event that a server sends.
const STATE_CONNECTED: i32 = 3;

/// The start of every reply and event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplyHeader {
    /// The request's id, or [`xid::EVENT`].
    pub xid: i32,
    /// The server's zxid when it executed the request.
    pub zxid: i64,
    /// The error code. A reply has a result only if it is 0.
    pub error: i32,
}

/// The body of a reply. Its form depends on the request's operation.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields have ZooKeeper's meaning")]
pub enum Response {
    /// The body of an error, and of an operation without a result.
    Empty,
    /// The result of create and sync.
    Path(String),
    /// The result of create2, createContainer and createTTL.
    Created { path: String, stat: Stat },
    /// The result of exists, setData and setACL.
    Stat(Stat),
    /// The result of getData and reconfig.
    Data { data: Option<Bytes>, stat: Stat },
    /// The result of getACL.
    Acl { acl: Vec<Acl>, stat: Stat },
    /// The result of getChildren and getEphemerals.
    Names(Vec<String>),
    /// The result of getChildren2.
    Children { names: Vec<String>, stat: Stat },
    /// The result of getAllChildrenNumber, and the error code in the body of addWatch's reply.
    Number(i32),
    /// The result of sasl.
    Token(Option<Bytes>),
    /// The result of whoAmI.
    Identities(Vec<Identity>),
    /// The results of multi and multiRead.
    Multi(Vec<MultiResult>),
}

/// The result of one operation of a multi.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MultiResult {
    /// The operation succeeded.
    Success {
        /// The operation that determines the result's form.
        opcode: i32,
        /// The result.
        response: Response,
    },
    /// An error code. It is 0 for the writes before the one that failed.
    Error(i32),
}

/// The notification of a watch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchEvent {
    /// The write that caused it, or -1 if setWatches did.
    pub zxid: i64,
    /// The kind of change.
    pub kind: EventKind,
    /// The node.
    pub path: String,
}

/// The kind of a [`WatchEvent`], with its number on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EventKind {
    /// The node was created.
    Created = 1,
    /// The node was deleted.
    Deleted = 2,
    /// Its data was set.
    DataChanged = 3,
    /// A child was created or deleted.
    ChildrenChanged = 4,
}

impl ReplyHeader {
    /// Decodes the start of a frame. Its `xid` tells whether the frame is an event, or else to which request it replies.
    ///
    /// # Errors
    /// If the frame is too short.
    pub fn decode(frame: &Bytes) -> Result<Self, DecodeError> {
        Self::read(&mut Reader::new(frame))
    }

    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self { xid: reader.int()?, zxid: reader.long()?, error: reader.int()? })
    }

    fn start_frame(self, body_bytes: usize) -> Writer {
        let mut writer = Writer::with_capacity(HEADER_BYTES + body_bytes);
        writer.int(self.xid).long(self.zxid).int(self.error);
        writer
    }
}

impl Response {
    /// Encodes the frame, in one allocation.
    pub fn encode(&self, header: ReplyHeader) -> Bytes {
        self.write(&mut header.start_frame(self.body_bytes())).finish()
    }

    /// Decodes the reply to a request with this operation code.
    ///
    /// # Errors
    /// If the frame is malformed.
    pub fn decode(frame: &Bytes, opcode: i32) -> Result<(ReplyHeader, Self), DecodeError> {
        let mut reader = Reader::new(frame);
        let header = ReplyHeader::read(&mut reader)?;
        Ok((header, if header.error == code::OK { Self::read(opcode, &mut reader)? } else { Self::Empty }))
    }

    /// The size of the encoded body.
    pub fn body_bytes(&self) -> usize {
        let buffer_bytes = |buffer: &Option<Bytes>| 4 + buffer.as_ref().map_or(0, Bytes::len);
        let names_bytes = |names: &[String]| 4 + names.iter().map(|name| 4 + name.len()).sum::<usize>();
        let identity_bytes = |identity: &Identity| 8 + identity.scheme.len() + identity.id.len();
        let result_bytes = |result: &MultiResult| match result {
            MultiResult::Success { response, .. } => MULTI_HEADER_BYTES + response.body_bytes(),
            MultiResult::Error(_) => MULTI_HEADER_BYTES + 4,
        };
        match self {
            Self::Empty => 0,
            Self::Path(path) => 4 + path.len(),
            Self::Created { path, .. } => 4 + path.len() + STAT_BYTES,
            Self::Stat(_) => STAT_BYTES,
            Self::Data { data, .. } => buffer_bytes(data) + STAT_BYTES,
            Self::Acl { acl, .. } => 4 + acl.iter().map(|entry| 4 + identity_bytes(&entry.identity)).sum::<usize>() + STAT_BYTES,
            Self::Names(names) => names_bytes(names),
            Self::Children { names, .. } => names_bytes(names) + STAT_BYTES,
            Self::Number(_) => 4,
            Self::Token(token) => buffer_bytes(token),
            Self::Identities(identities) => 4 + identities.iter().map(identity_bytes).sum::<usize>(),
            Self::Multi(results) => results.iter().map(result_bytes).sum::<usize>() + MULTI_HEADER_BYTES,
        }
    }

    fn write<'w>(&self, writer: &'w mut Writer) -> &'w mut Writer {
        match self {
            Self::Empty => writer,
            Self::Path(path) => writer.string(path),
            Self::Created { path, stat } => writer.string(path).stat(stat),
            Self::Stat(stat) => writer.stat(stat),
            Self::Data { data, stat } => writer.buffer(data.as_deref()).stat(stat),
            Self::Acl { acl, stat } => writer.acl(acl).stat(stat),
            Self::Names(names) => writer.strings(names),
            Self::Children { names, stat } => writer.strings(names).stat(stat),
            Self::Number(number) => writer.int(*number),
            Self::Token(token) => writer.buffer(token.as_deref()),
            Self::Identities(identities) => identities.iter().fold(writer.int(identities.len() as i32), Writer::identity),
            Self::Multi(results) => {
                for result in results {
                    match result {
                        MultiResult::Success { opcode, response } => response.write(writer.multi_header(*opcode, code::OK)),
                        MultiResult::Error(error) => writer.multi_header(opcode::ERROR, *error).int(*error),
                    };
                }
                writer.multi_end()
            }
        }
    }

    fn read(opcode: i32, reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(match opcode {
            opcode::CREATE | opcode::SYNC => Self::Path(reader.string()?),
            opcode::CREATE2 | opcode::CREATE_CONTAINER | opcode::CREATE_TTL => {
                Self::Created { path: reader.string()?, stat: reader.stat()? }
            }
            opcode::EXISTS | opcode::SET_DATA | opcode::SET_ACL => Self::Stat(reader.stat()?),
            opcode::GET_DATA | opcode::RECONFIG => Self::Data { data: reader.buffer()?, stat: reader.stat()? },
            opcode::GET_ACL => Self::Acl { acl: reader.acl()?, stat: reader.stat()? },
            opcode::GET_CHILDREN | opcode::GET_EPHEMERALS => Self::Names(reader.strings()?),
            opcode::GET_CHILDREN2 => Self::Children { names: reader.strings()?, stat: reader.stat()? },
            opcode::GET_ALL_CHILDREN_NUMBER | opcode::ADD_WATCH => Self::Number(reader.int()?),
            opcode::SASL => Self::Token(reader.buffer()?),
            opcode::WHO_AM_I => Self::Identities(reader.list(Reader::identity)?),
            opcode::MULTI | opcode::MULTI_READ => Self::Multi(Self::read_multi(reader)?),
            _ => Self::Empty,
        })
    }

    fn read_multi(reader: &mut Reader) -> Result<Vec<MultiResult>, DecodeError> {
        let mut results = Vec::new();
        while let Some(opcode) = reader.multi_header()? {
            results.push(match opcode {
                opcode::ERROR => MultiResult::Error(reader.int()?),
                opcode::MULTI | opcode::MULTI_READ => return Err(DecodeError::UnexpectedType(opcode)),
                _ => MultiResult::Success { opcode, response: Self::read(opcode, reader)? },
            });
        }
        Ok(results)
    }
}

impl WatchEvent {
    /// Encodes the frame.
    pub fn encode(&self) -> Bytes {
        Self::encode_parts(self.zxid, self.kind, &self.path)
    }

    pub(crate) fn encode_parts(zxid: i64, kind: EventKind, path: &str) -> Bytes {
        let header = ReplyHeader { xid: xid::EVENT, zxid, error: code::OK };
        header.start_frame(12 + path.len()).int(kind as i32).int(STATE_CONNECTED).string(path).finish()
    }

    /// Decodes a frame whose header has [`xid::EVENT`].
    ///
    /// # Errors
    /// If the frame is malformed.
    pub fn decode(frame: &Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(frame);
        let zxid = ReplyHeader::read(&mut reader)?.zxid;
        let kind = match reader.int()? {
            1 => EventKind::Created,
            2 => EventKind::Deleted,
            3 => EventKind::DataChanged,
            4 => EventKind::ChildrenChanged,
            other => return Err(DecodeError::UnexpectedType(other)),
        };
        reader.int()?;
        Ok(Self { zxid, kind, path: reader.string()? })
    }
}
