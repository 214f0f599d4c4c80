//! The `Usage` call scans this member's state in slices, each an `eventual` read, so that other requests run between them.

use super::{CallResult, Reason, pb};
use crate::access::{credentials_of, store_of};
use crate::tree_access::tree_of;
use crate::{NativeFrontend, rejection_status};
use bytes::Bytes;
use concur_access::{AdminScope, Caller};
use concur_base::Footprint;
use concur_base::helpers::prefix_end;
use concur_kv::usage::{SizeScan, leading_segments, lease_bytes, transaction_bytes};
use concur_kv::{Account, Kv};
use concur_kv_grpc::{denial_status, kv_error_status, namespace_response, rejection};
use concur_kv_service::StoreHandle;
use concur_node::handle::Level;
use concur_tree::{Tree, validate_path};
use concur_tree_service::TreeHandle;
use std::time::{Duration, Instant};
use tonic::{Request, Status};

const DEFAULT_LIMIT: u32 = 100;
const LIMIT_MAX: u32 = 1000;
const PREFIX_BYTES_MAX: usize = 4096;
/// A group's name is cut this far after the prefix.
const NAME_BYTES_MAX: usize = 256;
/// A slice of a tree ends at either limit.
const SLICE_NODES: usize = 4096;
const SLICE_PATH_BYTES: usize = 1 << 20;

impl NativeFrontend {
    pub(super) async fn handle_usage(&self, request: Request<pb::UsageRequest>) -> CallResult<pb::UsageResponse> {
        let tally = Tally::new(request.get_ref())?;
        let group = self.find_hosted_group(&request, &request.get_ref().namespace, None).await?;
        let (access, credentials) = (&self.shared.access, credentials_of(&request));

        let usage = if let Some(store) = store_of(&group) {
            scan_store(store, access.identify(&group, &credentials).await.map_err(denial_status)?, tally, access.timeout).await?
        } else if let Some(tree) = tree_of(&group) {
            // The scan ignores ACLs and needs no quorum, like a snapshot. An operator must also be an `admin`, whose access is recorded.
            if let Caller::Operator(_) = access.authorize_admin(&group, &credentials, AdminScope::Backup).await.map_err(denial_status)? {
                access.authorize_admin(&group, &credentials, AdminScope::Data).await.map_err(denial_status)?;
            }
            scan_tree(tree, tally, access.timeout).await?
        } else {
            let reason = format!("the namespace `{}` is a custom state machine, so only its own program knows its keys", group.name);
            return Err(rejection(Reason::Invalid, reason));
        };
        Ok(namespace_response(group.id, usage))
    }
}

async fn scan_store(store: &StoreHandle, account: Account, mut tally: Tally, timeout: Duration) -> Result<pb::UsageResponse, Status> {
    let prefix = tally.prefix.clone();
    let begin = move |kv: &Kv| {
        let other_sizes = if prefix.is_empty() { (lease_bytes(kv), transaction_bytes(kv)) } else { (0, 0) };
        let first_key = if prefix.is_empty() { &[0] } else { &prefix[..] };
        kv.auth().check_read(&account, first_key, &prefix_end(&prefix)).map(|()| other_sizes)
    };
    let (lease_bytes, transaction_bytes) = read_store(store, timeout, begin).await?.map_err(kv_error_status)?;

    let mut rest = Some(SizeScan::new(&tally.prefix));
    while let Some(scan) = rest {
        let slice = move |kv: &Kv| (scan.advance(kv, |key, size_bytes, is_live| tally.add(tally.name_of(key), size_bytes, is_live)), tally);
        (rest, tally) = read_store(store, timeout, slice).await?;
    }
    Ok(pb::UsageResponse { lease_bytes, transaction_bytes, ..tally.finish() })
}

async fn read_store<T: Send + 'static>(
    store: &StoreHandle,
    timeout: Duration,
    read: impl FnOnce(&Kv) -> T + Send + 'static,
) -> Result<T, Status> {
    let deadline = Instant::now() + timeout;
    let _permit = store.scan_permit(deadline).await.map_err(concur_kv_grpc::rejection_status)?;
    store.read(Level::Eventual, store.metadata_footprint(), deadline, read).await.map_err(concur_kv_grpc::rejection_status)
}

