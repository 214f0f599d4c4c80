//! The table of allowed differences between etcd's and Concur's responses, with the reason for each.
//!
//! Before two responses are compared, each rule removes the parts that clients cannot rely on. A rule names the etcd version that needs it.
//! Everything else must match byte for byte.

use crate::call::Call;
use crate::server::Reply;
use crate::symbolic::{ASSIGNED_LEASE, Bindings};
use concur_proto::etcdserverpb as pb;
use concur_proto::mvccpb::KeyValue;
use pb::range_request::{SortOrder, SortTarget};
use pb::request_op::Request;
use pb::response_op::Response;

/// The allowed difference in a lease's remaining TTL, because the servers are not queried at the same instant.
const TTL_DIFFERENCE_MAX_S: i64 = 60;
/// The largest input for which Go's `sort.Sort` is stable.
const GO_STABLE_SORT_LEN_MAX: i64 = 12;

/// The number of keys in the first chunk of etcd's streamed ranges.
const FIRST_CHUNK_KEYS: usize = 10;

/// The two replies to one call, each with its server's bindings.
pub(crate) struct ReplyPair<'a> {
    pub(crate) etcd_version: &'a str,
    pub(crate) call: &'a Call,
    pub(crate) reference: (&'a mut Reply, &'a Bindings),
    pub(crate) subject: (&'a mut Reply, &'a Bindings),
}

