//! Operators: the mirror, their storage, and what replies and audit logs show of them.

use crate::model::Model;
use concur_core::{StateMachine, Wire};
use concur_directory::{
    AdminReply, AuditChain, AuthVersion, Command, Credential, Directory, DirectoryError, History, OperatorChange, OperatorRole, RootHash,
    Secret, VerifiedLog,
};

fn credential(hash: &str) -> Credential {
    Credential { password_hash: Secret(hash.to_owned().into()), signing_key: Secret("secret key".into()) }
}

fn mirror(directory: &mut Directory, revision: u64, users: &[(&str, &str)]) -> Result<(), DirectoryError> {
    let version = AuthVersion { revision, is_enabled: !users.is_empty() };
    let users = users.iter().map(|(name, hash)| (name.to_string(), credential(hash))).collect();
    directory.execute(Command::ChangeOperators(OperatorChange::Mirror { version, users }))
}

fn add_viewer(directory: &mut Directory, name: &str) -> Result<(), DirectoryError> {
    let change = OperatorChange::Add { name: name.into(), role: OperatorRole::Viewer, credential: credential("secret hash") };
    directory.execute(Command::ChangeOperators(change))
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
    assert!(directory.execute(set(false)).is_err());
    mirror(&mut directory, 5, &[("root", "hash")]).unwrap();
    directory.execute(set(true)).unwrap();
    loaded.load(&mut directory.image()).unwrap();
    assert_eq!(loaded.strict_access_grace_s, Some(300));

    mirror(&mut directory, 6, &[]).unwrap();
    assert_eq!((directory.execute(set(true)), directory.strict_access_grace_s), (Err(DirectoryError::Conflict), Some(0)));
}