async fn scan_tree(tree: &TreeHandle, mut tally: Tally, timeout: Duration) -> Result<pb::UsageResponse, Status> {
    let root = match str::from_utf8(&tally.prefix).map(|path| path.trim_end_matches('/')) {
        _ if tally.separator != b'/' => return Err(rejection(Reason::Invalid, "a tree's only separator is `/`")),
        Ok("") => "/".to_owned(),
        Ok(path) if validate_path(path).is_ok() => path.to_owned(),
        _ => return Err(rejection(Reason::Invalid, "the path is invalid; name a node such as /users")),
    };
    tally.prefix = root.clone().into();

    let mut last_path = None::<String>;
    loop {
        let root = root.clone();
        let slice = move |tree: &Tree| (tally.add_nodes(tree.node_sizes(&root, last_path.as_deref())), tally);
        let read = tree.handle().read_with(Level::Eventual, Footprint::Everything, timeout, slice);
        (last_path, tally) = read.await.map_err(rejection_status)?.0;
        if last_path.is_none() {
            return Ok(tally.finish());
        }
    }
}

/// Sums sizes by group. A group's keys are adjacent, so only the last group can grow, and small ones can join the remainder early.
struct Tally {
    prefix: Bytes,
    depth: usize,
    separator: u8,
    limit: usize,
    /// At most twice `limit`. Until the end, their names lack `prefix`.
    groups: Vec<pb::UsageGroup>,
    remainder: pb::UsageGroup,
}

impl Tally {
    fn new(request: &pb::UsageRequest) -> Result<Self, Status> {
        let pb::UsageRequest { namespace: _, prefix, depth, separator, limit } = request.clone();
        if prefix.len() > PREFIX_BYTES_MAX || separator.len() > 1 || limit > LIMIT_MAX {
            let reason =
                format!("the prefix may have {PREFIX_BYTES_MAX} bytes and the separator one, and the limit is at most {LIMIT_MAX}");
            return Err(rejection(Reason::Invalid, reason));
        }

        let separator = separator.first().copied().unwrap_or(b'/');
        let limit = if limit == 0 { DEFAULT_LIMIT } else { limit } as usize;
        Ok(Self { prefix, depth: depth as usize, separator, limit, groups: Vec::new(), remainder: pb::UsageGroup::default() })
    }

    fn name_of<'k>(&self, key: &'k [u8]) -> &'k [u8] {
        let suffix = key.get(self.prefix.len()..).unwrap_or_default();
        leading_segments(&suffix[..suffix.len().min(NAME_BYTES_MAX)], self.depth, self.separator)
    }

    fn add(&mut self, name: &[u8], size_bytes: u64, is_live: bool) {
        if self.groups.last().is_none_or(|group| group.prefix != name) {
            if self.groups.len() == 2 * self.limit {
                self.keep_largest();
            }
            self.groups.push(pb::UsageGroup { prefix: Bytes::copy_from_slice(name), ..Default::default() });
        }

        let group = self.groups.last_mut().expect("the group exists or was just added");
        if is_live {
            group.key_count += 1;
            group.live_bytes += size_bytes;
        } else {
            group.history_bytes += size_bytes;
        }
    }

    /// Adds one slice of a tree. Returns its last path, unless the scan is complete.
    fn add_nodes(&mut self, nodes: impl Iterator<Item = (String, u64)>) -> Option<String> {
        let mut path_bytes = 0;
        for (count, (path, size_bytes)) in (1..).zip(nodes) {
            // Without the last separator, a node and its descendants have the same name.
            let name = self.name_of(path.as_bytes());
            self.add(name.strip_suffix(b"/").unwrap_or(name), size_bytes, true);

            path_bytes += path.len();
            if count == SLICE_NODES || path_bytes >= SLICE_PATH_BYTES {
                return Some(path);
            }
        }
        None
    }

    fn keep_largest(&mut self) {
        self.groups.sort_by_key(|group| std::cmp::Reverse(group.live_bytes + group.history_bytes));
        for group in self.groups.drain(self.limit.min(self.groups.len())..) {
            self.remainder.key_count += group.key_count;
            self.remainder.live_bytes += group.live_bytes;
            self.remainder.history_bytes += group.history_bytes;
        }
    }

    fn finish(mut self) -> pb::UsageResponse {
        self.keep_largest();
        for group in &mut self.groups {
            group.prefix = [&self.prefix[..], &group.prefix].concat().into();
        }
        pb::UsageResponse { groups: self.groups, remainder: Some(self.remainder), ..Default::default() }
    }
}