/// An allowed difference.
pub(crate) struct Rule {
    pub(crate) name: &'static str,
    pub(crate) reason: &'static str,
    /// The prefix of the etcd versions that need the rule, or `all`.
    pub(crate) etcd_version: &'static str,
    apply: fn(&mut ReplyPair<'_>),
}

/// All allowed differences.
pub(crate) const RULES: &[Rule] = &[
    Rule {
        name: "identity",
        reason: "the cluster ID, member ID and term are specific to each cluster",
        etcd_version: "all",
        apply: clear_identity,
    },
    Rule {
        name: "assigned-lease-ids",
        reason: "server-assigned lease IDs are random; the n-th ID on one server corresponds to the n-th on the other",
        etcd_version: "all",
        apply: symbolise_assigned_leases,
    },
    Rule {
        name: "remaining-ttl",
        reason: "a lease's remaining TTL depends on the time of the request",
        etcd_version: "all",
        apply: equalise_remaining_ttl,
    },
    Rule {
        name: "leases-in-any-order",
        reason: "leases are listed by remaining TTL in nanoseconds, so two leases granted together may appear in either order",
        etcd_version: "all",
        apply: sort_leases,
    },
    Rule {
        name: "lease-keys-in-any-order",
        reason: "etcd lists the keys of a lease in the order of a Go map",
        etcd_version: "all",
        apply: sort_lease_keys,
    },
    Rule {
        name: "ties-in-any-order",
        reason: "Go's sort.Sort is unstable for more than 12 results, so ties may appear in any order or be cut off by the limit",
        etcd_version: "all",
        apply: normalise_ties,
    },
    Rule {
        name: "sorted-range-streams",
        reason: "a streamed range with a sort target but no order resumes and counts from the last key of a sorted chunk, so the rest is arbitrary",
        etcd_version: "3.7",
        apply: clear_sorted_stream,
    },
    Rule {
        name: "keys-only-without-lease",
        reason: "since 3.6, a keys-only range omits the lease unless it sorts by value; earlier versions include it",
        etcd_version: "3.4",
        apply: clear_keys_only_leases,
    },
    Rule {
        name: "first-error",
        reason: "if a transaction has two errors, 3.4 reports those of its puts first; later versions check the operations in order",
        etcd_version: "3.4",
        apply: equalise_first_error,
    },
];

/// Returns whether a watch may miss deletes at the compacted revision: etcd 3.4 removes those tombstones, while later versions keep them.
pub(crate) fn drops_tombstones_at_compaction(etcd_version: &str) -> bool {
    etcd_version.starts_with("3.4")
}

/// Returns whether etcd rejects a watch with a negative start revision. etcd 3.4 treats it as compacted but still creates the watcher.
pub(crate) fn rejects_negative_start_revision(etcd_version: &str) -> bool {
    !etcd_version.starts_with("3.4")
}

/// Calls that are withheld or altered, with the reasons. Most would crash etcd or leave it in an inconsistent state.
pub(crate) const EXCLUDED_CALLS: &[(&str, &str)] = &[
    (
        "put-after-delete",
        "a transaction may put a key that it deleted with an open-ended range. If the put keeps the value or lease, etcd 3.4 and 3.7 crash \
         (index out of range); if the store is compacted at that revision, 3.7 loses the key and crashes on reading it (no revision pair)",
    ),
    (
        "cancel-by-compaction",
        "in etcd, a watcher cancelled by compaction keeps its ID and suppresses progress until the client cancels it, so the cancel is sent immediately, as etcd's client does",
    ),
    (
        "assigned-lease-order",
        "etcd's assigned lease IDs increase within one member but are unordered across members; Concur's are unordered. Transactions \
         therefore compare assigned IDs only for equality",
    ),
    ("range-stream", "etcd supports it only since 3.7"),
    ("undefined-sort", "etcd 3.4 ignores an undefined sort order and crashes on an undefined sort target"),
    ("negative-start", "etcd 3.4 treats a negative start revision as compacted, so none is sent to it"),
    ("early-progress", "etcd 3.4, unlike 3.7, responds to a progress request while a watcher on the stream lags, so none is sent to it"),
];

/// Applies all relevant rules to both replies.
pub(crate) fn normalise(mut pair: ReplyPair<'_>) {
    for rule in RULES.iter().filter(|rule| rule.etcd_version == "all" || pair.etcd_version.starts_with(rule.etcd_version)) {
        (rule.apply)(&mut pair);
    }
}

/// Formats the rules and the excluded calls as a table.
pub(crate) fn format_rules() -> String {
    let rules = RULES.iter().map(|rule| format!("{:<26} etcd {:<4} {}\n", rule.name, rule.etcd_version, rule.reason));
    rules.chain(EXCLUDED_CALLS.iter().map(|(name, reason)| format!("{name:<26} not sent  {reason}\n"))).collect()
}

fn for_both_replies(pair: &mut ReplyPair<'_>, mut normalise_reply: impl FnMut(&mut Reply, &Bindings)) {
    normalise_reply(pair.reference.0, pair.reference.1);
    normalise_reply(pair.subject.0, pair.subject.1);
}

fn clear_identity(pair: &mut ReplyPair<'_>) {
    let clear_header = |header: &mut Option<pb::ResponseHeader>| {
        if let Some(header) = header {
            (header.cluster_id, header.member_id, header.raft_term) = (0, 0, 0);
        }
    };
    for_both_replies(pair, |reply, _| match reply {
        Reply::Range(response) => clear_header(&mut response.header),
        Reply::Put(response) => clear_header(&mut response.header),
        Reply::Delete(response) => clear_header(&mut response.header),
        Reply::Txn(response) => clear_header(&mut response.header),
        Reply::Compact(response) => clear_header(&mut response.header),
        Reply::Grant(response) => clear_header(&mut response.header),
        Reply::Revoke(response) => clear_header(&mut response.header),
        Reply::TimeToLive(response) => clear_header(&mut response.header),
        Reply::KeepAlive(response) => clear_header(&mut response.header),
        Reply::Leases(response) => clear_header(&mut response.header),
        Reply::Watch(..) | Reply::Rejected(..) | Reply::Violation(_) => {}
    });
}

fn symbolise_assigned_leases(pair: &mut ReplyPair<'_>) {
    let is_server_assigned = matches!(pair.call, Call::GrantLease(grant) if grant.id == 0);
    for_both_replies(pair, |reply, bindings| match reply {
        Reply::Range(response) => symbolise_leases(&mut response.kvs, bindings),
        Reply::Put(response) => symbolise_leases(&mut response.prev_kv, bindings),
        Reply::Delete(response) => symbolise_leases(&mut response.prev_kvs, bindings),
        Reply::Txn(response) => symbolise_leases_in_txn(response, bindings),
        Reply::Grant(response) if is_server_assigned && response.id > 0 => {
            response.id = ASSIGNED_LEASE + bindings.assigned_leases.len() as i64
        }
        Reply::TimeToLive(response) => response.id = bindings.symbolic_lease(response.id),
        Reply::KeepAlive(response) => response.id = bindings.symbolic_lease(response.id),
        Reply::Leases(response) => response.leases.iter_mut().for_each(|lease| lease.id = bindings.symbolic_lease(lease.id)),
        _ => {}
    });
}

fn symbolise_leases<'a>(kvs: impl IntoIterator<Item = &'a mut KeyValue>, bindings: &Bindings) {
    kvs.into_iter().for_each(|kv| kv.lease = bindings.symbolic_lease(kv.lease));
}

