//! The translation of ZooKeeper's requests into the tree's operations, and of outcomes into responses.

use crate::codec::{Create, MultiResult, ReconfigRequest, Request, Response, SetWatches, code, create_mode, opcode};
use crate::{ProposalId, ServerConfig};
use bytes::Bytes;
use concur_tree::{NodeKind, Operation, Outcome, Read, TreeError, Write};

/// The work that remains for a request.
pub(super) enum Action {
    /// An operation that always goes through the log.
    Write(Operation, ResponseContext),
    Read {
        read: Read,
        watch: bool,
    },
    /// A command whose reply is awaited.
    Proposed {
        id: ProposalId,
        response_context: ResponseContext,
        watched_path: Option<String>,
    },
    Ping,
    AddWatch {
        path: String,
        mode: i32,
    },
    CheckWatches {
        path: String,
        kind: i32,
    },
    RemoveWatches {
        path: String,
        kind: i32,
    },
    WhoAmI,
    Fail(i32),
    /// It is never logged: a short request can name a huge reply, which every member would have to build.
    MultiRead(Read, ResponseContext),
    SetWatches(Box<SetWatches>),
    Auth {
        scheme: String,
        credential: Bytes,
    },
    Sasl(Bytes),
    Reconfig(Box<ReconfigRequest>),
    /// The driver is changing the membership.
    Reconfiguring,
    /// The membership has changed, and the reply waits until `/zookeeper/config` is of this epoch.
    Reconfigured {
        epoch: u64,
    },
    Unimplemented,
}

/// The part of a logged request that its response needs.
pub(super) enum ResponseContext {
    Plain,
    Sync(String),
    /// The type of each result.
    Multi(Vec<i32>),
    /// The request fails with a code that the tree does not have. It is logged because a failed write takes a zxid.
    Error(i32),
}

impl Action {
    /// The operation for a request's [details](crate::RequestDetails).
    pub(super) fn to_operation(&self) -> Option<Operation> {
        match self {
            Self::Write(operation, _) => Some(operation.clone()),
            Self::Read { read, .. } | Self::MultiRead(read, _) => Some(Operation::Read(read.clone())),
            Self::AddWatch { path, .. } | Self::CheckWatches { path, .. } | Self::RemoveWatches { path, .. } => {
                Some(Operation::Read(Read::Exists { path: path.clone() }))
            }
            _ => None,
        }
    }

    /// Whether later requests must wait until it has been executed.
    pub(super) fn is_barrier(&self) -> bool {
        !matches!(
            self,
            Self::Ping | Self::AddWatch { .. } | Self::CheckWatches { .. } | Self::RemoveWatches { .. } | Self::WhoAmI | Self::Fail(_)
        )
    }
}

pub(super) fn to_action(request: Request, config: &ServerConfig) -> Action {
    match request {
        Request::Exists { path, watch } => Action::Read { read: Read::Exists { path }, watch },
        Request::GetData { path, watch } => Action::Read { read: Read::GetData { path }, watch },
        Request::GetChildren { path, watch } | Request::GetChildren2 { path, watch } => {
            Action::Read { read: Read::GetChildren { path }, watch }
        }
        Request::GetAcl { path } => Action::Read { read: Read::GetAcl { path }, watch: false },
        Request::GetAllChildrenNumber { path } => Action::Read { read: Read::CountDescendants { path }, watch: false },
        Request::GetEphemerals { prefix } => {
            let prefix = if matches!(prefix.trim(), "" | "/") { "/".to_owned() } else { prefix };
            Action::Read { read: Read::GetEphemerals { prefix }, watch: false }
        }
        Request::MultiRead(requests) => match requests.into_iter().map(to_multi_read).collect::<Option<(Vec<_>, Vec<_>)>>() {
            Some((opcodes, reads)) => Action::MultiRead(Read::Multi(reads), ResponseContext::Multi(opcodes)),
            None => malformed_action(opcode::MULTI_READ),
        },
        Request::Create(create) | Request::Create2(create) => write_action(to_create(create, None)),
        Request::CreateContainer(create) => write_action(to_create(create, Some(NodeKind::Container))),
        Request::CreateTtl { create, ttl_ms } => write_action(to_ttl_create(create, ttl_ms)),
        Request::Delete { path, version } => write_action(Write::Delete { path, version }),
        Request::SetData { path, data, version } => write_action(Write::SetData { path, data, version }),
        Request::SetAcl { path, acl, version } => write_action(Write::SetAcl { path, acl, version }),
        Request::Multi(requests) => match requests.into_iter().map(to_multi_write).collect::<Option<(Vec<_>, Vec<_>)>>() {
            Some((opcodes, writes)) => Action::Write(Operation::Multi(writes), ResponseContext::Multi(opcodes)),
            None => malformed_action(opcode::MULTI),
        },
        Request::Sync { path } => Action::Write(Operation::Sync, ResponseContext::Sync(path)),
        Request::CloseSession => Action::Write(Operation::CloseSession, ResponseContext::Plain),
        Request::Reconfig(request) if config.is_reconfig_enabled => Action::Reconfig(Box::new(request)),
        Request::Reconfig(_) => failed_write_action(code::RECONFIG_DISABLED),
        Request::Ping => Action::Ping,
        Request::AddWatch { path, mode } => Action::AddWatch { path, mode },
        Request::CheckWatches { path, kind } => Action::CheckWatches { path, kind },
        Request::RemoveWatches { path, kind } => Action::RemoveWatches { path, kind },
        Request::SetWatches(watches) | Request::SetWatches2(watches) => Action::SetWatches(Box::new(watches)),
        Request::Auth { scheme, credential } => Action::Auth { scheme, credential },
        Request::Sasl { token } => Action::Sasl(token),
        Request::WhoAmI => Action::WhoAmI,
        Request::Check { .. } | Request::Unknown { .. } => Action::Unimplemented,
    }
}

