//! The binary encoding of commands, queries and replies. Commands are logged, so tags and the order of fields never change.

use crate::error::ERROR_CODES;
use crate::{
    Acl, Command, Generation, Identity, ListEntry, Metadata, NodeKind, Operation, Outcome, Permissions, Query, Read, Reply, SessionId,
    Settings, Stat, TreeError, Write, Zxid,
};
use bytes::Bytes;
use concur_base::{Malformed, Reader, Wire, wire_enum, wire_newtype, wire_struct};

/// Appends each field.
macro_rules! put {
    ($out:expr; $($field:expr),*) => {{ $($field.put($out);)* }};
}

wire_newtype!(SessionId, Generation, Zxid, Permissions);
wire_struct!(Identity { scheme, id });
wire_struct!(Acl { permissions, identity });
wire_struct!(Settings { enforces_quotas, allows_ttl_nodes, skips_acl, container_interval_ms, quota_bytes });
wire_struct!(Query { identities, read });
wire_struct!(Reply { zxid, outcome });
wire_struct!(ListEntry { name, kind, is_hidden, stat });
wire_enum!(NodeKind { 0 => Persistent, 1 => Ephemeral, 2 => Container, 3 => Ttl { ttl_ms } });
wire_enum!(Operation { 0 => Write(write), 1 => Multi(writes), 2 => Read(read), 3 => Sync, 4 => CloseSession });

// The operation comes first, so that the first three bytes classify a command.
wire_enum!(Command {
    0 => InSession { operation, session, generation, number, identities },
    1 => Native { operation, identities },
    2 => OpenSession { password_hash, timeout_ms },
    3 => ResumeSession { session, password_hash, timeout_ms },
    4 => RenewSessions(sessions),
    5 => Configure(settings),
    6 => RecordHistory(history),
    7 => PublishEnsemble { epoch, text },
    110 => Erase { path, is_recursive },
});

impl Command {
    /// Whether an encoded command can add data, so that a node with a full disk rejects it. Sessions can still be opened, because a client
    /// needs one to delete nodes. Only a multi is decoded.
    pub fn needs_space(command: &Bytes) -> bool {
        match command[..] {
            [0 | 1, 0, write_tag, ..] => matches!(write_tag, 0 | 2 | 3),
            [0 | 1, 1, ..] => Vec::<Write>::get(&mut Reader::new(command.slice(2..))).map_or(true, |writes| {
                writes.iter().any(|write| matches!(write, Write::Create { .. } | Write::SetData { .. } | Write::SetAcl { .. }))
            }),
            [0..=7 | 110, ..] => false,
            _ => true,
        }
    }

    /// Whether an encoded command keeps sessions alive, and so must overtake other commands under load.
    pub fn is_critical(command: &Bytes) -> bool {
        matches!(command[..], [3 | 4, ..])
    }
}

/// A signed counter, as a varint in which -1 takes one byte.
struct Counter(i32);

impl Counter {
    fn put(&self, out: &mut Vec<u8>) {
        u64::from(self.0.wrapping_add(1) as u32).put(out);
    }

    fn get(r: &mut Reader) -> Result<i32, Malformed> {
        u32::try_from(r.varint()?).map(|number| (number as i32).wrapping_sub(1)).map_err(|_| Malformed { what: "counter" })
    }
}

fn get<T: Wire>(r: &mut Reader) -> Result<T, Malformed> {
    T::get(r)
}

impl Wire for TreeError {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(*self as u8);
    }

    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        ERROR_CODES.get(usize::from(r.byte()?)).map(|row| row.0).ok_or(Malformed { what: "TreeError" })
    }
}

impl Wire for Metadata {
    fn put(&self, out: &mut Vec<u8>) {
        put!(out; self.czxid, self.mzxid, self.pzxid, self.ctime_ms, self.mtime_ms);
        put!(out; Counter(self.version), Counter(self.aversion), Counter(self.created_count));
    }

    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        let (czxid, mzxid, pzxid, ctime_ms, mtime_ms) = (get(r)?, get(r)?, get(r)?, get(r)?, get(r)?);
        let (version, aversion, created_count) = (Counter::get(r)?, Counter::get(r)?, Counter::get(r)?);
        Ok(Self { czxid, mzxid, pzxid, ctime_ms, mtime_ms, version, aversion, created_count })
    }
}

impl Wire for Stat {
    fn put(&self, out: &mut Vec<u8>) {
        put!(out; self.czxid, self.mzxid, self.pzxid, self.ctime_ms, self.mtime_ms);
        put!(out; Counter(self.version), Counter(self.aversion), Counter(self.cversion));
        put!(out; self.ephemeral_owner, self.data_length, self.child_count);
    }

    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        let (czxid, mzxid, pzxid, ctime_ms, mtime_ms) = (get(r)?, get(r)?, get(r)?, get(r)?, get(r)?);
        let (version, aversion, cversion) = (Counter::get(r)?, Counter::get(r)?, Counter::get(r)?);
        let (ephemeral_owner, data_length, child_count) = get(r)?;
        Ok(Self { czxid, mzxid, ctime_ms, mtime_ms, version, cversion, aversion, ephemeral_owner, data_length, child_count, pzxid })
    }
}

