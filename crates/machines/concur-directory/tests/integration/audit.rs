//! The audit log, and the orders to scrub.

use crate::model::{ExecuteChecked, Model, names};
use concur_base::{ApplyContext, GroupId, StateMachine};
use concur_directory::{
    AdminReply, AuditChain, AuditFileError, Author, Command, CopyState, Directory, DirectoryRequest, History, NamespaceState,
    NamespaceUpdate, NamespaceView, RegionRule,
};
use concur_peers::{Change, Newcomer};
use std::collections::BTreeMap;

/// Three nodes in each of two jurisdictions, and a namespace in the first.
fn restricted_model() -> (Model, GroupId) {
    let mut model = Model::with_nodes(&["eu", "eu", "eu", "us", "us", "us"]);
    let id = model.create("orders", |new| new.regions = RegionRule::Jurisdiction("EU".into())).unwrap();
    (model, id)
}

fn history(model: &Model) -> History {
    History::replay(model.directory.audit.entries_from(0))
}

fn stays(model: &Model, id: GroupId) -> Vec<String> {
    history(model).namespaces[&id.0].stays.iter().map(|stay| format!("{} {}", stay.node, stay.state.as_str())).collect()
}

fn view(model: &Model) -> NamespaceView {
    AdminReply::new(model.directory.clone(), Default::default(), Default::default()).into_view().namespaces.remove(0)
}

fn update(model: &mut Model, customise: impl FnOnce(&mut NamespaceUpdate)) {
    let mut update = NamespaceUpdate::default();
    customise(&mut update);
    model.send(DirectoryRequest::update_namespace("orders", update)).unwrap();
}

fn confirm_scrub(model: &mut Model, node: &str, version: u64, erasures: &[u64]) {
    model.directory.execute_checked(Command::ConfirmScrub { node: node.into(), version, erasures: erasures.into() }).unwrap();
}

fn scrub(model: &mut Model, nodes: &[&str], erasures: &[u64]) {
    nodes.iter().for_each(|node| confirm_scrub(model, node, model.directory.version, erasures));
}

fn erase(model: &mut Model, id: u64) {
    model.send(DirectoryRequest::scrub_erased_keys(id, "orders", model.namespace("orders").configuration.epoch.0, 1, 5)).unwrap();
}

#[test]
fn move_ends_when_the_former_holders_have_scrubbed() {
    let (mut model, id) = restricted_model();
    update(&mut model, |update| update.regions = Some(RegionRule::Jurisdiction("us".into())));
    assert_eq!(view(&model).state, NamespaceState::Moving);
    while model.place().is_some() {
        model.reconfigure(id);
    }
    let version_before_deletion = model.directory.version;
    model.erase_copies(id);
    assert_eq!(stays(&model, id), ["n0 deleted", "n1 deleted", "n2 deleted", "n3 member", "n4 member", "n5 member"]);
    confirm_scrub(&mut model, "n0", version_before_deletion, &[]);
    scrub(&mut model, &["n1", "n2"], &[]);
    assert_eq!((view(&model).state, view(&model).outside), (NamespaceState::Moving, names(&["n0"])));
    assert!(model.directory.awaits_scrub("n0") && !model.directory.awaits_scrub("n1"));
    scrub(&mut model, &["n0"], &[]);
    assert_eq!(view(&model).state, NamespaceState::Ready);
    let history = history(&model);
    assert_eq!(history.stays_outside(&history.namespaces[&id.0]).count(), 0);
    assert!(history.namespaces[&id.0].stays.iter().all(|stay| !stay.breaks_rule));
}

#[test]
fn remnant_of_an_unrestricted_namespace_is_scrubbed_only_once_it_matters() {
    let mut model = Model::with_nodes(&["eu", "us"]);
    let id = model.create("orders", |new| new.members = names(&["n1"])).unwrap();
    update(&mut model, |update| update.members = Some(names(&["n0"])));
    model.reconfigure(id);
    model.erase_copies(id);
    assert!(!model.directory.awaits_scrub("n1"));
    let mut erasing = Model::default();
    erasing.directory = model.directory.clone();
    erase(&mut erasing, 9);
    assert!(erasing.directory.awaits_scrub("n1"));
    update(&mut model, |update| update.regions = Some(RegionRule::Jurisdiction("eu".into())));
    assert!(model.directory.awaits_scrub("n1"));
}