/// In ZooKeeper, a malformed multi takes a zxid, and other malformed requests do not.
pub(super) fn malformed_action(opcode: i32) -> Action {
    if opcode == opcode::MULTI { failed_write_action(code::MARSHALLING_ERROR) } else { Action::Fail(code::MARSHALLING_ERROR) }
}

/// The operation that is logged in place of a rejected one, so that it fails in its turn and takes a zxid.
pub(super) fn failing_operation(rejected: &Operation, error: TreeError) -> Operation {
    if matches!(rejected, Operation::Multi(_)) {
        Operation::Multi(vec![Write::Invalid(error)])
    } else {
        Operation::Write(Write::Invalid(error))
    }
}

fn write_action(write: Write) -> Action {
    Action::Write(Operation::Write(write), ResponseContext::Plain)
}

fn failed_write_action(code: i32) -> Action {
    Action::Write(Operation::Write(Write::Invalid(TreeError::BadArguments)), ResponseContext::Error(code))
}

/// Containers and TTL nodes need their own operations, which pass `kind`. The flags alone make only ephemeral and sequential nodes.
fn to_create(create: Create, kind: Option<NodeKind>) -> Write {
    let Create { path, data, acl, flags } = create;
    let kind = match flags {
        create_mode::PERSISTENT | create_mode::PERSISTENT_SEQUENTIAL | create_mode::CONTAINER => kind.unwrap_or(NodeKind::Persistent),
        create_mode::EPHEMERAL | create_mode::EPHEMERAL_SEQUENTIAL => kind.unwrap_or(NodeKind::Ephemeral),
        // The tree rejects a time to live of 0, but first reports whether TTL nodes are disabled.
        _ if has_ttl(flags) => kind.filter(|kind| matches!(kind, NodeKind::Ttl { .. })).unwrap_or(NodeKind::Ttl { ttl_ms: 0 }),
        _ => return Write::Invalid(TreeError::BadArguments),
    };
    let is_sequential = matches!(
        flags,
        create_mode::PERSISTENT_SEQUENTIAL | create_mode::EPHEMERAL_SEQUENTIAL | create_mode::PERSISTENT_SEQUENTIAL_WITH_TTL
    );
    Write::Create { path, data, acl, kind, is_sequential, is_hidden: false }
}

fn to_ttl_create(create: Create, ttl_ms: i64) -> Write {
    if has_ttl(create.flags) {
        to_create(create, Some(NodeKind::Ttl { ttl_ms: u64::try_from(ttl_ms).unwrap_or(0) }))
    } else {
        Write::Invalid(TreeError::BadArguments)
    }
}

fn has_ttl(flags: i32) -> bool {
    matches!(flags, create_mode::PERSISTENT_WITH_TTL | create_mode::PERSISTENT_SEQUENTIAL_WITH_TTL)
}

