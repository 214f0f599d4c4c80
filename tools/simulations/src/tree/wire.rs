//! Converts requests and responses to and from ZooKeeper's frames, with the real codec.

use crate::tree::request::{CREDENTIALS, ReadKind, Reply, Request, Response, Session, Watch, WatchEvent, WatchKind};
use bytes::Bytes;
use concur_simulator::Violation;
use concur_tree::{NodeKind, Outcome, Stat, TreeError, Write, Zxid};
use concur_zookeeper::codec::{self, MultiResult, ReplyHeader, code, create_mode, opcode, watch_mode, watcher_type, xid};
use std::time::Duration;

const LENGTH_BYTES: usize = 4;

/// The first frame of a connection, without its length.
pub(super) fn encode_connect(session: Option<&Session>, seen_zxid: Zxid, timeout: Duration) -> Bytes {
    let (session, password) = session.map_or((0, Bytes::from_static(&[0; 16])), |session| (session.id, session.password.clone()));
    let (last_zxid_seen, timeout_ms) = (seen_zxid.0 as i64, timeout.as_millis() as i32);
    codec::ConnectRequest { last_zxid_seen, timeout_ms, session, password, read_only: Some(false) }.encode().slice(LENGTH_BYTES..)
}

/// The xid that the protocol prescribes for a request.
pub(super) fn reserved_xid(request: &Request) -> Option<i32> {
    match request {
        Request::Ping => Some(xid::PING),
        Request::Authenticate => Some(xid::AUTH),
        Request::SetWatches(..) => Some(xid::SET_WATCHES),
        _ => None,
    }
}

/// A request's frame, without its length.
pub(super) fn encode_request(xid: i32, request: &Request) -> Bytes {
    convert_request(request).encode(xid).slice(LENGTH_BYTES..)
}

/// Decodes the first frame of a server.
pub(super) fn decode_connected(frame: &Bytes) -> Result<Response, Violation> {
    let codec::ConnectResponse { timeout_ms, session, password, .. } =
        codec::ConnectResponse::decode(&frame.slice(LENGTH_BYTES..)).map_err(malformed)?;
    Ok(Response::Connected((timeout_ms > 0).then_some(Session { id: session, password })))
}

/// Decodes a later frame. An ordinary reply must answer `oldest_request`.
pub(super) fn decode_response(frame: &Bytes, oldest_request: Option<&Request>) -> Result<Response, Violation> {
    let frame = frame.slice(LENGTH_BYTES..);
    match ReplyHeader::decode(&frame).map_err(malformed)? {
        ReplyHeader { xid: xid::EVENT, .. } => {
            let codec::WatchEvent { zxid, kind, path } = codec::WatchEvent::decode(&frame).map_err(malformed)?;
            Ok(Response::Event(u64::try_from(zxid).ok().map(Zxid), WatchEvent { kind, path }))
        }
        ReplyHeader { xid: xid::PING | xid::AUTH, error: code::OK, .. } => Ok(Response::Acknowledgement),
        ReplyHeader { xid, zxid, error } => {
            let request = oldest_request.ok_or_else(|| Violation::new("order", format!("the reply {xid} answers no request")))?;
            let (_, body) = codec::Response::decode(&frame, convert_request(request).opcode()).map_err(malformed)?;
            let outcome = if error == code::OK { convert_response(body)? } else { Outcome::Failed(convert_error(error)?) };
            Ok(Response::Reply(Reply { xid, zxid: Zxid(zxid as u64), outcome }))
        }
    }
}

/// The model has no dates.
pub(super) fn without_dates(stat: Stat) -> Stat {
    Stat { ctime_ms: 0, mtime_ms: 0, ..stat }
}

