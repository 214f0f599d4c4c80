//! Tells a Rust program how to follow an error's advice.
//!
//! A message is written once, often by another node, and its remedy names a command, a flag or a table of the configuration file. The
//! errors of the public API pass it through [`with_rust_remedies`] when they are displayed. Messages that are stored or sent never do.

use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};

static IS_COMMAND_LINE: AtomicBool = AtomicBool::new(false);

/// Makes [`with_rust_remedies`] add nothing in this process, whose user has the commands and the flags.
pub fn omit_rust_remedies() {
    IS_COMMAND_LINE.store(true, Ordering::Relaxed);
}

/// Returns a message with a line for each command, flag or table that it mentions, which names the equivalent in Rust.
pub fn with_rust_remedies(message: impl Display) -> String {
    let message = message.to_string();
    if IS_COMMAND_LINE.load(Ordering::Relaxed) {
        return message;
    }

    let mut text = message.clone();
    // A message may quote another error, which has these lines already.
    for line in message.lines().filter(|line| !line.starts_with(LINE_PREFIX)) {
        for (name, equivalent) in mentions(line).into_iter().filter_map(equivalent_of) {
            let remedy = format!("\n{LINE_PREFIX}`{name}` is {equivalent}");
            if !text.contains(&remedy) {
                text.push_str(&remedy);
            }
        }
    }
    text
}

/// The commands, flags and tables in a text. A command includes its own flags.
pub fn mentions(text: &str) -> Vec<&str> {
    let mut mentions = Vec::new();
    for (index, part) in text.split('`').enumerate() {
        let is_quoted = index % 2 == 1;
        if is_quoted && (part.starts_with("concur ") || part.starts_with('[')) {
            mentions.push(part);
        } else {
            let words = part.split(|character: char| !character.is_ascii_alphanumeric() && character != '-');
            mentions.extend(words.filter(|word| word.starts_with("--")));
        }
    }
    mentions
}

/// The most specific row for a mention.
fn equivalent_of(mention: &str) -> Option<(&'static str, &'static str)> {
    let is_match = |name: &str| {
        // `[regions]` also stands for `[regions.tokyo]`.
        let rest = mention.strip_prefix(name.trim_end_matches(']'));
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with([' ', '.', ']']))
    };
    let rows = COMMANDS.iter().chain(FLAGS).chain(TABLES);
    rows.filter(|(name, _)| is_match(name)).max_by_key(|(name, _)| name.len()).copied()
}

const LINE_PREFIX: &str = "  in Rust, ";

const COMMANDS: &[(&str, &str)] = &[
    ("concur apply", "`Cluster::apply`, or `concur_client::admin::Admin::apply`"),
    ("concur audit", "`concur_client::admin::Admin::audit_entries`"),
    ("concur auth enable", "`concur_client::admin::Users::enable_auth`"),
    ("concur auth strict", "`concur_client::admin::Admin::set_strict_access`"),
    ("concur backup fetch", "`offline::StoredBackup::download_to`"),
    ("concur backup list", "`offline::BackupSeries::list`"),
    ("concur backup save", "`concur_client::admin::Admin::save_backup`"),
    ("concur bundle create", "`ServeOptions::node_list`"),
    ("concur config export", "`concur_client::admin::Admin::export_system`"),
    ("concur diff", "`Cluster::diff`, or `concur_client::admin::Admin::diff`"),
    ("concur import etcd", "`System::restore_snapshots` with a snapshot of etcd"),
    ("concur keyspace", "`DirectoryRequest::change_keyspace`"),
    ("concur keyspace copy", "`concur_client::admin::Admin::copy_keyspace`"),
    ("concur keyspace list", "`DirectoryRequest::list`"),
    ("concur keyspace show", "`DirectoryRequest::list`"),
    ("concur member", "`Handle::reconfigure`"),
    ("concur member add", "`Handle::reconfigure` with `Change::Add`"),
    ("concur member move", "`Handle::reconfigure` with `Change::Move`"),
    ("concur member remove", "`Handle::reconfigure` with `Change::Remove`"),
    ("concur member replace", "`Handle::reconfigure` with `Change::Rebuild` or `Change::Replace`"),
    ("concur member weigh", "`Handle::reconfigure` with `Change::Weigh`"),
    ("concur members", "`Handle::status`"),
    ("concur namespace cancel", "`DirectoryRequest::cancel_namespace_change`"),
    ("concur namespace create", "`DirectoryRequest::create_namespace`"),
    ("concur namespace describe", "`DirectoryRequest::list`"),
    ("concur namespace list", "`DirectoryRequest::list`"),
    ("concur namespace recover", "`DirectoryRequest::recover_namespace`"),
    ("concur namespace recover @directory", "`concur_client::admin::Admin::recover_directory`, and then `resume_directory`"),
    ("concur namespace release", "`DirectoryRequest::release_former_copies`"),
    ("concur namespace remove", "`DirectoryRequest::remove_namespace`"),
    ("concur namespace set", "`DirectoryRequest::update_namespace` or `set_txn_scope`"),
    ("concur node add", "`DirectoryRequest::add_node`"),
    ("concur node drain", "`DirectoryRequest::drain_node`"),
    ("concur node list", "`DirectoryRequest::list`"),
    ("concur node remove", "`DirectoryRequest::remove_node`"),
    ("concur operator add", "`concur_client::admin::Admin::add_operator`"),
    ("concur operator list", "`concur_client::admin::Admin::operators`"),
    ("concur quorums set", "`Cluster::apply`, or `Handle::reconfigure` with `Change::Quorums`"),
    ("concur recover", "`Builder::recover` for a stopped member, or `concur_client::admin::Admin::plan_recovery`"),
    ("concur region add", "`DirectoryRequest::add_region`"),
    ("concur restore", "`concur_client::admin::Admin::restore`, or `DirectoryRequest::accept_restore_gaps`"),
    ("concur serve", "`System::member`"),
    ("concur serve --restore", "`System::member` with `NodeList::backups` in its options"),
    ("concur status", "`concur_client::admin::Admin::status`"),
    ("concur strategies", "`concur::strategies`"),
    ("concur strategy list", "`concur::strategies`"),
    ("concur strategy switch", "`Cluster::switch`, or `Handle::reconfigure` with `Change::Switch`"),
    ("concur tree", "`concur_client::tree::Tree`"),
    ("concur txn list", "`concur_client::admin::Admin::prepared_parts`"),
    ("concur txn resolve", "`concur_client::admin::Admin::recover_part`"),
    ("concur user", "`concur_client::admin::Users`"),
    ("concur watch", "`concur_client::Store::watch`"),
    ("concur where", "`DirectoryRequest::list`"),
];

