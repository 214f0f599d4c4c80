//! The requests that follow the handshake.

use super::jute::{DecodeError, Reader, Writer};
use super::opcode;
use bytes::Bytes;
use concur_tree::Acl;

/// A request. A `version` of -1 matches any. `Multi` and `MultiRead` hold creates, `Delete`, `SetData`, `Check`, `GetData` and
/// `GetChildren`. `kind` is a [`watcher_type`](super::watcher_type), and `mode` a [`watch_mode`](super::watch_mode).
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the variants and fields have ZooKeeper's names")]
pub enum Request {
    Create(Create),
    Create2(Create),
    CreateContainer(Create),
    CreateTtl { create: Create, ttl_ms: i64 },
    Delete { path: String, version: i32 },
    Exists { path: String, watch: bool },
    GetData { path: String, watch: bool },
    SetData { path: String, data: Option<Bytes>, version: i32 },
    GetAcl { path: String },
    SetAcl { path: String, acl: Vec<Acl>, version: i32 },
    GetChildren { path: String, watch: bool },
    GetChildren2 { path: String, watch: bool },
    Sync { path: String },
    Ping,
    Check { path: String, version: i32 },
    Multi(Vec<Request>),
    MultiRead(Vec<Request>),
    Reconfig(ReconfigRequest),
    CheckWatches { path: String, kind: i32 },
    RemoveWatches { path: String, kind: i32 },
    Auth { scheme: String, credential: Bytes },
    SetWatches(SetWatches),
    SetWatches2(SetWatches),
    Sasl { token: Bytes },
    GetEphemerals { prefix: String },
    GetAllChildrenNumber { path: String },
    AddWatch { path: String, mode: i32 },
    WhoAmI,
    CloseSession,
    Unknown { opcode: i32 },
}

/// The arguments that all kinds of create share.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Create {
    /// The node's path, or the prefix of a sequential node's path.
    pub path: String,
    /// Its data.
    pub data: Option<Bytes>,
    /// Its ACL.
    pub acl: Vec<Acl>,
    /// A [`create_mode`](super::create_mode).
    pub flags: i32,
}

/// The watches that a client sets again on a new connection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SetWatches {
    /// The last zxid that the client has seen.
    pub relative_zxid: i64,
    /// One-shot watches on nodes that existed.
    pub data: Vec<String>,
    /// One-shot watches on nodes that did not exist.
    pub exist: Vec<String>,
    /// One-shot watches on children.
    pub child: Vec<String>,
    /// Persistent watches; only in `SetWatches2`.
    pub persistent: Vec<String>,
    /// Persistent recursive watches; only in `SetWatches2`.
    pub recursive: Vec<String>,
}

/// The arguments of a reconfig, as comma-separated lists.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReconfigRequest {
    /// The servers to add or change.
    pub joining: Option<String>,
    /// The ids of the servers to remove.
    pub leaving: Option<String>,
    /// All servers of the new configuration.
    pub members: Option<String>,
    /// The version that the current configuration must have, or -1.
    pub from_version: i64,
}

impl Request {
    /// The operation's code.
    pub fn opcode(&self) -> i32 {
        match self {
            Self::Create(_) => opcode::CREATE,
            Self::Create2(_) => opcode::CREATE2,
            Self::CreateContainer(_) => opcode::CREATE_CONTAINER,
            Self::CreateTtl { .. } => opcode::CREATE_TTL,
            Self::Delete { .. } => opcode::DELETE,
            Self::Exists { .. } => opcode::EXISTS,
            Self::GetData { .. } => opcode::GET_DATA,
            Self::SetData { .. } => opcode::SET_DATA,
            Self::GetAcl { .. } => opcode::GET_ACL,
            Self::SetAcl { .. } => opcode::SET_ACL,
            Self::GetChildren { .. } => opcode::GET_CHILDREN,
            Self::GetChildren2 { .. } => opcode::GET_CHILDREN2,
            Self::Sync { .. } => opcode::SYNC,
            Self::Ping => opcode::PING,
            Self::Check { .. } => opcode::CHECK,
            Self::Multi(_) => opcode::MULTI,
            Self::MultiRead(_) => opcode::MULTI_READ,
            Self::Reconfig(_) => opcode::RECONFIG,
            Self::CheckWatches { .. } => opcode::CHECK_WATCHES,
            Self::RemoveWatches { .. } => opcode::REMOVE_WATCHES,
            Self::Auth { .. } => opcode::AUTH,
            Self::SetWatches(_) => opcode::SET_WATCHES,
            Self::SetWatches2(_) => opcode::SET_WATCHES2,
            Self::Sasl { .. } => opcode::SASL,
            Self::GetEphemerals { .. } => opcode::GET_EPHEMERALS,
            Self::GetAllChildrenNumber { .. } => opcode::GET_ALL_CHILDREN_NUMBER,
            Self::AddWatch { .. } => opcode::ADD_WATCH,
            Self::WhoAmI => opcode::WHO_AM_I,
            Self::CloseSession => opcode::CLOSE_SESSION,
            Self::Unknown { opcode } => *opcode,
        }
    }