fn symbolise_leases_in_txn(txn: &mut pb::TxnResponse, bindings: &Bindings) {
    for op in &mut txn.responses {
        match &mut op.response {
            Some(Response::ResponseRange(range)) => symbolise_leases(&mut range.kvs, bindings),
            Some(Response::ResponsePut(put)) => symbolise_leases(&mut put.prev_kv, bindings),
            Some(Response::ResponseDeleteRange(delete)) => symbolise_leases(&mut delete.prev_kvs, bindings),
            Some(Response::ResponseTxn(inner)) => symbolise_leases_in_txn(inner, bindings),
            None => {}
        }
    }
}

fn equalise_remaining_ttl(pair: &mut ReplyPair<'_>) {
    if let (Reply::TimeToLive(reference), Reply::TimeToLive(subject)) = (&*pair.reference.0, &mut *pair.subject.0)
        && reference.ttl > 0
        && reference.ttl.abs_diff(subject.ttl) <= TTL_DIFFERENCE_MAX_S as u64
    {
        subject.ttl = reference.ttl;
    }
}

fn clear_sorted_stream(pair: &mut ReplyPair<'_>) {
    let is_sorted_stream = matches!(pair.call, Call::RangeStream(request) if request.sort_target != SortTarget::Key as i32);
    let has_more_chunks = |reply: &Reply| matches!(reply, Reply::Range(response) if response.more || response.kvs.len() > FIRST_CHUNK_KEYS);
    if is_sorted_stream && (has_more_chunks(pair.reference.0) || has_more_chunks(pair.subject.0)) {
        for_both_replies(pair, |reply, _| {
            if let Reply::Range(response) = reply {
                (response.count, response.more) = (0, false);
                response.kvs.clear();
            }
        });
    }
}

fn clear_keys_only_leases(pair: &mut ReplyPair<'_>) {
    let call = pair.call;
    for_both_replies(pair, |reply, _| match (call, reply) {
        (Call::Range(request), Reply::Range(response)) => clear_leases(request, response),
        (Call::Txn(request), Reply::Txn(response)) => clear_leases_in_txn(request, response),
        _ => {}
    });
}

fn equalise_first_error(pair: &mut ReplyPair<'_>) {
    let is_state_dependent_error = |text: &str| {
        ["lease not found", "key not found", "has been compacted", "is a future revision"].iter().any(|suffix| text.ends_with(suffix))
    };
    if let (Call::Txn(_), Reply::Rejected(code, text), Reply::Rejected(other_code, other_text)) =
        (pair.call, &*pair.reference.0, &mut *pair.subject.0)
        && is_state_dependent_error(text)
        && is_state_dependent_error(other_text)
    {
        (*other_code, *other_text) = (*code, text.clone());
    }
}

fn clear_leases(request: &pb::RangeRequest, response: &mut pb::RangeResponse) {
    if request.keys_only && request.sort_target != SortTarget::Value as i32 {
        response.kvs.iter_mut().for_each(|kv| kv.lease = 0);
    }
}