/// An operation of a multi with the type of its result, or `None` if it makes the whole request malformed.
fn to_multi_write(request: Request) -> Option<(i32, Write)> {
    // Within a multi, the container flag suffices for a container.
    let by_flags = |create: Create, result_type: i32| match create.flags {
        create_mode::CONTAINER => Some((opcode::CREATE2, to_create(create, Some(NodeKind::Container)))),
        create_mode::PERSISTENT..=create_mode::EPHEMERAL_SEQUENTIAL => Some((result_type, to_create(create, None))),
        _ => None,
    };
    match request {
        Request::CreateTtl { create, ttl_ms } if has_ttl(create.flags) => Some((opcode::CREATE2, to_ttl_create(create, ttl_ms))),
        Request::CreateTtl { create, .. } => {
            by_flags(create, opcode::CREATE).or(Some((opcode::CREATE, Write::Invalid(TreeError::BadArguments))))
        }
        Request::Create(create) => by_flags(create, opcode::CREATE),
        Request::CreateContainer(create) if (create_mode::PERSISTENT..=create_mode::CONTAINER).contains(&create.flags) => {
            Some((opcode::CREATE2, to_create(create, Some(NodeKind::Container))))
        }
        Request::Create2(create) => by_flags(create, opcode::CREATE2),
        Request::Delete { path, version } => Some((opcode::DELETE, Write::Delete { path, version })),
        Request::SetData { path, data, version } => Some((opcode::SET_DATA, Write::SetData { path, data, version })),
        Request::Check { path, version } => Some((opcode::CHECK, Write::Check { path, version })),
        _ => None,
    }
}

/// ZooKeeper ignores the watch flags in a multiRead.
fn to_multi_read(request: Request) -> Option<(i32, Read)> {
    match request {
        Request::GetData { path, .. } => Some((opcode::GET_DATA, Read::GetData { path })),
        Request::GetChildren { path, .. } => Some((opcode::GET_CHILDREN, Read::GetChildren { path })),
        _ => None,
    }
}

pub(super) fn watched_path(read: &Read, watch: bool) -> Option<&str> {
    match read {
        Read::Exists { path } | Read::GetData { path } | Read::GetChildren { path } if watch => Some(path),
        _ => None,
    }
}

/// The body of the reply, or its error code.
pub(super) fn to_response(opcode: i32, response_context: ResponseContext, outcome: Outcome) -> Result<Response, i32> {
    Ok(match (response_context, outcome) {
        (ResponseContext::Error(code), _) => return Err(code),
        (_, Outcome::Failed(error)) => return Err(error.code()),
        (ResponseContext::Sync(path), _) => Response::Path(path),
        (ResponseContext::Multi(opcodes), Outcome::Multi(outcomes)) => {
            Response::Multi(opcodes.into_iter().zip(outcomes).map(to_multi_result).collect())
        }
        (ResponseContext::Multi(opcodes), Outcome::MultiFailed { index, error }) => {
            let code_at = |position: usize| match position.cmp(&(index as usize)) {
                std::cmp::Ordering::Less => code::OK,
                std::cmp::Ordering::Equal => error.code(),
                std::cmp::Ordering::Greater => code::RUNTIME_INCONSISTENCY,
            };
            Response::Multi((0..opcodes.len()).map(code_at).map(MultiResult::Error).collect())
        }
        _ if matches!(opcode, opcode::DELETE | opcode::CHECK) => Response::Empty,
        (_, Outcome::Created { path, .. }) if opcode == opcode::CREATE => Response::Path(path),
        (_, Outcome::Created { path, stat }) => Response::Created { path, stat },
        (_, Outcome::Stat(stat)) => Response::Stat(stat),
        (_, Outcome::Data { data, stat }) => Response::Data { data, stat },
        (_, Outcome::Acl { acl, stat }) => Response::Acl { acl, stat },
        (_, Outcome::Children { names, stat }) if opcode == opcode::GET_CHILDREN2 => Response::Children { names, stat },
        (_, Outcome::Children { names, .. } | Outcome::Paths(names)) => Response::Names(names),
        (_, Outcome::Count(count)) => Response::Number(i32::try_from(count).unwrap_or(i32::MAX)),
        _ => return Err(code::SYSTEM_ERROR),
    })
}

fn to_multi_result((opcode, outcome): (i32, Outcome)) -> MultiResult {
    to_response(opcode, ResponseContext::Plain, outcome)
        .map_or_else(MultiResult::Error, |response| MultiResult::Success { opcode, response })
}
