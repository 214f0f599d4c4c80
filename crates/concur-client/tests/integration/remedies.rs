//! A node sends its remedy as a value, and the words of every remedy name items that exist.

use crate::admin::start_sole_member;
use concur::directory::{DirectoryRequest, KeyspaceChange, NamespaceUpdate, Placement};
use concur::membership::Change;
use concur::offline::{RecoveryOptions, RuleOverrides};
use concur::{AllMembers, Builder, Cluster, DecisionMaking, Handle, Kv, NodeList, OneMember, System};
use concur_client::admin::Admin;
use concur_client::{Client, Keyspace, Options, Remedy};
use std::collections::BTreeSet;

#[tokio::test]
async fn rejection_by_the_directory_brings_its_remedy() {
    let (cluster, admin) = start_sole_member().await;

    let error = admin.send(DirectoryRequest::drain_node("n9")).await.unwrap_err();
    assert_eq!(error.remedy(), Some(Remedy::ListNodes), "{error}");
    assert_eq!(error.to_string(), "there is no node `n9`; `concur node list` lists the nodes");
    assert_eq!(format!("{error:?}"), format!("{error}\n  in Rust: {}", Remedy::ListNodes));
    cluster.stop().await.unwrap();
}

/// Returns the names, each of which the compiler has checked by the expression beside it.
macro_rules! checked_names {
    ($($name:literal => $usage:expr,)*) => {
        [$({
            let _ = || $usage;
            $name
        }),*]
    };
}

#[test]
fn remedies_name_only_items_that_exist() {
    let checked = checked_names! {
        "Admin::diff" => Admin::diff,
        "Admin::export_system" => Admin::export_system,
        "Admin::prepared_parts" => Admin::prepared_parts,
        "Admin::reconfigure" => Admin::reconfigure,
        "Admin::resume_directory" => Admin::resume_directory,
        "Admin::status" => Admin::status,
        "Builder::new_cluster" => Builder::<AllMembers>::new_cluster,
        "Builder::recover" => Builder::<OneMember>::recover,
        "Change::Rebuild" => |change: Change| matches!(change, Change::Rebuild { .. }),
        "Client::reset_token" => Client::reset_token,
        "Cluster::apply" => Cluster::apply,
        "Cluster::apply_with_consent" => Cluster::apply_with_consent,
        "Cluster::diff" => Cluster::diff,
        "Cluster::switch" => async |cluster: Cluster| cluster.switch(DecisionMaking::ZAB).await,
        "DirectoryRequest::add_region" => DirectoryRequest::add_region("", Vec::new()),
        "DirectoryRequest::allow" => DirectoryRequest::allow,
        "DirectoryRequest::cancel_namespace_change" => DirectoryRequest::cancel_namespace_change(""),
        "DirectoryRequest::change_keyspace" => DirectoryRequest::change_keyspace("", KeyspaceChange::Create),
        "DirectoryRequest::drain_node" => DirectoryRequest::drain_node(""),
        "DirectoryRequest::ignore_quorum" => DirectoryRequest::ignore_quorum,
        "DirectoryRequest::list" => DirectoryRequest::list,
        "DirectoryRequest::remove_node" => DirectoryRequest::remove_node("", false),
        "DirectoryRequest::set_txn_scope" => DirectoryRequest::set_txn_scope("", None),
        "DirectoryRequest::set_voters" => DirectoryRequest::set_voters("", Vec::new()),
        "DirectoryRequest::update_namespace" => DirectoryRequest::update_namespace("", NamespaceUpdate::default()),
        "Handle::reconfigure" => Handle::<Kv>::reconfigure,
        "Handle::status" => Handle::<Kv>::status,
        "Keyspace::delete_range_per_shard" => Keyspace::delete_range_per_shard,
        "NodeList::allow_mixed_cuts" => NodeList::default().allow_mixed_cuts,
        "NodeList::backups" => NodeList::default().backups,
        "NodeList::nodes" => NodeList::default().nodes,
        "NodeList::revive_erased" => NodeList::default().revive_erased,
        "Options::login" => Options::new([""]).login,
        "Options::dialer" => Options::new([""]).dialer,
        "Placement::Planned" => |placement: Placement| matches!(placement, Placement::Planned { .. }),
        "RecoveryOptions::accept_divergence" => RecoveryOptions::default().accept_divergence,
        "RecoveryOptions::accept_open" => RecoveryOptions::default().accept_open,
        "RecoveryOptions::ignore_quorum" => RecoveryOptions::default().ignore_quorum,
        "RecoveryOptions::root_password" => RecoveryOptions::default().root_password,
        "RuleOverrides::lifted_namespaces" => RuleOverrides::default().lifted_namespaces,
        "RuleOverrides::namespaces" => RuleOverrides::default().namespaces,
        "RuleOverrides::renamed_regions" => RuleOverrides::default().renamed_regions,
        "RuleOverrides::revive_erased" => RuleOverrides::default().revive_erased,
        "RuleOverrides::root_password" => RuleOverrides::default().root_password,
        "System::insecure" => System::default().insecure,
        "System::links" => System::default().links,
        "System::members" => System::default().members,
        "System::node_list" => System::default().node_list,
        "System::regions" => System::default().regions,
        "System::restore_backup" => System::restore_backup,
        "System::restore_snapshots" => System::restore_snapshots,
        "System::security" => System::default().security,
        "concur::strategies" => concur::strategies,
    };

    let words = Vec::from_iter(Remedy::ALL.iter().map(Remedy::to_string));
    let quotations = words.iter().flat_map(|words| words.split('`').skip(1).step_by(2));
    assert_eq!(BTreeSet::from_iter(quotations.filter(|quotation| quotation.contains("::"))), BTreeSet::from(checked));
}