fn clear_leases_in_txn(request: &pb::TxnRequest, response: &mut pb::TxnResponse) {
    let branch = if response.succeeded { &request.success } else { &request.failure };
    for (op, reply) in branch.iter().zip(&mut response.responses) {
        match (&op.request, &mut reply.response) {
            (Some(Request::RequestRange(request)), Some(Response::ResponseRange(response))) => clear_leases(request, response),
            (Some(Request::RequestTxn(request)), Some(Response::ResponseTxn(response))) => clear_leases_in_txn(request, response),
            _ => {}
        }
    }
}

fn sort_leases(pair: &mut ReplyPair<'_>) {
    for_both_replies(pair, |reply, _| {
        if let Reply::Leases(response) = reply {
            response.leases.sort_by_key(|lease| lease.id);
        }
    });
}

fn sort_lease_keys(pair: &mut ReplyPair<'_>) {
    for_both_replies(pair, |reply, _| {
        if let Reply::TimeToLive(response) = reply {
            response.keys.sort();
        }
    });
}

fn normalise_ties(pair: &mut ReplyPair<'_>) {
    let call = pair.call;
    for_both_replies(pair, |reply, _| match (call, reply) {
        (Call::Range(request), Reply::Range(response)) => order_ties(request, response),
        (Call::Txn(request), Reply::Txn(response)) => order_ties_in_txn(request, response),
        _ => {}
    });
}

fn order_ties_in_txn(request: &pb::TxnRequest, response: &mut pb::TxnResponse) {
    let branch = if response.succeeded { &request.success } else { &request.failure };
    for (op, reply) in branch.iter().zip(&mut response.responses) {
        match (&op.request, &mut reply.response) {
            (Some(Request::RequestRange(request)), Some(Response::ResponseRange(response))) => order_ties(request, response),
            (Some(Request::RequestTxn(request)), Some(Response::ResponseTxn(response))) => order_ties_in_txn(request, response),
            _ => {}
        }
    }
}