impl Wire for Write {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Create { path, data, acl, kind, is_sequential, is_hidden } => {
                put!(out; 0u8, path, data, acl, kind, is_sequential, is_hidden)
            }
            Self::Delete { path, version } => put!(out; 1u8, path, Counter(*version)),
            Self::SetData { path, data, version } => put!(out; 2u8, path, data, Counter(*version)),
            Self::SetAcl { path, acl, version } => put!(out; 3u8, path, acl, Counter(*version)),
            Self::Check { path, version } => put!(out; 4u8, path, Counter(*version)),
            Self::Invalid(error) => put!(out; 5u8, error),
        }
    }

    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        Ok(match r.byte()? {
            0 => Self::Create { path: get(r)?, data: get(r)?, acl: get(r)?, kind: get(r)?, is_sequential: get(r)?, is_hidden: get(r)? },
            1 => Self::Delete { path: get(r)?, version: Counter::get(r)? },
            2 => Self::SetData { path: get(r)?, data: get(r)?, version: Counter::get(r)? },
            3 => Self::SetAcl { path: get(r)?, acl: get(r)?, version: Counter::get(r)? },
            4 => Self::Check { path: get(r)?, version: Counter::get(r)? },
            5 => Self::Invalid(get(r)?),
            _ => return Err(Malformed { what: "Write" }),
        })
    }
}

/// The tag of `Read::Multi` and `Outcome::Multi`.
const MULTI_TAG: u8 = 0;

/// Decodes a single value or a list of single values. A nested list is malformed, so input cannot overflow the stack.
fn get_single_or_multi<T>(
    r: &mut Reader,
    get_single: fn(u8, &mut Reader) -> Result<T, Malformed>,
    multi: fn(Vec<T>) -> T,
) -> Result<T, Malformed> {
    match r.byte()? {
        MULTI_TAG => (0..r.count(1)?).map(|_| get_single(r.byte()?, r)).collect::<Result<_, _>>().map(multi),
        tag => get_single(tag, r),
    }
}

impl Wire for Read {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Multi(reads) => put!(out; MULTI_TAG, reads),
            Self::Exists { path } => put!(out; 1u8, path),
            Self::GetData { path } => put!(out; 2u8, path),
            Self::GetAcl { path } => put!(out; 3u8, path),
            Self::GetChildren { path } => put!(out; 4u8, path),
            Self::CountDescendants { path } => put!(out; 5u8, path),
            Self::GetEphemerals { prefix } => put!(out; 6u8, prefix),
            Self::List { path, after, limit, includes_hidden } => put!(out; 7u8, path, after, limit, includes_hidden),
        }
    }

    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        get_single_or_multi(r, get_single_read, Self::Multi)
    }
}

fn get_single_read(tag: u8, r: &mut Reader) -> Result<Read, Malformed> {
    Ok(match tag {
        1 => Read::Exists { path: get(r)? },
        2 => Read::GetData { path: get(r)? },
        3 => Read::GetAcl { path: get(r)? },
        4 => Read::GetChildren { path: get(r)? },
        5 => Read::CountDescendants { path: get(r)? },
        6 => Read::GetEphemerals { prefix: get(r)? },
        7 => Read::List { path: get(r)?, after: get(r)?, limit: get(r)?, includes_hidden: get(r)? },
        _ => return Err(Malformed { what: "Read" }),
    })
}

impl Wire for Outcome {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Multi(outcomes) => put!(out; MULTI_TAG, outcomes),
            Self::Done => out.push(1),
            Self::Failed(error) => put!(out; 2u8, error),
            Self::Session { session, generation } => put!(out; 3u8, session, generation),
            Self::Created { path, stat } => put!(out; 4u8, path, stat),
            Self::Stat(stat) => put!(out; 5u8, stat),
            Self::Data { data, stat } => put!(out; 6u8, data, stat),
            Self::Acl { acl, stat } => put!(out; 7u8, acl, stat),
            Self::Children { names, stat } => put!(out; 8u8, names, stat),
            Self::Count(count) => put!(out; 9u8, count),
            Self::Paths(paths) => put!(out; 10u8, paths),
            Self::Page { entries, has_more } => put!(out; 11u8, entries, has_more),
            Self::MultiFailed { index, error } => put!(out; 12u8, index, error),
            Self::Renewed { rejected } => put!(out; 13u8, rejected),
        }
    }

    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        get_single_or_multi(r, get_single_outcome, Self::Multi)
    }
}

fn get_single_outcome(tag: u8, r: &mut Reader) -> Result<Outcome, Malformed> {
    Ok(match tag {
        1 => Outcome::Done,
        2 => Outcome::Failed(get(r)?),
        3 => Outcome::Session { session: get(r)?, generation: get(r)? },
        4 => Outcome::Created { path: get(r)?, stat: get(r)? },
        5 => Outcome::Stat(get(r)?),
        6 => Outcome::Data { data: get(r)?, stat: get(r)? },
        7 => Outcome::Acl { acl: get(r)?, stat: get(r)? },
        8 => Outcome::Children { names: get(r)?, stat: get(r)? },
        9 => Outcome::Count(get(r)?),
        10 => Outcome::Paths(get(r)?),
        11 => Outcome::Page { entries: get(r)?, has_more: get(r)? },
        12 => Outcome::MultiFailed { index: get(r)?, error: get(r)? },
        13 => Outcome::Renewed { rejected: get(r)? },
        _ => return Err(Malformed { what: "Outcome" }),
    })
}
