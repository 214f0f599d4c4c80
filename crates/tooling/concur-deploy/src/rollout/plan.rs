//! A [`RolloutPlan`] lists the steps of a rollout, and is the text that an operator reviews.

use super::consent::{Risk, risks_of_apply};
use concur::apply::Plan;
use concur_base::helpers::pluralise;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt;

/// What separates the machines and the cluster from the file. It displays as the text of `concur rollout --dry-run`, and serialises as
/// that command's JSON.
#[derive(Debug, Clone, Default, Serialize)]
#[non_exhaustive]
pub struct RolloutPlan {
    /// The steps, in order.
    pub steps: Vec<Step>,
    /// How each machine differs from its bundle, by the node's name.
    pub changes: BTreeMap<String, Vec<String>>,
    /// The reasons why it needs consent. An outage that is due to a faulty node is not among them, but found just before a restart.
    pub risks: Vec<Risk>,
    /// What the operator should know.
    pub warnings: Vec<String>,
    /// The plan of `concur apply`. It is `None` while the cluster is down; a second plan then follows these steps.
    pub apply: Option<Plan>,
}

/// One step of a rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Step {
    /// What it does.
    pub action: Action,
    /// The nodes that it concerns.
    pub nodes: Vec<String>,
}

/// What a [`Step`] does. A plan has its actions in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Action {
    /// Starts all nodes as an empty cluster.
    Found,
    /// Installs the bundles of running nodes, without a restart.
    Install,
    /// Starts the nodes that are down, together, because they may need each other.
    Start,
    /// Starts the nodes that are not in the cluster, and waits until they have joined.
    Add,
    /// Applies those changes of the file that a retirement needs.
    PrepareRetirement,
    /// Restarts a node with a list that lacks it, and waits until it has handed over its votes and namespaces.
    Retire,
    /// Stops and disables a retired node, and removes it from the cluster and the deployment directory.
    Remove,
    /// Restarts one node, and waits until it is ready.
    Restart,
    /// Applies the file.
    Apply,
}

impl RolloutPlan {
    /// Whether anything differs from the file, including what no step changes.
    pub fn has_differences(&self) -> bool {
        !self.steps.is_empty() || self.apply.as_ref().is_none_or(|apply| apply.has_differences(false))
    }

    /// Adds a step for these nodes, unless there are none.
    pub(super) fn add_step(&mut self, action: Action, nodes: Vec<String>) {
        if !nodes.is_empty() {
            self.steps.push(Step { action, nodes });
        }
    }

    pub(super) fn has_action(&self, action: Action) -> bool {
        self.steps.iter().any(|step| step.action == action)
    }

    /// The text of the apply's plan, without the advice that the steps carry out.
    fn apply_text(&self, apply: &Plan) -> String {
        if self.steps.is_empty() {
            return apply.to_string();
        }

        let mut shown = apply.clone();
        shown.restarts.clear();
        shown.node_differences.clear();
        shown.uncompared_nodes.clear();
        if self.has_action(Action::Start) || self.has_action(Action::Add) {
            for change in &mut shown.changes {
                change.obstacle = None;
            }
        }

        let text = shown.to_string();
        if !shown.is_empty() {
            return format!("Applying the file makes {text}");
        }
        // The first paragraph would say that the cluster matches.
        text.split_once("\n\n").map(|(_, details)| details.to_owned()).unwrap_or_default()
    }

    /// A paragraph for each group of nodes that have the same changes.
    fn change_paragraphs(&self) -> Vec<String> {
        let mut groups: Vec<(Vec<&str>, &Vec<String>)> = Vec::new();
        for (node, changes) in &self.changes {
            match groups.iter_mut().find(|(_, known)| *known == changes) {
                Some((nodes, _)) => nodes.push(node),
                None => groups.push((vec![node], changes)),
            }
        }
        groups.iter().map(|(nodes, changes)| list_paragraph(&format!("On {}:", nodes.join(", ")), changes)).collect()
    }
}

/// The last line has no line break.
impl fmt::Display for RolloutPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let steps = Vec::from_iter(self.steps.iter().zip(1..).map(|(step, number)| format!("{number}. {step}")));
        let mut paragraphs = vec![list_paragraph(&format!("The rollout takes {}:", pluralise(steps.len(), "step")), &steps)];
        paragraphs.extend(self.change_paragraphs());
        paragraphs.push(match &self.apply {
            Some(apply) => self.apply_text(apply),
            None => "Once the cluster is up, it is compared with the file, and a second plan may follow.".into(),
        });
        paragraphs.push(list_paragraph("Warnings:", &self.warnings));

        // The apply's plan lists its own consents.
        let listed_risks = self.apply.as_ref().map(risks_of_apply).unwrap_or_default();
        let own_risks = self.risks.iter().filter(|risk| !listed_risks.contains(risk));
        let consents = Vec::from_iter(own_risks.map(|risk| format!("{}\n      {}", risk.flag(), risk.reason)));
        paragraphs.push(list_paragraph("These flags give the consent that the rollout needs:", &consents));

        paragraphs.retain(|paragraph| !paragraph.is_empty());
        f.write_str(&paragraphs.join("\n\n"))
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes = self.nodes.join(", ");
        match self.action {
            Action::Found => write!(f, "found a new, empty cluster on {nodes}"),
            Action::Install => write!(f, "update {nodes} without a restart"),
            Action::Start => write!(f, "start {nodes}"),
            Action::Add => write!(f, "add {nodes}"),
            Action::PrepareRetirement => write!(f, "apply the changes that the retirement of {nodes} needs"),
            Action::Retire => write!(f, "retire {nodes}"),
            Action::Remove => write!(f, "stop {nodes}, and remove it from the cluster"),
            Action::Restart => write!(f, "restart {nodes}"),
            Action::Apply => f.write_str("apply the file"),
        }
    }
}

/// A heading with indented lines, or nothing if there are no lines.
fn list_paragraph(heading: &str, lines: &[String]) -> String {
    if lines.is_empty() { String::new() } else { format!("{heading}\n  {}", lines.join("\n  ")) }
}
