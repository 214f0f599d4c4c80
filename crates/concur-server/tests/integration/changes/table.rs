//! The list: what changed since etcd 3.5.2 that a client can see, and where that is shown.

use std::pin::Pin;

use super::{guard, kv, leases, members, pages, watch};

/// One change.
pub(crate) struct Change {
    /// Its source: a pull request, an issue or an advisory of etcd's repository; empty if only a release mentions it.
    pub(crate) at: &'static str,
    /// Since which version; of those that came to several lines the last line's, where it is known.
    pub(crate) since: &'static str,
    /// What it concerns.
    pub(crate) api: &'static str,
    pub(crate) what: &'static str,
    pub(crate) how: How,
}

/// What became of it here.
pub(crate) enum How {
    /// A test of this folder provokes it.
    Here(&'static str, fn() -> Pin<Box<dyn Future<Output = ()> + Send>>),
    /// A test elsewhere does: its file, from the root of the repository, and its name.
    There(&'static str, &'static str),
    /// It cannot concern Concur, or is not so here: why.
    Not(&'static str),
}

macro_rules! how {
    (here $file:ident::$test:ident) => {
        How::Here(concat!(stringify!($file), "::", stringify!($test)), || Box::pin($file::$test()))
    };
    (there $file:literal $test:ident) => {
        How::There($file, stringify!($test))
    };
    (not $why:literal) => {
        How::Not($why)
    };
}

macro_rules! changes {
    ($($since:literal $at:literal $api:ident $what:literal => $kind:ident($($how:tt)+);)*) => {
        pub(crate) const CHANGES: &[Change] = &[$(
            Change { at: $at, since: $since, api: stringify!($api), what: $what, how: how!($kind $($how)+) }
        ),*];
    };
}

changes! {
    // Keys.
    "3.7.0" "12342" KV "RangeStream sends a range in chunks, all at one revision; header, count and more come with the last" => here(kv::streams_a_range);
    "3.7.0" "12342" KV "RangeStream takes no sorts and no filters by revision" => here(kv::streams_no_sorted_range);
    "3.7.0" "21791" KV "a range of keys only leaves their leases out, unless it sorts by value" => here(kv::leaves_leases_out_of_keys_only);
    "3.7.0" "21432" KV "the revisions that a transaction reads at are checked before it writes, by every member alike" => here(kv::judges_revisions_before_a_transaction_writes);
    "3.6.0" "13555" KV "an unknown sort order or target is refused" => here(kv::refuses_sorts_that_are_not_there);
    "3.6.0" "13560" KV "the client version in a request's metadata must be text" => here(kv::refuses_a_version_that_is_no_text);
    "3.6.0" "13560" Watch "the client version in a watch's metadata must be text" => here(watch::refuses_a_version_that_is_no_text);
    "3.6.0" "13435" KV "requests that write nothing work while the store is full" => here(kv::keeps_what_does_not_write_while_full);
    "3.7.1" "22139" KV "puts in nested transactions count as space" => here(kv::keeps_what_does_not_write_while_full);
    "3.5.7" "14899" KV "a read-only transaction that fails does not stop the server" => here(kv::survives_reads_that_fail);
    "3.5.5" "14110" KV "a read-only transaction whose client gives up does not stop the server" => here(kv::survives_reads_that_fail);
    "3.5.5" "14424" KV "a cluster of one member keeps what it acknowledged" => there("tests/system/crashes.rs" nothing_acknowledged_is_lost_and_nothing_stale_is_read);
    "3.6.9" "21378" KV "reads around a change of the leader are not stale" => there("tests/system/crashes.rs" nothing_acknowledged_is_lost_and_nothing_stale_is_read);
    "3.6.9" "21417" KV "reads through a process that was paused are not stale" => there("tests/system/crashes.rs" nothing_acknowledged_is_lost_and_nothing_stale_is_read);
    "3.5.3" "13854" KV "revisions and data of members agree after a crash" => there("tests/system/crashes.rs" nothing_acknowledged_is_lost_and_nothing_stale_is_read);
    "kept" "" KV "a compaction above the current revision, or not above the compacted one, is refused" => here(kv::compacts_within_bounds);
    // Watches.
    "3.6.6" "" Watch "a watch from a negative revision is refused" => here(watch::begins_at_no_negative_revision);
    "3.6.2" "20286" Watch "a watch from a future revision gets nothing before it, no progress notification either" => here(watch::hears_nothing_before_it_begins);
    "3.5.8" "15695" Watch "a progress notification that a client asks for does not overtake events" => here(watch::tells_progress_behind_the_events);
    "3.5.13" "17566" Watch "a watch without any event gets progress notifications" => here(watch::is_told_though_nothing_ever_happened);
    "3.5.6" "14563" Watch "a watch that cannot be created, or a cancel of an unknown one, ends no other watch" => here(watch::ends_only_the_one_that_is_named);
    "3.5.13" "17612" Watch "a deletion at the compacted revision is kept and sent to watches" => here(watch::sees_a_deletion_at_the_compacted_revision);
    "3.6.1" "20067" Watch "a watch that is cancelled before its stream ends is counted once" => here(watch::is_counted_once);
    "3.5.8" "15515" Watch "the revisions of a watch do not go back when its member catches up from a snapshot" => there("tests/system/membership.rs" five_are_replaced_by_five_and_the_group_walks_through_every_strategy_under_load);
    "3.6.0" "19522" Watch "no watch request over JSON stops the server" => here(pages::watches_in_json);
    "3.7.1" "GHSA-xg4h-6gfc-h4m8" Watch "a permission for one key does not allow watching the range that begins there" => here(guard::watches_only_what_may_be_read);
    "3.5.6" "14547" Watch "the reason of a cancelled watch says that a token is invalid or old" => here(guard::watches_only_what_may_be_read);
    // Leases.
    "3.6.5" "20615" Lease "a revoked lease is not renewed" => here(leases::renews_nothing_that_is_gone);
    "3.5.3" "13690" Lease "a lease can be renewed right after its grant" => here(leases::renews_nothing_that_is_gone);
    "3.7.0" "20589" Lease "a renewal need not wait until earlier entries are applied, and is still correct" => here(leases::renews_nothing_that_is_gone);
    "3.6.0" "13676" Lease "a lease may have a negative id" => here(leases::takes_negative_ids);
    "kept" "" Lease "a time to live below the least is raised to it; one beyond 9,000,000,000 s is refused" => here(leases::grants_within_bounds);
    "3.5.9" "15815" Lease "only a user who may read all keys of a lease gets their names" => here(guard::tells_keys_of_leases_to_who_may_read_them);
    "3.6.0" "13508" Lease "the time that a lease has left can survive a change of the leader" => not("it always does: leases end by time that the members agree on, which stands still while there is no quorum");
    "3.5.13" "17425" Lease "a former leader revokes no lease" => not("a lease ends by a committed command, which each replica checks against the lease's remaining time when it applies it");
    "3.7.0" "20492" Lease "a leader under load gives the expiry of leases priority" => not("the leader proposes expiries itself, outside the queue of client requests");
    // Members.
    "3.6.0" "15261" Cluster "a request can ask for the list of members from the asked member's own state" => here(members::lists_members_as_it_is_asked);
    "3.6.1" "20051" Cluster "a request that names an unknown member does not stop the server" => here(members::names_members_that_are_not_there);
    "3.5.7" "15096" Cluster "a learner that never started is not promoted" => there("crates/concur-server/tests/integration/errors.rs" every_refusal_of_the_table_is_provoked_or_cannot_arise);
    "by 3.7" "" Cluster "a learner refuses requests with FailedPrecondition, no longer with Unavailable" => there("crates/concur-server/tests/integration/errors.rs" every_refusal_of_the_table_is_provoked_or_cannot_arise);
    "3.6.11" "21667" Cluster "a member can be added while another is down, if there is a quorum" => not("the change needs a quorum of the voters before and after it; a member that is down does not matter");
    "3.6.6" "20874" Cluster "a member can be promoted through a follower, with auth enabled too" => not("the asked member checks the user; the leader does not check the forwarded change again");
    "3.6.0" "13377" Cluster "an option sets how many learners there may be" => not("there may be any number of learners; the option is accepted and ignored");
    // Maintenance.
    "3.6.0" "13773" Maintenance "Status has the version of the storage" => here(members::tells_its_state);
    "3.6.0" "19471" Maintenance "Status says whether the cluster is being downgraded" => here(members::tells_its_state);
    "3.6.0" "17877" Maintenance "Status has the quota" => here(members::tells_its_state);
    "3.6.6" "20790" Maintenance "Status has the quota that a flag set" => here(members::tells_the_quota_that_it_was_given);
    "3.6.0" "14537" Maintenance "HashKV says up to which revision it hashed" => here(kv::hashes_up_to_a_revision);
    "3.6.0" "" Maintenance "each part of a Snapshot has the version of the storage" => there("tests/system/etcd_snapshots.rs" three_members_go_on_from_a_file_of_etcd_and_agree);
    "3.6.0" "11715" Maintenance "Downgrade validates a downgrade" => here(members::judges_downgrades);
    "3.6.0" "11715" Maintenance "Downgrade performs one" => not("refused, since no format here depends on etcd's version; snapshots lead to older versions of etcd");
    "3.5.0" "13084" Maintenance "an alarm without a type cannot be armed" => here(members::arms_no_alarm_without_a_kind);
    "3.5.2" "13476" Maintenance "excluding an alarm from the health check excludes it for all members that raised it" => here(members::leaves_an_alarm_of_any_member_out_of_health);
    "3.5.5" "14272" Maintenance "the alarm about a corrupt member names that member" => not("members with different data are refused when they join or catch up; only a client raises that alarm");
    "3.5.5" "14419" Maintenance "listing alarms writes nothing that would keep a member from restarting" => not("listing alarms is a read");
    "3.6.5" "20650" Maintenance "a defragmentation does not run during a snapshot" => there("tests/system/etcd_snapshots.rs" requests_are_answered_while_a_member_is_defragmented_and_while_it_sends_a_snapshot);
    "3.6.0" "14039" Maintenance "members compare their hashes at compacted revisions" => not("clients do not see it; HashKV is there to compare members");
    "3.6.16" "22637" Maintenance "Hash does not run while a snapshot is installed" => not("one thread applies commands, hashes and installs snapshots");
    // Users.
    "3.7.0" "20802" Auth "everybody may ask whether auth is enabled" => here(guard::tells_anybody_whether_users_are_asked_for);
    "3.6.11" "21681" Auth "a put in a transaction returns the previous value only to a user who may read it" => here(guard::reads_nothing_through_a_nested_put);
    "3.6.11" "21685" Auth "a put in a transaction may attach a lease only if the user may write all its keys" => here(guard::reads_nothing_through_a_nested_put);
    "3.6.9" "GHSA-rfx7-8w68-q57q" Auth "permissions of nested transactions are checked too" => here(guard::judges_what_is_nested);
    "3.6.9" "GHSA-q8m4-xhhv-38mg" Auth "requests about leases, members, alarms and compaction need a user" => here(guard::asks_who_calls_for_every_call);
    "3.6.0" "14663" Auth "maintenance needs the role root" => here(guard::keeps_upkeep_for_root);
    "3.5.10" "16241" Auth "tokens are ignored while auth is disabled" => here(guard::looks_at_no_token_while_users_are_not_asked_for);
    "3.5.8" "15619" Auth "a permission with an empty key range is refused" => here(guard::grants_no_empty_range);
    "3.5.0" "13086" Auth "a request that grants no permission is refused" => here(guard::grants_no_empty_range);
    "3.7.0" "21929" Auth "tokens are accepted in headers of plain HTTP" => here(guard::knows_tokens_by_either_name);
    "3.5.8" "15676" Auth "a token without a user or a revision is refused" => there("crates/concur-server/src/auth/jwt.rs" tokens_of_others_and_old_ones_are_nobodys);
    "3.5.5" "14409" Auth "users survive a restart" => there("tests/system/single_node.rs" users_are_there_after_kill_and_their_tokens_are_asked_for_again);
    "3.5.6" "14648" Auth "users reach a member that catches up from a snapshot" => there("crates/concur-kv/tests/integration/auth.rs" users_and_roles_come_back_from_the_image_and_count_in_the_digest);
    "3.5.8" "15653" Auth "a password is removed from the request once it is checked" => not("only the hash of a password is proposed; no log contains a password");
    "3.5.26" "20942" Auth "logs contain no tokens" => not("tokens and passwords are not logged");
    // Pages and JSON.
    "3.5.11" "17039" HTTP "/livez and /readyz list their checks; each check has a path, and some can be excluded" => here(pages::says_whether_it_lives_and_serves);
    "3.5.11" "17039" HTTP "a corrupt member is live, and not ready" => here(pages::is_not_ready_while_corrupt);
    "3.6.0" "13399" HTTP "/health?serializable=true checks the asked member alone" => here(pages::says_health_of_itself_or_of_all);
    "kept" "" HTTP "health and version accept only GET" => here(pages::answers_checks_by_get_alone);
    "3.6.0" "13772" HTTP "/version has the version of the storage" => here(pages::names_its_versions);
    "3.6.0" "" HTTP "version 2 of the API is removed" => here(pages::has_no_second_version_of_the_api);
    "3.5.10" "16490" HTTP "Hash and HashKV have separate paths" => here(pages::hashes_by_two_paths);
    "3.6.0" "16595" HTTP "refusals in JSON have `code` and `message`" => here(pages::refuses_in_json);
    "kept" "" HTTP "election requests without a leader's key do not stop the server" => here(pages::takes_calls_of_elections_without_a_leader);
    "3.6.0" "13565" HTTP "clients are not served where members listen" => not("the listeners for members speak only Concur's own protocol");
    "3.5.8" "15589" HTTP "plain HTTP can have listeners of its own" => not("`--listen-client-http-urls` adds listeners, each of which serves both");
    "3.5.8" "15452" HTTP "streams of one connection do not starve each other" => not("Concur uses another HTTP/2 library; `watch.rs` tests a stream of thousands of watchers");
    "3.5.10" "16790" HTTP "a request over HTTP/2 with a `connection` header is refused" => not("HTTP/2 forbids it, and the library that reads it resets such a stream");
    "3.7.1" "22143" HTTP "a client that sends no headers is disconnected" => there("crates/concur-server/tests/integration/limits.rs" who_sends_no_headers_is_cut);
    "3.7.1" "22141" HTTP "a client that does not finish a TLS handshake is disconnected" => there("crates/concur-tls/tests/integration/tls.rs" who_says_nothing_keeps_nobody_waiting);
    "3.7.1" "22147" HTTP "answers between members are bounded" => not("members speak Concur's own protocol, whose frames are bounded");
    "3.6.0" "14169" HTTP "an option sets how many streams a connection may open" => there("crates/concur-server/tests/integration/limits.rs" streams_of_one_connection_are_bounded);
    "3.7.0" "22024" HTTP "a listener does not start with a revoked certificate" => there("crates/concur-tls/tests/integration/tls.rs" names_and_revoked_certificates_are_looked_at);
    "3.5.8" "15483" HTTP "the versions of TLS can be bounded" => there("tests/system/tls.rs" members_and_clients_speak_tls_and_plain_beside_it);
    "3.7.0" "19760" HTTP "clients can connect over Unix sockets" => not("`unix://PATH` and `unixs://PATH` are addresses like others");
    // Metrics.
    "3.6.0" "13371" Metrics "etcd_disk_defrag_inflight, etcd_debugging_server_alarms, etcd_server_range_duration_seconds, etcd_server_feature_enabled" => not("missing: grpc_server_* counts the calls; Status and the health check report alarms");
    "3.7.0" "21038" Metrics "etcd_server_request_duration_seconds, and how long streams of watches take to send" => not("missing: they describe the inside of etcd's server");
    // The program, the libraries and the tools.
    "3.6.0" "" Program "the flags of API version 2 and its proxy are removed" => there("crates/concur-cli/src/etcd/flags.rs" what_has_no_meaning_is_named_and_what_has_another_is_refused);
    "3.7.0" "19959" Program "flags that begin with `--experimental-` are removed" => there("crates/concur-cli/src/etcd/flags.rs" what_has_no_meaning_is_named_and_what_has_another_is_refused);
    "3.6.0" "13635" Program "members can find each other by a discovery service (`--discovery-*`)" => not("refused: list the members");
    "3.6.0" "15408" Program "the log is snapshotted more often (`--snapshot-count`)" => not("concerns the inside of etcd; the flag is accepted and ignored");
    "3.7.0" "20187" Program "the store of API version 2 is no longer read" => not("Concur does not run on etcd's data directories; `concur import etcd` takes their data over");
    "3.6.17" "22686" Program "`--force-new-cluster` leaves no member behind that cannot start" => not("`concur recover` does this");
    "3.6.0" "13133" Tools "commands, flags and output of etcdctl and etcdutl" => not("concerns those programs; every version of them works with Concur");
    "3.6.0" "15274" Tools "clientv3, the Go packages, the proxy, container images, compilers and libraries" => not("concerns clients, and how etcd is built");
}