const FLAGS: &[(&str, &str)] = &[
    ("--accept-divergence", "`RecoveryOptions::accept_divergence`"),
    ("--accept-open", "`accept_open` in `RecoveryOptions` or `DirectoryRequest`"),
    ("--advertise-client-urls", "`ServeOptions::advertise_client`"),
    ("--allow", "`Cluster::apply_with_consent`"),
    ("--allow-mixed-cuts", "`allow_mixed_cuts` in `NodeList` or `RestoreOptions`"),
    ("--atomic", "`Keyspace::range_atomic`"),
    ("--audit-log", "`audit_log` in `NodeList` or `RecoveryOptions`"),
    ("--auth-token", "`AuthOptions::auth_token`"),
    ("--cert-file", "`security.client.cert_file`"),
    ("--config", "the `System`"),
    ("--digest", "`Options::login`"),
    ("--endpoints", "`Options::endpoints`"),
    ("--force", "the request's `force`"),
    ("--ignore-quorum", "`ignore_quorum` in `RecoveryOptions` or `DirectoryRequest`"),
    ("--initial-cluster", "`System::members`"),
    ("--initial-cluster-state", "`Builder::new_cluster` for `new`, and `Builder::join` for `existing`"),
    ("--initial-cluster-token", "`System::cluster_token`"),
    ("--insecure", "`System::insecure`"),
    ("--key-file", "`security.client.key_file`"),
    ("--kind", "`NewNamespace::kind`"),
    ("--lift-residency-rule", "`RuleOverrides::lifted_namespaces`"),
    ("--members", "`NamespaceUpdate::members`"),
    ("--move-interval", "`NamespaceSettings::move_interval_ms`"),
    ("--namespace", "`RuleOverrides::namespaces`"),
    ("--new-cluster-until", "`Builder::new_cluster`"),
    ("--nodes", "`NodeList::nodes`"),
    ("--order", "`NewNamespace::is_per_key`"),
    ("--peer-cert-allowed-cn", "`security.peer.allowed_names`"),
    ("--peer-cert-file", "`security.peer.cert_file`"),
    ("--peer-key-file", "`security.peer.key_file`"),
    ("--peer-trusted-ca-file", "`security.peer.trusted_ca_file`"),
    ("--per-shard", "`Keyspace::delete_range_per_shard`"),
    ("--region", "`region` in `Member` or `NewNode`"),
    ("--regions", "`NamespaceUpdate::regions`"),
    ("--rename-region", "`RuleOverrides::renamed_regions`"),
    ("--replicas", "`Placement::Planned`"),
    ("--restore", "`NodeList::backups`"),
    ("--root-password", "`root_password` in `RecoveryOptions` or `RuleOverrides`"),
    ("--revive-erased", "`revive_erased` in `RestoreOptions`, `RuleOverrides` or `NodeList`"),
    ("--revive-users", "`RestoreOptions::revive_users`"),
    ("--root-password-file", "`NodeList::root_password_file`"),
    ("--strict-access", "`NodeList::strict_access`"),
    ("--survive", "`Placement::Planned`"),
    ("--timeout", "`Options::timeout`"),
    ("--trusted-ca-file", "`TlsOptions::trusted_ca_file`"),
    ("--voters", "`DirectoryRequest::set_voters`"),
    ("--zookeeper-port", "`NamespaceSettings::zookeeper_port`"),
];

const TABLES: &[(&str, &str)] = &[
    ("[etcd]", "`System::etcd_namespace`"),
    ("[[keyspace]]", "`System::keyspaces`"),
    ("[[link]]", "`System::links`"),
    ("[[members]]", "`System::members`"),
    ("[[namespace]]", "`System::namespaces`"),
    ("[regions]", "`System::regions`"),
    ("[security]", "`System::security` and `System::insecure`"),
    ("[system]", "the `System`"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_mention_gets_its_most_specific_equivalent_once() {
        let message = "run `concur member add n4 --region x`, pass --insecure or (--insecure), or add `[regions.x]`";
        let expected = [
            message,
            "  in Rust, `concur member add` is `Handle::reconfigure` with `Change::Add`",
            "  in Rust, `--insecure` is `System::insecure`",
            "  in Rust, `[regions]` is `System::regions`",
        ];
        let text = with_rust_remedies(message);
        assert_eq!(text, expected.join("\n"));
        assert_eq!(with_rust_remedies(&text), text);
    }

    #[test]
    fn other_words_get_nothing() {
        for message in ["", "the concur status is `unknown`", "`concur statuses`", "a--force --forced `[::1]:2380`"] {
            assert_eq!(with_rust_remedies(message), message);
        }
    }
}
