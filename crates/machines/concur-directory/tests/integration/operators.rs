//! Operators: the mirror, their storage, and what replies and audit logs show of them.

use crate::model::{ExecuteChecked, Model};
use concur_base::{GroupId, StateMachine, Wire};
use concur_directory::{
    AccessExemptions, AdminReply, AuditChain, AuthVersion, Command, Credential, Directory, DirectoryError, GroupReport, History,
    KeyspaceStep, NamespaceSpec, OperatorChange, OperatorRole, RootHash, Secret, VerifiedLog,
};

fn credential(hash: &str) -> Credential {
    Credential { password_hash: Secret(hash.to_owned().into()), signing_key: Secret("secret key".into()) }
}

fn mirror(directory: &mut Directory, revision: u64, users: &[(&str, &str)]) -> Result<(), DirectoryError> {
    let version = AuthVersion { revision, is_enabled: !users.is_empty() };
    let users = users.iter().map(|(name, hash)| (name.to_string(), credential(hash))).collect();
    directory.execute_checked(Command::ChangeOperators(OperatorChange::Mirror { version, users }))
}

fn add_viewer(directory: &mut Directory, name: &str) -> Result<(), DirectoryError> {
    let change = OperatorChange::Add { name: name.into(), role: OperatorRole::Viewer, credential: credential("secret hash") };
    directory.execute_checked(Command::ChangeOperators(change))
}

#[test]
fn mirror_follows_the_primary_namespace_and_never_goes_back() {
    let mut directory = Directory::default();
    add_viewer(&mut directory, "vera").unwrap();
    assert!(directory.operators.active("vera").is_none());
    mirror(&mut directory, 5, &[("root", "old"), ("anna", "a"), ("vera", "v")]).unwrap();
    assert_eq!(directory.operators.active("vera").unwrap().role, OperatorRole::Viewer);
    for name in ["root", "anna", "vera", "anonymous", "", "a\nb", &"x".repeat(65)] {
        assert!(add_viewer(&mut directory, name).is_err(), "{name}");
    }
    let versions = |directory: &Directory| ["root", "anna"].map(|name| directory.operators.active(name).map(|operator| operator.version));
    mirror(&mut directory, 6, &[("root", "new"), ("anna", "a")]).unwrap();
    assert_eq!(mirror(&mut directory, 5, &[("root", "old")]), Err(DirectoryError::Conflict));
    assert_eq!(versions(&directory), [Some(3), Some(2)]);
    mirror(&mut directory, 7, &[("root", "new")]).unwrap();
    assert_eq!(versions(&directory), [Some(3), None]);
    mirror(&mut directory, 8, &[]).unwrap();
    assert_eq!(versions(&directory), [None, None]);
    mirror(&mut directory, 8, &[("root", "new")]).unwrap();
    assert_eq!(mirror(&mut directory, 8, &[]), Err(DirectoryError::Conflict));
    assert_eq!(versions(&directory), [Some(6), None]);
}

#[test]
fn copies_of_present_and_former_hashes_are_recognised() {
    let mut model = Model::with_nodes(&["eu", "eu", "eu"]);
    let earlier = model.create("earlier", |_| {}).unwrap();
    mirror(&mut model.directory, 5, &[("root", "former")]).unwrap();
    mirror(&mut model.directory, 6, &[("root", "present")]).unwrap();
    let later = model.create("later", |_| {}).unwrap();
    let is_copy = |id, hash: &str, is_initial| model.directory.has_copied_root_hash(id, Some(RootHash::new(hash.as_bytes(), is_initial)));
    assert!(is_copy(later, "former", false) && is_copy(later, "present", false) && is_copy(earlier, "never mirrored", true));
    assert!(!is_copy(later, "own", true) && !is_copy(earlier, "own", false));
}

#[test]
fn credentials_are_stored_but_never_sent_or_printed() {
    let (mut directory, mut loaded) = (Directory::default(), Directory::default());
    add_viewer(&mut directory, "vera").unwrap();
    loaded.load(&mut directory.image()).unwrap();
    assert_eq!(loaded, directory);
    let reply = AdminReply::new(directory, Default::default(), Default::default());
    assert!(!format!("{reply:?} {:?}", reply.to_bytes()).contains("secret"));
}

#[test]
fn hash_from_an_earlier_releases_export_anchors_the_complete_log() {
    let mut model = Model::with_nodes(&["eu", "eu", "eu"]);
    add_viewer(&mut model.directory, "vera").unwrap();
    model.create("orders", |_| {}).unwrap();
    let (log, mut short_chain, mut chain) = (&model.directory.audit, AuditChain::default(), AuditChain::default());
    let page = log.level_4_page(0);
    assert_eq!((page.total_count as usize, &log.level_4_page(2).entries[..]), (log.len() - 1, &page.entries[2..]));
    page.entries.iter().for_each(|entry| drop(short_chain.write(entry.clone())));
    let text: String = log.entries_from(0).map(|entry| chain.write(entry) + "\n").collect();
    let verified = VerifiedLog::verify(&text, Some(short_chain.last_hash())).unwrap();
    assert_eq!(verified.anchor, Some(chain.count()));
    assert_eq!(verified.history.namespaces, History::replay(page.entries).namespaces);
}

#[test]
fn strict_access_needs_protection_and_is_adopted_only_once() {
    let set = |is_adoption| Command::ChangeOperators(OperatorChange::SetStrictAccess { grace_s: 300, is_adoption });
    let (mut directory, mut loaded) = (Directory::default(), Directory::default());
    assert!(directory.execute_checked(set(false)).is_err());
    mirror(&mut directory, 5, &[("root", "hash")]).unwrap();
    directory.execute_checked(set(true)).unwrap();
    loaded.load(&mut directory.image()).unwrap();
    assert_eq!(loaded.strict_access_grace_s, Some(300));

    mirror(&mut directory, 6, &[]).unwrap();
    assert_eq!((directory.execute_checked(set(true)), directory.strict_access_grace_s), (Err(DirectoryError::Conflict), Some(0)));
}