#[test]
fn erasure_changes_the_epoch_and_waits_for_holders_that_join_before_that() {
    let (mut model, id) = restricted_model();
    model.add_node("eu");
    erase(&mut model, 9);
    update(&mut model, |update| update.observers = Some(names(&["n6"])));
    scrub(&mut model, &["n0", "n1", "n2"], &[9]);
    assert_eq!(Vec::from_iter(model.directory.erasures[&9].awaited.keys()), ["n6"]);
    scrub(&mut model, &["n6"], &[9]);
    assert!(model.directory.erasures.contains_key(&9), "a holder may be unreported");
    model.reconfigure(id);
    let receipt = history(&model).namespaces[&id.0].erasures[0].clone();
    assert!(model.directory.erasures.is_empty() && receipt.completed_ms.is_some() && receipt.scrubbed.len() == 4);
}

#[test]
fn receipt_names_lost_disks_and_earlier_backups() {
    let (mut model, id) = restricted_model();
    let back_up = |model: &mut Model, region| model.directory.execute_checked(model.directory.prepare_backup(id, region, false)?.unwrap());
    assert!(back_up(&mut model, "us").is_err() && back_up(&mut model, "moon").is_err());
    back_up(&mut model, "eu").unwrap();
    model.register("n0", 2);
    erase(&mut model, 9);
    model.reconfigure(id);
    model.register("n1", 2);
    back_up(&mut model, "").unwrap();
    let receipt = history(&model).namespaces[&id.0].erasures[0].clone();
    assert_eq!((Vec::from_iter(receipt.lost), Vec::from_iter(receipt.awaited)), (names(&["n0", "n1"]), names(&["n0", "n2"])));
    assert_eq!(receipt.earlier_backup_count, 1);
}

#[test]
fn member_that_comes_and_goes_between_two_reports_is_recorded() {
    let mut model = Model::with_nodes(&["eu", "us"]);
    let id = model.create("orders", |new| new.members = names(&["n0"])).unwrap();
    let mut configuration = model.namespace("orders").configuration.clone();
    for name in ["n1", "stranger"] {
        let newcomer = Newcomer { name: name.into(), peer: format!("{name}:2380"), ..Newcomer::default() };
        configuration = configuration.next(&Change::Add { newcomer, votes: false }, concur_decision::find).unwrap();
        let id = configuration.member_by_name(name).unwrap().id;
        configuration = configuration.next(&Change::Remove { id }, concur_decision::find).unwrap();
    }
    model.report(id, configuration);
    assert_eq!(stays(&model, id), ["n0 member", "stranger lost", "n1 left"]);
}

#[test]
fn holder_gets_the_region_that_it_reports_later() {
    let mut model = Model::default();
    model.send(DirectoryRequest::add_node(concur_directory::NewNode::new("n0", "n0:2380"))).unwrap();
    model.register("n0", 1);
    let id = model.create("orders", |new| new.members = names(&["n0"])).unwrap();
    let node = Newcomer { name: "n0".into(), region: "paris".into(), ..Newcomer::default() };
    model.directory.execute_checked(Command::Register { node, incarnation: 1, groups: Vec::new(), regions: BTreeMap::new() }).unwrap();
    assert_eq!(history(&model).namespaces[&id.0].stays[0].region, "paris");
}

#[test]
fn relabelling_a_region_neither_widens_a_rule_nor_goes_unrecorded() {
    let (mut model, _) = restricted_model();
    let mut relabel = |region: &str, jurisdictions: &[&str]| model.send(DirectoryRequest::add_region(region, names(jurisdictions)));
    assert!(relabel("us", &["us", "eu"]).is_err() && relabel("eu", &["us"]).is_err());
    // A mistake can be corrected while no holder is there.
    relabel("london", &["eu"]).unwrap();
    relabel("london", &["uk"]).unwrap();
    let changes = history(&model).region_changes;
    assert_eq!(changes.iter().map(|change| (&*change.region, &change.to)).collect::<Vec<_>>(), [("london", &names(&["uk"]))]);
}

#[test]
fn holder_that_is_placed_outside_breaks_the_rule() {
    let (mut model, id) = restricted_model();
    let mut configuration = model.namespace("orders").configuration.clone();
    configuration.allowed_regions = None;
    let newcomer = Newcomer { name: "n3".into(), peer: "n3:2380".into(), ..Newcomer::default() };
    model.report(id, configuration.next(&Change::Add { newcomer, votes: false }, concur_decision::find).unwrap());
    let stays = history(&model).namespaces[&id.0].stays.clone();
    assert_eq!(
        stays.iter().filter(|stay| stay.breaks_rule).map(|stay| (&*stay.node, stay.state)).collect::<Vec<_>>(),
        [("n3", CopyState::Member)]
    );
}