fn convert_request(request: &Request) -> codec::Request {
    match *request {
        Request::Write(ref write) => convert_write(write.clone()),
        Request::Multi(ref writes) => codec::Request::Multi(writes.iter().cloned().map(convert_write).collect()),
        Request::Read { kind: ReadKind::Exists, path, sets_watch } => codec::Request::Exists { path: path.into(), watch: sets_watch },
        Request::Read { kind: ReadKind::Data, path, sets_watch } => codec::Request::GetData { path: path.into(), watch: sets_watch },
        Request::Read { kind: ReadKind::Children, path, sets_watch } => {
            codec::Request::GetChildren2 { path: path.into(), watch: sets_watch }
        }
        Request::Sync => codec::Request::Sync { path: "/".into() },
        Request::AddWatch(Watch { kind, path }) => {
            let mode = if kind == WatchKind::Recursive { watch_mode::PERSISTENT_RECURSIVE } else { watch_mode::PERSISTENT };
            codec::Request::AddWatch { path: path.into(), mode }
        }
        Request::RemoveWatch(Watch { kind, path }) => {
            let kind = if kind == WatchKind::Recursive { watcher_type::PERSISTENT_RECURSIVE } else { watcher_type::PERSISTENT };
            codec::Request::RemoveWatches { path: path.into(), kind }
        }
        Request::SetWatches(seen_zxid, ref watches) => {
            let [data, exist, child, persistent, recursive] =
                [WatchKind::Data, WatchKind::Creation, WatchKind::Children, WatchKind::Persistent, WatchKind::Recursive]
                    .map(|kind| watches.iter().filter(|watch| watch.kind == kind).map(|watch| watch.path.to_owned()).collect());
            let lists = codec::SetWatches { relative_zxid: seen_zxid.0 as i64, data, exist, child, persistent, recursive };
            match watches.iter().any(|watch| watch.is_persistent()) {
                true => codec::Request::SetWatches2(lists),
                false => codec::Request::SetWatches(lists),
            }
        }
        Request::Authenticate => codec::Request::Auth { scheme: "digest".into(), credential: CREDENTIALS.into() },
        Request::Ping => codec::Request::Ping,
        Request::Close => codec::Request::CloseSession,
    }
}

fn convert_write(write: Write) -> codec::Request {
    match write {
        Write::Create { path, data, acl, kind: NodeKind::Container, .. } => {
            codec::Request::CreateContainer(codec::Create { path, data, acl, flags: create_mode::CONTAINER })
        }
        Write::Create { path, data, acl, kind, is_sequential, .. } => {
            let flags = match (kind, is_sequential) {
                (NodeKind::Ephemeral, false) => create_mode::EPHEMERAL,
                (NodeKind::Ephemeral, true) => create_mode::EPHEMERAL_SEQUENTIAL,
                (_, false) => create_mode::PERSISTENT,
                (_, true) => create_mode::PERSISTENT_SEQUENTIAL,
            };
            codec::Request::Create2(codec::Create { path, data, acl, flags })
        }
        Write::Delete { path, version } => codec::Request::Delete { path, version },
        Write::SetData { path, data, version } => codec::Request::SetData { path, data, version },
        Write::SetAcl { path, acl, version } => codec::Request::SetAcl { path, acl, version },
        Write::Check { path, version } => codec::Request::Check { path, version },
        Write::Invalid(_) => unreachable!("clients send only valid writes"),
    }
}

fn convert_response(response: codec::Response) -> Result<Outcome, Violation> {
    Ok(match response {
        codec::Response::Empty | codec::Response::Path(_) | codec::Response::Number(code::OK) => Outcome::Done,
        codec::Response::Created { path, stat } => Outcome::Created { path, stat: without_dates(stat) },
        codec::Response::Stat(stat) => Outcome::Stat(without_dates(stat)),
        codec::Response::Data { data, stat } => Outcome::Data { data, stat: without_dates(stat) },
        codec::Response::Children { mut names, stat } => {
            names.sort_unstable();
            Outcome::Children { names, stat: without_dates(stat) }
        }
        codec::Response::Multi(results) => convert_multi(results)?,
        other => return Err(malformed(format_args!("unexpected {other:?}"))),
    })
}

fn convert_multi(results: Vec<MultiResult>) -> Result<Outcome, Violation> {
    let mut outcomes = Vec::new();
    for (index, result) in (0..).zip(results) {
        match result {
            MultiResult::Success { opcode: opcode::CREATE, .. } => return Err(malformed("a create in a multi returns no stat")),
            MultiResult::Success { response, .. } => outcomes.push(convert_response(response)?),
            MultiResult::Error(code::OK) => {}
            MultiResult::Error(error) => return Ok(Outcome::MultiFailed { index, error: convert_error(error)? }),
        }
    }
    Ok(Outcome::Multi(outcomes))
}

fn convert_error(error: i32) -> Result<TreeError, Violation> {
    TreeError::from_code(error).ok_or_else(|| Violation::new("result", format!("a reply has the unexpected error code {error}")))
}

fn malformed(error: impl std::fmt::Display) -> Violation {
    Violation::new("result", format!("a frame of the server is malformed: {error}"))
}