fn close(directory: &mut Directory, revision: u64, grace_s: u32, exempt: &[&str]) {
    let version = AuthVersion { revision, is_enabled: true };
    let users = [("root".into(), credential("hash"))].into();
    let exemptions = AccessExemptions::for_namespaces(exempt.iter().map(|name| name.to_string()));
    directory.execute_checked(Command::ChangeOperators(OperatorChange::MirrorAndClose { version, users, grace_s, exemptions })).unwrap();
}

fn set_grace(directory: &mut Directory, grace_s: u32) -> Result<(), DirectoryError> {
    directory.execute_checked(Command::ChangeOperators(OperatorChange::SetStrictAccess { grace_s, is_adoption: false }))
}

fn open_namespaces(directory: &Directory) -> Vec<&str> {
    directory.access_exemptions.as_ref().unwrap().open_namespaces.iter().map(String::as_str).collect()
}

/// A directory with namespaces of these names, none of which has auth enabled.
fn directory_with(names: &[&str]) -> Directory {
    let mut directory = Directory::default();
    for (id, name) in (1..).map(GroupId).zip(names) {
        let group = GroupReport { id, name: name.to_string(), is_per_key: false, configuration: Default::default() };
        directory.execute_checked(Command::Create { group, spec: Default::default(), initial_commands: Vec::new() }).unwrap();
    }
    directory
}

#[test]
fn newly_protected_cluster_is_closed_with_a_day_of_grace() {
    let mut directory = directory_with(&["orders"]);
    close(&mut directory, 5, 0, &[]);
    assert_eq!(directory.access_exemptions, Some(AccessExemptions::default()));
    assert_eq!(directory.strict_access_grace_s, Some(86_400));
    assert!(set_grace(&mut directory, 0).is_err());

    mirror(&mut directory, 6, &[]).unwrap();
    assert_eq!(directory.access_exemptions, None);
    close(&mut directory, 6, 300, &[]);
    assert_eq!(directory.access_exemptions, Some(AccessExemptions::default()), "the cluster was open in between");
    assert_eq!(directory.strict_access_grace_s, Some(300));
}

#[test]
fn upgrade_exempts_the_open_namespaces_until_each_is_protected_or_set() {
    let mut directory = directory_with(&["billing", "kafka", "orders", "sessions"]);
    directory.execute_checked(Command::ReportProtection { id: GroupId(1), is_protected: true }).unwrap();
    mirror(&mut directory, 5, &[("root", "hash")]).unwrap();
    close(&mut directory, 5, 0, &[]);
    assert_eq!(open_namespaces(&directory), ["kafka", "orders", "sessions"]);
    assert!(directory.access_exemptions.as_ref().unwrap().certificate_tenants.contains("billing"));

    directory.execute_checked(Command::ReportProtection { id: GroupId(3), is_protected: true }).unwrap();
    let mut spec = NamespaceSpec::default();
    spec.settings.open = Some(false);
    directory.execute_checked(Command::Update { id: GroupId(4), spec, target: None }).unwrap();
    assert!(!directory.access_exemptions.as_ref().unwrap().certificate_tenants.contains("sessions"));
    close(&mut directory, 6, 0, &["orders"]);
    let mut loaded = Directory::default();
    loaded.load(&mut directory.image()).unwrap();
    assert_eq!(open_namespaces(&loaded), ["kafka"]);

    set_grace(&mut directory, 300).unwrap();
    assert_eq!(directory.access_exemptions, Some(AccessExemptions::default()));
}

#[test]
fn upgrade_of_a_strict_cluster_exempts_nothing() {
    let mut directory = directory_with(&["kafka"]);
    mirror(&mut directory, 5, &[("root", "hash")]).unwrap();
    set_grace(&mut directory, 300).unwrap();
    close(&mut directory, 5, 0, &["kafka"]);
    assert_eq!(directory.access_exemptions, Some(AccessExemptions::default()));
    assert_eq!(directory.strict_access_grace_s, Some(300));
}

#[test]
fn new_directory_takes_over_the_exemptions_of_its_nodes() {
    let mut directory = directory_with(&["kafka", "orders"]);
    close(&mut directory, 5, 0, &["kafka", "lost", "players"]);
    assert_eq!(open_namespaces(&directory), ["kafka", "lost", "players"]);

    // A new namespace or keyspace inherits nothing from its name.
    let group = GroupReport { id: GroupId(9), name: "lost".into(), is_per_key: false, configuration: Default::default() };
    directory.execute_checked(Command::Create { group, spec: Default::default(), initial_commands: Vec::new() }).unwrap();
    directory.execute_checked(Command::Keyspace("players".into(), KeyspaceStep::Create)).unwrap();
    assert_eq!(directory.access_exemptions, Some(AccessExemptions::for_namespaces(["kafka".into()])));
}

#[test]
fn removed_namespace_or_keyspace_loses_its_exemptions() {
    let mut directory = directory_with(&["kafka"]);
    let change_keyspace = |step| Command::Keyspace("players".into(), step);
    directory.execute_checked(change_keyspace(KeyspaceStep::Create)).unwrap();
    close(&mut directory, 5, 0, &["kafka", "players"]);

    directory.execute_checked(Command::Remove { id: GroupId(1), frees_name: true }).unwrap();
    directory.execute_checked(change_keyspace(KeyspaceStep::Remove { route_id: None, frees_names: true })).unwrap();
    assert_eq!(directory.access_exemptions, Some(AccessExemptions::default()));
}