/// Sorts ties by key. If the limit cut off the last group of ties, that group's keys are cleared.
fn order_ties(request: &pb::RangeRequest, response: &mut pb::RangeResponse) {
    let (order, target) = (SortOrder::try_from(request.sort_order), SortTarget::try_from(request.sort_target));
    if response.count <= GO_STABLE_SORT_LEN_MAX || target == Ok(SortTarget::Key) || order.is_err() {
        return;
    }
    // If values were omitted, all results tie here and their order is not checked.
    let sort_key = |kv: &KeyValue| match target {
        Ok(SortTarget::Version) => kv.version.to_be_bytes().to_vec(),
        Ok(SortTarget::Create) => kv.create_revision.to_be_bytes().to_vec(),
        Ok(SortTarget::Mod) => kv.mod_revision.to_be_bytes().to_vec(),
        _ => kv.value.to_vec(),
    };
    let mut ties: Vec<Vec<KeyValue>> = Vec::new();
    for kv in std::mem::take(&mut response.kvs) {
        match ties.last_mut().filter(|tie| sort_key(&tie[0]) == sort_key(&kv)) {
            Some(tie) => tie.push(kv),
            None => ties.push(vec![kv]),
        }
    }
    let last_index = ties.len().saturating_sub(1);
    for (index, mut tie) in ties.into_iter().enumerate() {
        tie.sort_by(|a, b| a.key.cmp(&b.key));
        if index == last_index && response.more {
            tie = tie
                .iter()
                .map(|kv| KeyValue {
                    value: if target == Ok(SortTarget::Value) { kv.value.clone() } else { Default::default() },
                    ..Default::default()
                })
                .collect();
        }
        response.kvs.extend(tie);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn assert_match(call: &Call, reference: Reply, subject: Reply, should_match: bool) {
        assert_match_for_version("3.7.3", call, reference, subject, should_match);
    }

    fn assert_match_for_version(etcd_version: &str, call: &Call, mut reference: Reply, mut subject: Reply, should_match: bool) {
        let bindings = Bindings { current_revision: 9, compacted_revision: 0, assigned_leases: vec![111] };
        let other = Bindings { assigned_leases: vec![222], ..bindings.clone() };
        normalise(ReplyPair { etcd_version, call, reference: (&mut reference, &bindings), subject: (&mut subject, &other) });
        assert_eq!(reference == subject, should_match, "{reference:?}\n{subject:?}");
    }

    fn header(cluster_id: u64, revision: i64) -> Option<pb::ResponseHeader> {
        Some(pb::ResponseHeader { cluster_id, member_id: cluster_id + 1, raft_term: cluster_id + 2, revision })
    }

    #[test]
    fn identity_may_differ_but_revision_may_not() {
        let call = Call::Leases;
        let reply = |cluster, revision| Reply::Leases(pb::LeaseLeasesResponse { header: header(cluster, revision), leases: vec![] });
        assert_match(&call, reply(1, 5), reply(2, 5), true);
        assert_match(&call, reply(1, 5), reply(1, 6), false);
    }

    #[test]
    fn only_server_assigned_lease_ids_may_differ() {
        let leases = |ids: &[i64]| {
            let leases = ids.iter().map(|&id| pb::LeaseStatus { id }).collect();
            Reply::Leases(pb::LeaseLeasesResponse { header: None, leases })
        };
        assert_match(&Call::Leases, leases(&[111]), leases(&[222]), true);
        assert_match(&Call::Leases, leases(&[111]), leases(&[223]), false);
        assert_match(&Call::Leases, leases(&[5]), leases(&[6]), false);
        let put = |lease| {
            let kv = KeyValue { lease, ..Default::default() };
            Reply::Put(pb::PutResponse { header: None, prev_kv: Some(kv) })
        };
        assert_match(&Call::Put(pb::PutRequest::default()), put(111), put(222), true);
        assert_match(&Call::Put(pb::PutRequest::default()), put(1), put(2), false);
        let grant = |id| Reply::Grant(pb::LeaseGrantResponse { id, ttl: 600, ..Default::default() });
        assert_match(&Call::GrantLease(pb::LeaseGrantRequest { id: 0, ttl: 600 }), grant(31), grant(32), true);
        assert_match(&Call::GrantLease(pb::LeaseGrantRequest { id: 31, ttl: 600 }), grant(31), grant(32), false);
        assert_match(&Call::GrantLease(pb::LeaseGrantRequest { id: 0, ttl: 600 }), grant(31), grant(-32), false);
    }

    #[test]
    fn remaining_ttl_may_differ_slightly_for_live_leases() {
        let call = Call::TimeToLive(pb::LeaseTimeToLiveRequest::default());
        let ttl_reply = |ttl| Reply::TimeToLive(pb::LeaseTimeToLiveResponse { ttl, ..Default::default() });
        assert_match(&call, ttl_reply(599), ttl_reply(600), true);
        assert_match(&call, ttl_reply(599), ttl_reply(300), false);
        assert_match(&call, ttl_reply(-1), ttl_reply(1), false);
    }

    #[test]
    fn order_of_leases_and_lease_keys_is_ignored() {
        let leases = |ids: &[i64]| {
            let leases = ids.iter().map(|&id| pb::LeaseStatus { id }).collect();
            Reply::Leases(pb::LeaseLeasesResponse { header: None, leases })
        };
        assert_match(&Call::Leases, leases(&[1, 2]), leases(&[2, 1]), true);
        assert_match(&Call::Leases, leases(&[1, 2]), leases(&[2, 2]), false);
        let call = Call::TimeToLive(pb::LeaseTimeToLiveRequest::default());
        let keys = |keys: &[&'static str]| {
            let keys = keys.iter().map(|key| Bytes::from_static(key.as_bytes())).collect();
            Reply::TimeToLive(pb::LeaseTimeToLiveResponse { keys, ..Default::default() })
        };
        assert_match(&call, keys(&["a", "b"]), keys(&["b", "a"]), true);
        assert_match(&call, keys(&["a", "b"]), keys(&["a"]), false);
    }

    #[test]
    fn tie_order_is_ignored_in_large_results() {
        let kv = |key: &'static str, version| KeyValue { key: Bytes::from_static(key.as_bytes()), version, ..Default::default() };
        let reply = |count, more, kvs: &[KeyValue]| Reply::Range(pb::RangeResponse { header: None, kvs: kvs.to_vec(), more, count });
        let call = Call::Range(pb::RangeRequest { sort_target: SortTarget::Version as i32, sort_order: 1, ..Default::default() });
        let (a, b, c) = (kv("a", 1), kv("b", 1), kv("c", 2));
        assert_match(
            &call,
            reply(13, false, &[a.clone(), b.clone(), c.clone()]),
            reply(13, false, &[b.clone(), a.clone(), c.clone()]),
            true,
        );
        assert_match(&call, reply(12, false, &[a.clone(), b.clone()]), reply(12, false, &[b.clone(), a.clone()]), false);
        assert_match(&call, reply(13, false, &[a.clone(), c.clone()]), reply(13, false, &[c.clone(), a.clone()]), false);
        assert_match(&call, reply(13, true, std::slice::from_ref(&a)), reply(13, true, std::slice::from_ref(&b)), true);
        assert_match(&call, reply(13, false, std::slice::from_ref(&a)), reply(13, false, std::slice::from_ref(&b)), false);
        let by_key = Call::Range(pb::RangeRequest { sort_order: 2, ..Default::default() });
        assert_match(&by_key, reply(13, false, &[a.clone(), b.clone()]), reply(13, false, &[b, a]), false);
    }

    #[test]
    fn multi_chunk_sorted_stream_is_not_compared() {
        let reply = |more, count| Reply::Range(pb::RangeResponse { more, count, ..Default::default() });
        let stream_sorted_by = |sort_target| Call::RangeStream(pb::RangeRequest { sort_target, ..Default::default() });
        assert_match(&stream_sorted_by(2), reply(true, 6), reply(true, 4), true);
        assert_match(&stream_sorted_by(2), reply(false, 6), reply(false, 4), false);
        assert_match(&stream_sorted_by(0), reply(true, 6), reply(true, 4), false);
    }

    #[test]
    fn etcd_3_4_may_return_leases_in_keys_only_ranges() {
        let reply = |lease| {
            let kvs = vec![KeyValue { lease, ..Default::default() }];
            Reply::Range(pb::RangeResponse { kvs, ..Default::default() })
        };
        let keys_only = Call::Range(pb::RangeRequest { keys_only: true, ..Default::default() });
        assert_match_for_version("3.4.23", &keys_only, reply(7), reply(0), true);
        assert_match_for_version("3.7.3", &keys_only, reply(7), reply(0), false);
        assert_match_for_version("3.4.23", &Call::Range(pb::RangeRequest::default()), reply(7), reply(0), false);
    }

    #[test]
    fn etcd_3_4_may_report_a_different_first_error() {
        let rejection = |text: &str| Reply::Rejected(tonic::Code::NotFound, format!("etcdserver: {text}"));
        let call = Call::Txn(pb::TxnRequest::default());
        assert_match_for_version(
            "3.4.23",
            &call,
            rejection("requested lease not found"),
            rejection("mvcc: required revision has been compacted"),
            true,
        );
        assert_match_for_version(
            "3.7.3",
            &call,
            rejection("requested lease not found"),
            rejection("mvcc: required revision has been compacted"),
            false,
        );
        assert_match_for_version("3.4.23", &call, rejection("requested lease not found"), rejection("request is too large"), false);
        assert!(drops_tombstones_at_compaction("3.4.23") && !drops_tombstones_at_compaction("3.7.3"));
        assert!(rejects_negative_start_revision("3.7.3") && !rejects_negative_start_revision("3.4.23"));
    }

    #[test]
    fn rule_names_are_unique() {
        let names: std::collections::BTreeSet<_> = RULES.iter().map(|rule| rule.name).collect();
        assert_eq!(names.len(), RULES.len());
        assert_eq!(format_rules().lines().count(), RULES.len() + EXCLUDED_CALLS.len());
    }
}