    /// Encodes the frame with a request id.
    pub fn encode(&self, xid: i32) -> Bytes {
        let mut writer = Writer::with_capacity(124);
        self.write_body(writer.int(xid).int(self.opcode())).finish()
    }

    /// Decodes a frame into its request id and request.
    ///
    /// # Errors
    /// If the frame is malformed. An unknown operation is no error.
    pub fn decode(frame: &Bytes) -> Result<(i32, Self), DecodeError> {
        let mut reader = Reader::new(frame);
        let (xid, opcode) = (reader.int()?, reader.int()?);
        Ok((xid, Self::read_body(opcode, &mut reader)?))
    }

    /// The request id and operation code of a frame whose body may be malformed.
    ///
    /// # Errors
    /// If the frame is too short.
    pub fn decode_header(frame: &Bytes) -> Result<(i32, i32), DecodeError> {
        let mut reader = Reader::new(frame);
        Ok((reader.int()?, reader.int()?))
    }

    fn write_body<'w>(&self, writer: &'w mut Writer) -> &'w mut Writer {
        match self {
            Self::Create(create) | Self::Create2(create) | Self::CreateContainer(create) => create.write(writer),
            Self::CreateTtl { create, ttl_ms } => create.write(writer).long(*ttl_ms),
            Self::Delete { path, version: number }
            | Self::Check { path, version: number }
            | Self::CheckWatches { path, kind: number }
            | Self::RemoveWatches { path, kind: number }
            | Self::AddWatch { path, mode: number } => writer.string(path).int(*number),
            Self::Exists { path, watch }
            | Self::GetData { path, watch }
            | Self::GetChildren { path, watch }
            | Self::GetChildren2 { path, watch } => writer.string(path).bool(*watch),
            Self::SetData { path, data, version } => writer.string(path).buffer(data.as_deref()).int(*version),
            Self::GetAcl { path } | Self::Sync { path } | Self::GetEphemerals { prefix: path } | Self::GetAllChildrenNumber { path } => {
                writer.string(path)
            }
            Self::SetAcl { path, acl, version } => writer.string(path).acl(acl).int(*version),
            Self::Multi(requests) | Self::MultiRead(requests) => {
                requests.iter().fold(writer, |writer, request| request.write_body(writer.multi_header(request.opcode(), -1))).multi_end()
            }
            Self::Reconfig(request) => {
                let lists = [&request.joining, &request.leaving, &request.members];
                lists.iter().fold(writer, |writer, list| writer.nullable_string(list.as_deref())).long(request.from_version)
            }
            Self::Auth { scheme, credential } => writer.int(0).string(scheme).buffer(Some(credential)),
            Self::SetWatches(watches) => watches.write_one_shot(writer),
            Self::SetWatches2(watches) => watches.write_one_shot(writer).strings(&watches.persistent).strings(&watches.recursive),
            Self::Sasl { token } => writer.buffer(Some(token)),
            Self::Ping | Self::WhoAmI | Self::CloseSession | Self::Unknown { .. } => writer,
        }
    }

    fn read_body(opcode: i32, reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(match opcode {
            opcode::CREATE => Self::Create(Create::read(reader)?),
            opcode::CREATE2 => Self::Create2(Create::read(reader)?),
            opcode::CREATE_CONTAINER => Self::CreateContainer(Create::read(reader)?),
            opcode::CREATE_TTL => Self::CreateTtl { create: Create::read(reader)?, ttl_ms: reader.long()? },
            opcode::DELETE => Self::Delete { path: reader.string()?, version: reader.int()? },
            opcode::EXISTS => Self::Exists { path: reader.string()?, watch: reader.bool()? },
            opcode::GET_DATA => Self::GetData { path: reader.string()?, watch: reader.bool()? },
            opcode::SET_DATA => Self::SetData { path: reader.string()?, data: reader.buffer()?, version: reader.int()? },
            opcode::GET_ACL => Self::GetAcl { path: reader.string()? },
            opcode::SET_ACL => Self::SetAcl { path: reader.string()?, acl: reader.acl()?, version: reader.int()? },
            opcode::GET_CHILDREN => Self::GetChildren { path: reader.string()?, watch: reader.bool()? },
            opcode::GET_CHILDREN2 => Self::GetChildren2 { path: reader.string()?, watch: reader.bool()? },
            opcode::SYNC => Self::Sync { path: reader.string()? },
            opcode::PING => Self::Ping,
            opcode::CHECK => Self::Check { path: reader.string()?, version: reader.int()? },
            opcode::MULTI => Self::Multi(Self::read_multi(reader)?),
            opcode::MULTI_READ => Self::MultiRead(Self::read_multi(reader)?),
            opcode::RECONFIG => Self::Reconfig(ReconfigRequest {
                joining: reader.nullable_string()?,
                leaving: reader.nullable_string()?,
                members: reader.nullable_string()?,
                from_version: reader.long()?,
            }),
            opcode::CHECK_WATCHES => Self::CheckWatches { path: reader.string()?, kind: reader.int()? },
            opcode::REMOVE_WATCHES => Self::RemoveWatches { path: reader.string()?, kind: reader.int()? },
            opcode::AUTH => {
                reader.int()?;
                Self::Auth { scheme: reader.string()?, credential: reader.buffer()?.unwrap_or_default() }
            }
            opcode::SET_WATCHES => Self::SetWatches(SetWatches::read_one_shot(reader)?),
            opcode::SET_WATCHES2 => {
                let one_shot = SetWatches::read_one_shot(reader)?;
                Self::SetWatches2(SetWatches { persistent: reader.strings()?, recursive: reader.strings()?, ..one_shot })
            }
            opcode::SASL => Self::Sasl { token: reader.buffer()?.unwrap_or_default() },
            opcode::GET_EPHEMERALS => Self::GetEphemerals { prefix: reader.string()? },
            opcode::GET_ALL_CHILDREN_NUMBER => Self::GetAllChildrenNumber { path: reader.string()? },
            opcode::ADD_WATCH => Self::AddWatch { path: reader.string()?, mode: reader.int()? },
            opcode::WHO_AM_I => Self::WhoAmI,
            opcode::CLOSE_SESSION => Self::CloseSession,
            opcode => Self::Unknown { opcode },
        })
    }

    fn read_multi(reader: &mut Reader) -> Result<Vec<Self>, DecodeError> {
        use opcode::{CHECK, CREATE, CREATE_CONTAINER, CREATE_TTL, CREATE2, DELETE, GET_CHILDREN, GET_DATA, SET_DATA};
        let mut requests = Vec::new();
        while let Some(opcode) = reader.multi_header()? {
            if !matches!(opcode, CREATE | CREATE2 | CREATE_CONTAINER | CREATE_TTL | DELETE | SET_DATA | CHECK | GET_DATA | GET_CHILDREN) {
                return Err(DecodeError::UnexpectedType(opcode));
            }
            requests.push(Self::read_body(opcode, reader)?);
        }
        Ok(requests)
    }
}

impl Create {
    fn write<'w>(&self, writer: &'w mut Writer) -> &'w mut Writer {
        writer.string(&self.path).buffer(self.data.as_deref()).acl(&self.acl).int(self.flags)
    }

    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self { path: reader.string()?, data: reader.buffer()?, acl: reader.acl()?, flags: reader.int()? })
    }
}

impl SetWatches {
    fn write_one_shot<'w>(&self, writer: &'w mut Writer) -> &'w mut Writer {
        writer.long(self.relative_zxid).strings(&self.data).strings(&self.exist).strings(&self.child)
    }

    fn read_one_shot(reader: &mut Reader) -> Result<Self, DecodeError> {
        let (relative_zxid, data, exist, child) = (reader.long()?, reader.strings()?, reader.strings()?, reader.strings()?);
        Ok(Self { relative_zxid, data, exist, child, ..Self::default() })
    }
}
