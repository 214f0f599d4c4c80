//! The table of client-visible changes since etcd 3.5.2, with the test that covers each.

use std::pin::Pin;

use super::{auth, http_endpoints, kv, leases, members, watch};

/// One change in etcd.
pub(crate) struct Change {
    /// The pull request, issue or advisory in etcd's repository. Empty if only the release notes mention the change.
    pub(crate) reference: &'static str,
    /// The version that introduced it. For a backported change, the version in the latest release line, if known.
    pub(crate) since: &'static str,
    /// The affected API.
    pub(crate) api: &'static str,
    pub(crate) description: &'static str,
    pub(crate) coverage: Coverage,
}

/// How a change is tested in Concur.
pub(crate) enum Coverage {
    /// Covered by a test in this folder.
    Local(&'static str, fn() -> Pin<Box<dyn Future<Output = ()> + Send>>),
    /// Covered by a test elsewhere: its file, relative to the repository root, and its name.
    External(&'static str, &'static str),
    /// The change does not apply, or Concur differs, for the given reason.
    NotApplicable(&'static str),
}

macro_rules! coverage {
    (local $file:ident::$test:ident) => {
        Coverage::Local(concat!(stringify!($file), "::", stringify!($test)), || Box::pin($file::$test()))
    };
    (external $file:literal $test:ident) => {
        Coverage::External($file, stringify!($test))
    };
    (not_applicable $reason:literal) => {
        Coverage::NotApplicable($reason)
    };
}

macro_rules! changes {
    ($($since:literal $reference:literal $api:ident $description:literal => $kind:ident($($arguments:tt)+);)*) => {
        pub(crate) const CHANGES: &[Change] = &[$(
            Change { reference: $reference, since: $since, api: stringify!($api), description: $description, coverage: coverage!($kind $($arguments)+) }
        ),*];
    };
}

changes! {
    // Keys.
    "3.7.0" "12342" KV "RangeStream sends a range in chunks, all at one revision; header, count and more come with the last" => local(kv::range_stream_sends_chunks);
    "3.7.0" "12342" KV "RangeStream supports neither sorting nor revision filters" => local(kv::range_stream_rejects_sorts_and_filters);
    "3.7.0" "21791" KV "a keys-only range omits leases, unless it sorts by value" => local(kv::keys_only_omits_leases);
    "3.7.0" "21432" KV "every member validates a transaction's read revisions before the transaction writes" => local(kv::txn_checks_revisions_before_writing);
    "3.6.0" "13555" KV "an unknown sort order or target is rejected" => local(kv::invalid_sort_options_are_rejected);
    "3.6.0" "13560" KV "the client version in a request's metadata must be UTF-8" => local(kv::non_utf8_client_version_is_rejected);
    "3.6.0" "13560" Watch "the client version in a watch's metadata must be UTF-8" => local(watch::non_utf8_client_version_is_rejected);
    "3.6.0" "13435" KV "requests that add no data work while the store is full" => local(kv::full_store_allows_reads_and_deletes);
    "3.7.1" "22139" KV "puts in nested transactions count against the quota" => local(kv::full_store_allows_reads_and_deletes);
    "3.5.7" "14899" KV "a read-only transaction that fails does not stop the server" => local(kv::failed_read_only_txn_does_not_stop_the_server);
    "3.5.5" "14110" KV "a read-only transaction that the client cancels does not stop the server" => local(kv::failed_read_only_txn_does_not_stop_the_server);
    "3.5.5" "14424" KV "a single-member cluster keeps acknowledged writes" => external("tests/system/crashes.rs" crashes_cause_no_lost_writes_or_stale_reads);
    "3.6.9" "21378" KV "reads during a leader change are not stale" => external("tests/system/crashes.rs" crashes_cause_no_lost_writes_or_stale_reads);
    "3.6.9" "21417" KV "reads through a process that was paused are not stale" => external("tests/system/crashes.rs" crashes_cause_no_lost_writes_or_stale_reads);
    "3.5.3" "13854" KV "revisions and data of members agree after a crash" => external("tests/system/crashes.rs" crashes_cause_no_lost_writes_or_stale_reads);
    "unchanged" "" KV "a compaction above the current revision, or not above the compacted one, is rejected" => local(kv::compaction_revision_is_validated);
    // Watches.
    "3.6.6" "" Watch "a watch from a negative revision is rejected" => local(watch::negative_start_revision_is_rejected);
    "3.6.2" "20286" Watch "a watch from a future revision receives no earlier events or progress notifications" => local(watch::future_watch_gets_no_earlier_responses);
    "3.5.8" "15695" Watch "a requested progress notification does not overtake events" => local(watch::progress_follows_the_events);
    "3.5.13" "17566" Watch "a watch without any event gets progress notifications" => local(watch::idle_watch_gets_progress_notifications);
    "3.5.6" "14563" Watch "a failed watch creation, or the cancellation of an unknown watch, ends no other watch" => local(watch::failed_create_or_cancel_leaves_other_watches);
    "3.5.13" "17612" Watch "a deletion at the compacted revision is kept and sent to watches" => local(watch::deletion_at_the_compacted_revision_is_delivered);
    "3.6.1" "20067" Watch "a watch that is cancelled before its stream ends is counted once" => local(watch::cancelled_watch_is_counted_once);
    "3.5.8" "15515" Watch "a watch's revisions do not decrease when its member catches up from a snapshot" => external("tests/system/membership.rs" all_members_are_replaced_and_all_strategies_cycled_under_load);
    "3.6.0" "19522" Watch "no watch request over JSON stops the server" => local(http_endpoints::malformed_json_watch_does_not_stop_the_server);
    "3.7.1" "GHSA-xg4h-6gfc-h4m8" Watch "a permission for one key does not allow watching the range that begins there" => local(auth::watch_requires_read_permission);
    "3.5.6" "14547" Watch "a watch's cancel reason reports an invalid or stale token" => local(auth::watch_requires_read_permission);
    // Leases.
    "3.6.5" "20615" Lease "a revoked lease is not renewed" => local(leases::revoked_lease_is_not_renewed);
    "3.5.3" "13690" Lease "a lease can be renewed right after its grant" => local(leases::revoked_lease_is_not_renewed);
    "3.7.0" "20589" Lease "a renewal need not wait until earlier entries are applied, and is still correct" => local(leases::revoked_lease_is_not_renewed);
    "3.6.0" "13676" Lease "a lease may have a negative id" => local(leases::negative_lease_ids_are_accepted);
    "unchanged" "" Lease "a TTL below the minimum is raised to it; one above 9,000,000,000 s is rejected" => local(leases::lease_ttl_is_bounded);
    "3.5.9" "15815" Lease "only a user who may read all keys of a lease gets their names" => local(auth::lease_keys_require_read_permission);
    "3.6.0" "13508" Lease "a lease's remaining TTL can survive a leader change" => not_applicable("it always does: leases expire by a replicated clock, which pauses while there is no quorum");
    "3.5.13" "17425" Lease "a former leader revokes no lease" => not_applicable("a lease expires through a committed command, which each replica checks against the remaining TTL when it applies it");
    "3.7.0" "20492" Lease "a leader under load prioritises lease expiry" => not_applicable("the leader proposes expiries itself, outside the queue of client requests");
    // Members.
    "3.6.0" "15261" Cluster "MemberList can be served from the member's local state" => local(members::member_list_supports_both_read_modes);
    "3.6.1" "20051" Cluster "a request that names an unknown member does not stop the server" => local(members::unknown_members_and_bad_urls_are_rejected);
    "3.5.7" "15096" Cluster "a learner that never started is not promoted" => external("crates/frontends/concur-server/tests/integration/errors.rs" every_etcd_error_is_triggered_or_unreachable);
    "by 3.7" "" Cluster "a learner rejects requests with FailedPrecondition instead of Unavailable" => external("crates/frontends/concur-server/tests/integration/errors.rs" every_etcd_error_is_triggered_or_unreachable);
    "3.6.11" "21667" Cluster "a member can be added while another is down, if there is a quorum" => not_applicable("the change needs a quorum of the voters before and after it; a member that is down does not matter");
    "3.6.6" "20874" Cluster "a member can be promoted through a follower, with auth enabled too" => not_applicable("the receiving member checks the user; the leader does not check the forwarded change again");
    "3.6.0" "13377" Cluster "an option limits the number of learners" => not_applicable("the number of learners is unlimited; the option is accepted and ignored");
    // Maintenance.
    "3.6.0" "13773" Maintenance "Status reports the storage version" => local(members::status_reports_versions_quota_and_alarms);
    "3.6.0" "19471" Maintenance "Status reports whether the cluster is being downgraded" => local(members::status_reports_versions_quota_and_alarms);
    "3.6.0" "17877" Maintenance "Status reports the quota" => local(members::status_reports_versions_quota_and_alarms);
    "3.6.6" "20790" Maintenance "Status reports the quota that a flag sets" => local(members::status_reports_the_configured_quota);
    "3.6.0" "14537" Maintenance "HashKV reports the revision that it hashed up to" => local(kv::hash_kv_reports_its_revision);
    "3.6.0" "" Maintenance "each Snapshot chunk has the storage version" => external("tests/system/etcd_snapshots.rs" members_restored_from_an_etcd_snapshot_agree);
    "3.6.0" "11715" Maintenance "Downgrade validates a downgrade" => local(members::downgrade_target_is_validated);
    "3.6.0" "11715" Maintenance "Downgrade performs a downgrade" => not_applicable("rejected, because no Concur format depends on etcd's version; use a snapshot to move to an older etcd");
    "3.5.0" "13084" Maintenance "an alarm without a type cannot be raised" => local(members::alarm_without_a_type_is_ignored);
    "3.5.2" "13476" Maintenance "excluding an alarm from the health check excludes it for all members that raised it" => local(members::health_exclusion_covers_every_members_alarm);
    "3.5.5" "14272" Maintenance "a corruption alarm names the corrupt member" => not_applicable("a member with different data gets the alarm DIVERGED, which `concur status` reports; only a client raises CORRUPT");
    "3.5.5" "14419" Maintenance "listing alarms writes nothing that would keep a member from restarting" => not_applicable("listing alarms is a read");
    "3.6.5" "20650" Maintenance "a defragmentation does not run during a snapshot" => external("tests/system/etcd_snapshots.rs" requests_succeed_during_defragmentation_and_snapshot);
    "3.6.0" "14039" Maintenance "members compare their hashes at compacted revisions" => not_applicable("not visible to clients; use HashKV to compare members");
    "3.6.16" "22637" Maintenance "Hash does not run while a snapshot is installed" => not_applicable("one thread applies commands, hashes and installs snapshots");
    // Users.
    "3.7.0" "20802" Auth "any client may query whether auth is enabled" => local(auth::auth_status_needs_no_token);
    "3.6.11" "21681" Auth "a put in a transaction returns the previous value only to a user who may read it" => local(auth::txn_put_checks_prev_kv_and_lease_permissions);
    "3.6.11" "21685" Auth "a put in a transaction may attach a lease only if the user may write all its keys" => local(auth::txn_put_checks_prev_kv_and_lease_permissions);
    "3.6.9" "GHSA-rfx7-8w68-q57q" Auth "permissions of nested transactions are checked too" => local(auth::nested_txn_permissions_are_checked);
    "3.6.9" "GHSA-q8m4-xhhv-38mg" Auth "requests about leases, members, alarms and compaction need a user" => local(auth::every_call_requires_a_user);
    "3.6.0" "14663" Auth "maintenance needs the role root" => local(auth::maintenance_requires_root);
    "3.5.10" "16241" Auth "tokens are ignored while auth is disabled" => local(auth::tokens_are_ignored_while_auth_is_disabled);
    "3.5.8" "15619" Auth "a permission with an empty key range is rejected" => local(auth::permission_on_empty_range_is_rejected);
    "3.5.0" "13086" Auth "a grant request without a permission is rejected" => local(auth::permission_on_empty_range_is_rejected);
    "3.7.0" "21929" Auth "tokens are accepted in plain HTTP headers" => local(auth::token_is_accepted_in_either_header);
    "3.5.8" "15676" Auth "a token without a user or a revision is rejected" => external("crates/services/concur-kv-service/src/auth/jwt.rs" forged_and_expired_tokens_are_rejected);
    "3.5.5" "14409" Auth "users survive a restart" => external("tests/system/single_node.rs" users_survive_kill_and_must_reauthenticate);
    "3.5.6" "14648" Auth "users reach a member that catches up from a snapshot" => external("crates/machines/concur-kv/tests/integration/auth.rs" users_and_roles_are_stored_and_affect_the_digest);
    "3.5.8" "15653" Auth "a password is removed from the request once it is checked" => not_applicable("only the hash of a password is proposed; no log contains a password");
    "3.5.26" "20942" Auth "logs contain no tokens" => not_applicable("tokens and passwords are not logged");
    // HTTP endpoints and the JSON gateway.
    "3.5.11" "17039" HTTP "/livez and /readyz list their checks; each check has a path, and some can be excluded" => local(http_endpoints::livez_and_readyz_list_their_checks);
    "3.5.11" "17039" HTTP "a corrupt member is live, and not ready" => local(http_endpoints::corrupt_member_is_live_but_not_ready);
    "3.6.0" "13399" HTTP "/health?serializable=true checks only the local member" => local(http_endpoints::serializable_health_checks_only_the_member);
    "unchanged" "" HTTP "health and version accept only GET" => local(http_endpoints::health_and_version_accept_only_get);
    "3.6.0" "13772" HTTP "/version reports the storage version" => local(http_endpoints::version_includes_the_storage_version);
    "3.6.0" "" HTTP "the v2 API is removed" => local(http_endpoints::v2_api_is_not_served);
    "3.5.10" "16490" HTTP "Hash and HashKV have separate paths" => local(http_endpoints::hash_and_hash_kv_have_separate_paths);
    "3.6.0" "16595" HTTP "JSON errors have `code` and `message`" => local(http_endpoints::json_errors_have_code_and_message);
    "unchanged" "" HTTP "election requests without a leader key do not stop the server" => local(http_endpoints::election_calls_without_a_leader_key_are_rejected);
    "3.6.0" "13565" HTTP "peer listeners do not serve clients" => not_applicable("peer listeners speak only Concur's own protocol");
    "3.5.8" "15589" HTTP "plain HTTP can have separate listeners" => not_applicable("`--listen-client-http-urls` adds listeners, each of which serves HTTP and gRPC");
    "3.5.8" "15452" HTTP "streams of one connection do not starve each other" => not_applicable("Concur uses another HTTP/2 library; `watch.rs` tests a stream of thousands of watchers");
    "3.5.10" "16790" HTTP "an HTTP/2 request with a `connection` header is rejected" => not_applicable("HTTP/2 forbids it, and the HTTP/2 library resets such a stream");
    "3.7.1" "22143" HTTP "a client that sends no headers is disconnected" => external("crates/frontends/concur-server/tests/integration/limits.rs" incomplete_headers_time_out);
    "3.7.1" "22141" HTTP "a client that does not finish a TLS handshake is disconnected" => external("crates/runtime/concur-tls/tests/integration/tls.rs" stalled_handshakes_do_not_block_other_clients);
    "3.7.1" "22147" HTTP "responses between members are bounded" => not_applicable("members speak Concur's own protocol, whose frames are bounded");
    "3.6.0" "14169" HTTP "an option limits the streams per connection" => external("crates/frontends/concur-server/tests/integration/limits.rs" streams_of_one_connection_are_bounded);
    "3.7.0" "22024" HTTP "a listener does not start with a revoked certificate" => external("crates/runtime/concur-tls/tests/integration/tls.rs" allowed_names_and_revocation_are_enforced);
    "3.5.8" "15483" HTTP "the TLS versions can be restricted" => external("tests/system/tls.rs" tls_and_plaintext_listeners_coexist);
    "3.7.0" "19760" HTTP "clients can connect over Unix sockets" => not_applicable("`unix://PATH` and `unixs://PATH` are accepted like any other address");
    // Metrics.
    "3.6.0" "13371" Metrics "etcd_disk_defrag_inflight, etcd_debugging_server_alarms, etcd_server_range_duration_seconds, etcd_server_feature_enabled" => not_applicable("missing: grpc_server_* counts the calls; Status and the health check report alarms");
    "3.7.0" "21038" Metrics "etcd_server_request_duration_seconds, and the send durations of watch streams" => not_applicable("missing: they describe etcd's internals");
    // The server binary, the libraries and the tools.
    "3.6.0" "" Binary "the flags of the v2 API and its proxy are removed" => external("crates/concur-cli/src/start/etcd/flags.rs" ignored_flags_warn_and_unsupported_flags_fail);
    "3.7.0" "19959" Binary "flags that begin with `--experimental-` are removed" => external("crates/concur-cli/src/start/etcd/flags.rs" ignored_flags_warn_and_unsupported_flags_fail);
    "3.6.0" "13635" Binary "members can find each other by a discovery service (`--discovery-*`)" => not_applicable("rejected: list the members explicitly");
    "3.6.0" "15408" Binary "the log is snapshotted more often (`--snapshot-count`)" => not_applicable("internal to etcd; the flag is accepted and ignored");
    "3.7.0" "20187" Binary "the v2 store is no longer read" => not_applicable("Concur does not run on etcd's data directories; `concur import etcd` imports their data");
    "3.6.17" "22686" Binary "`--force-new-cluster` removes the other members cleanly" => not_applicable("use the command `concur recover`");
    "3.6.0" "13133" Tools "commands, flags and output of etcdctl and etcdutl" => not_applicable("affects only those tools; every version of them works with Concur");
    "3.6.0" "15274" Tools "clientv3, the Go packages, the proxy, container images, compilers and libraries" => not_applicable("affects only clients and etcd's build");
}