#[test]
fn observers_follow_their_list_and_leave_with_a_move_or_a_drain() {
    let (mut model, id) = restricted_model();
    (0..2).for_each(|_| model.add_node("eu"));
    update(&mut model, |update| update.observers = Some(names(&["n6", "n7"])));
    assert_eq!(stays(&model, id)[3..], ["n6 member", "n7 member"], "a holder is recorded before it joins");
    model.reconfigure(id);
    assert_eq!(view(&model).learners, ["n6", "n7"]);
    model.send(DirectoryRequest::drain_node("n6")).unwrap();
    model.reconfigure(id);
    assert_eq!(view(&model).learners, ["n7"]);
    update(&mut model, |update| update.regions = Some(RegionRule::Jurisdiction("us".into())));
    model.reconfigure(id);
    assert!(view(&model).learners.is_empty());
}

#[test]
fn stored_changes_rebuild_the_log_across_blocks() {
    let (model, id) = restricted_model();
    let (mut directory, mut stored) = (model.directory, BTreeMap::new());
    for count in [0, 1, 300, 0, 212, 9000] {
        for _ in 0..count {
            directory.apply(&Command::RecordBackup { id, region: "eu".into() }.encode_for("ada", None), &ApplyContext { time_ms: 1 });
        }
        stored.extend(directory.changes().into_iter().filter_map(|change| Some((change.key, change.value?))));
        assert!(directory.image().eq(stored.clone()));
        let mut loaded = Directory::default();
        loaded.load(&mut stored.clone().into_iter()).unwrap();
        assert_eq!((loaded.digest(), &loaded), (directory.digest(), &directory));
    }
    let first_page = directory.audit.page(0).entries;
    let pages = [directory.audit.page(first_page.len() as u64).entries, directory.audit.page(u64::MAX).entries];
    assert!(!pages[0].is_empty() && first_page.into_iter().chain(pages.concat()).eq(directory.audit.entries_from(0)));
}

/// Auditors keep hashes, so a later release must write the same text.
#[test]
fn text_and_hash_of_an_entry_never_change() {
    let (mut directory, mut chain) = (Directory::default(), AuditChain::default());
    let command = Command::SetRegion { name: "paris".into(), jurisdictions: ["eu".into()].into() };
    directory.execute_as(command, &Author { time_ms: 1_700_000_000_000, operator: "ada".into() }).unwrap();
    let members = r#"{"number":1,"time_ms":1700000000000,"operator":"ada","namespace":"","namespace_id":"0","event":"region_set","region":"paris","jurisdictions":["eu"]"#;
    let expected =
        format!(r#"{members},"previous":"{}","hash":"fb2b42fdb33a77785ff4935b04a4937021aac460708204fe1c7df3be77f71c78"}}"#, "0".repeat(64));
    assert_eq!(chain.write(directory.audit.entries_from(0).next().unwrap()), expected);

    let (mut model, id) = restricted_model();
    model.directory.execute_checked(Command::RecordBackup { id, region: "eu".into() }).unwrap();
    erase(&mut model, 9);
    model.reconfigure(id);
    model.register("n0", 2);
    model.send(DirectoryRequest::remove_namespace("orders", false)).unwrap();
    model.erase_copies(id);
    scrub(&mut model, &["n0", "n1", "n2"], &[9]);
    let mut chain = AuditChain::default();
    model.directory.audit.entries_from(0).for_each(|entry| drop(chain.write(entry)));
    assert_eq!(chain.last_hash(), "75a2c03e2711fcd1e750143135799093d7a74486ed818531dff60c0c0b4c473e");
}

#[test]
fn every_edit_of_a_file_is_detected() {
    let (model, _) = restricted_model();
    let write =
        |entries: Vec<_>| entries.into_iter().scan(AuditChain::default(), |chain, entry| Some(chain.write(entry))).collect::<Vec<_>>();
    let verify = |lines: &[String]| {
        let mut chain = AuditChain::default();
        lines.iter().map(|line| chain.verify(line)).collect::<Result<Vec<_>, _>>()
    };
    let entries: Vec<_> = model.directory.audit.entries_from(0).collect();
    let lines = write(entries.clone());
    assert_eq!(verify(&lines).unwrap(), entries);
    for index in 0..lines.len() {
        for position in 0..lines[index].len() {
            let mut edited = lines[..=index].to_vec();
            let replacement = if &lines[index][position..=position] == "1" { "2" } else { "1" };
            edited[index].replace_range(position..=position, replacement);
            assert!(verify(&edited).is_err(), "{}", edited[index]);
        }
    }
    let mut forged = entries;
    forged[1].operator = "eve".into();
    assert_eq!(verify(&[&write(forged)[..2], &lines[2..]].concat()), Err(AuditFileError::BrokenLink));
}
