//! How much consistency each namespace needs, and where its data may lie. Neither answer needs a search.

use crate::model::search_space::DEFAULT_NAMESPACE;
use crate::model::subjects::SUBJECT;
use crate::model::text::join_list;
use crate::search::namespaces::namespace_workload;
use concur::{Api, NamespaceKind, Need, Regulation, Scenario, Workload, WriteMethod};
use serde::Serialize;

/// The consistency and the residency of one namespace, in one sentence each.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Requirements {
    /// The namespace's name.
    pub namespace: String,
    /// How its clients should read and write.
    pub consistency: String,
    /// Where its data may lie.
    pub residency: String,
    /// Whether the scenario states a need or a regulation for it.
    pub is_stated: bool,
    /// Its needs, which [`demonstrate`](crate::demonstrate) takes.
    #[serde(skip)]
    pub needs: Vec<Need>,
    /// `consistency` with a placeholder for the namespace.
    #[serde(skip)]
    pub(crate) consistency_template: String,
    /// `residency` with the same placeholder.
    #[serde(skip)]
    pub(crate) residency_template: String,
}

impl Requirements {
    /// The requirements of each namespace, starting with the default one.
    pub fn of(scenario: &Scenario) -> Vec<Self> {
        let describe = |name: &str, workload: Workload, jurisdiction: &str| Self {
            namespace: name.into(),
            consistency: describe_consistency(&format!("`{name}`"), &workload),
            consistency_template: describe_consistency(SUBJECT, &workload),
            residency: describe_residency(&format!("`{name}`"), jurisdiction, scenario.regulations.get(name)),
            residency_template: describe_residency(SUBJECT, jurisdiction, scenario.regulations.get(name)),
            is_stated: !workload.needs.is_empty() || scenario.regulations.contains_key(name),
            needs: workload.needs,
        };
        let mut all = vec![describe(DEFAULT_NAMESPACE, scenario.workload.clone(), "")];
        for namespace in &scenario.system.namespaces {
            let mut workload = namespace_workload(scenario, namespace);
            let is_tree = namespace.kind == NamespaceKind::Tree;
            workload.api = if is_tree { Some(Api::ZooKeeper) } else { workload.api.filter(|api| *api != Api::ZooKeeper) };
            all.push(describe(&namespace.name, workload, &namespace.jurisdiction));
        }
        all
    }
}

fn describe_consistency(subject: &str, workload: &Workload) -> String {
    let (needs, level) = (&workload.needs, workload.read_level());
    let is_tree = workload.api == Some(Api::ZooKeeper);
    let writes = match needs.iter().map(|need| need.write_method()).max() {
        None => return format!("Clients of {subject} read at `{level}`; state your `needs` to get the cheapest sufficient level."),
        Some(WriteMethod::Put) if is_tree => "plain `setData`",
        Some(WriteMethod::Transaction) if is_tree => "`multi`",
        Some(_) if is_tree => "`multi` or `setData`, passing the version that was read",
        Some(WriteMethod::Put) => "plain puts",
        Some(WriteMethod::Transaction) => "transactions",
        Some(_) => "conditional transactions, which compare the revision that was read",
    };

    let phrases = join_list(needs.iter().map(|need| format!("“{}”", need.phrase())), "and");
    let grouping = if needs.contains(&Need::AllOrNothing) { ", with related keys in one request," } else { "" };
    let cheapest = Need::cheapest_level(needs);
    let remark = if level == cheapest { String::new() } else { format!("; the lab simulates `{level}`") };
    let reads = match workload.api {
        Some(Api::ZooKeeper) if needs.iter().all(|need| need.allows(concur::Level::Causal)) => "the tree without `sync`".into(),
        Some(Api::ZooKeeper) => "the tree after a `sync`".into(),
        Some(Api::Etcd) if cheapest.uses_token() => format!("{subject} at `{cheapest}` (metadata `concur-level` and `concur-token`)"),
        Some(Api::Etcd) if cheapest != concur::Level::Strong => format!("{subject} at `{cheapest}` (metadata `concur-level`)"),
        _ => format!("{subject} at `{cheapest}`"),
    };
    format!("For {phrases}, read {reads}{grouping} and write with {writes}{remark}.")
}

fn describe_residency(subject: &str, jurisdiction: &str, regulation: Option<&Regulation>) -> String {
    match regulation {
        Some(Regulation { name, caveat, .. }) => format!(
            "For {name}, {subject} stays in the jurisdiction {jurisdiction}; this is a suggested placement rule and not legal advice, \
             and {name} {caveat}."
        ),
        None if jurisdiction.is_empty() => format!("The data of {subject} may lie anywhere."),
        None => format!("The data of {subject} must stay in the jurisdiction {jurisdiction}."),
    }
}
