//! Answers every question of [`decide`] in every way, and compares each resulting path with `rules.txt`.

use super::*;
use std::collections::BTreeSet;

const RULES: &str = include_str!("rules.txt");

#[test]
fn every_sequence_of_answers_has_the_outcome_in_the_table() {
    let rows = parse_rows(" => ");
    let mut unused_rows = BTreeSet::from_iter(rows.iter().map(|row| row.line));

    for path in all_paths() {
        let row = rows.iter().find(|row| path.matches(&row.conditions)).unwrap_or_else(|| panic!("no row covers {path:?}"));
        assert!(path.matches(&row.consequences), "{path:?} contradicts `{}`", row.line);
        unused_rows.remove(row.line);
    }
    assert!(unused_rows.is_empty(), "no path reaches {unused_rows:#?}");
}

#[test]
fn every_sequence_of_answers_meets_the_requirements() {
    let paths = all_paths();
    for row in parse_rows(" requires ") {
        let mut matching_paths = paths.iter().filter(|path| path.matches(&row.conditions)).peekable();
        assert!(matching_paths.peek().is_some(), "no path reaches `{}`", row.line);
        for path in matching_paths {
            assert!(path.matches(&row.consequences), "{path:?} contradicts `{}`", row.line);
        }
    }
}

#[test]
fn ordinary_request_to_a_store_needs_no_waiting() {
    for (access, is_strict) in [(StoreAccess::Status, true), (StoreAccess::Data, false), (StoreAccess::Linearizable, true)] {
        let action = Action::UseStore(access);
        let mut evidence = Evidence::default();
        while let Decision::Need(Question::Fact(fact)) = decide(action, &evidence) {
            evidence.set_fact(fact, fact == Fact::AuthEnabled || (fact == Fact::IsStrict && is_strict));
        }
        assert_eq!(decide(action, &evidence), Decision::Allow(Capacity::Delegated), "{access:?}");
    }
}

/// An action, a sequence of answers and the decision, in the words of the table.
#[derive(Debug, Clone)]
struct Path(Vec<String>);

/// Alternative words, of which one must hold.
type Term = Vec<&'static str>;

struct Row {
    line: &'static str,
    conditions: Vec<Term>,
    consequences: Vec<Term>,
}

impl Path {
    fn matches(&self, terms: &[Term]) -> bool {
        terms.iter().all(|term| term.iter().any(|word| self.satisfies(word)))
    }

    fn satisfies(&self, word: &str) -> bool {
        match word.strip_prefix('~') {
            Some(name) => self.0.iter().all(|own| own.trim_start_matches('!').split('=').next() != Some(name)),
            None => self.0.iter().any(|own| own == word),
        }
    }

    fn with(&self, words: &str) -> Self {
        Self(self.0.iter().cloned().chain(words.split_whitespace().map(str::to_owned)).collect())
    }
}

fn parse_rows(separator: &str) -> Vec<Row> {
    let parse_terms = |text: &'static str| text.split_whitespace().map(|term| Vec::from_iter(term.split('|')));
    let mut heading = "";
    let mut rows = Vec::new();
    for line in RULES.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if line.starts_with('[') {
            heading = line.trim_matches(['[', ']']);
        } else if let Some((conditions, consequences)) = line.split_once(separator) {
            let conditions = parse_terms(heading).chain(parse_terms(conditions)).collect();
            rows.push(Row { line, conditions, consequences: parse_terms(consequences).collect() });
        }
    }
    rows
}

fn all_actions() -> Vec<Action> {
    let mut actions = vec![
        Action::EnableAuth,
        Action::DisableAuth,
        Action::Inspect,
        Action::CommandMachine,
        Action::QueryMachine,
        Action::UseUntypedMachine,
        Action::BypassAcls,
        Action::UseTree,
        Action::ConnectToTree,
    ];
    actions.extend([StoreAccess::Status, StoreAccess::Data, StoreAccess::Linearizable].map(Action::UseStore));
    for scope in [
        AdminScope::View,
        AdminScope::Backup,
        AdminScope::Data,
        AdminScope::Consensus,
        AdminScope::Node,
        AdminScope::DryRun,
        AdminScope::Cluster,
        AdminScope::Recovery,
        AdminScope::PrimaryRecovery,
    ] {
        actions.extend([Target::WholeCluster, Target::Namespace].map(|target| Action::Administer(target, scope)));
    }
    actions
}

fn all_paths() -> Vec<Path> {
    let mut pending = Vec::new();
    for action in all_actions() {
        let mut path = Path(Vec::new()).with(&format!("{action:?}").replace(['(', ',', ')'], " "));
        if matches!(action, Action::EnableAuth | Action::DisableAuth) {
            path = path.with("Administer Namespace Data");
        }
        pending.push((action, Evidence::default(), path));
    }

    let mut paths = Vec::new();
    while let Some((action, evidence, path)) = pending.pop() {
        match decide(action, &evidence) {
            Decision::Allow(capacity) => paths.push(path.with(&format!("Allow Allow={capacity:?}"))),
            Decision::Deny(cause) => paths.push(path.with(&format!("Deny={cause:?}").replace(' ', ""))),
            Decision::Need(question) => {
                for (evidence, words) in all_answers(question, evidence) {
                    pending.push((action, evidence, path.with(&words)));
                }
            }
        }
    }
    paths
}

/// The evidence after each possible answer, and that answer's words.
fn all_answers(question: Question, evidence: Evidence) -> Vec<(Evidence, String)> {
    let answer = |words: String, record: &dyn Fn(&mut Evidence)| {
        let mut evidence = evidence;
        record(&mut evidence);
        (evidence, words)
    };
    let yes_and_no = |yes: String, no: String, record: &dyn Fn(&mut Evidence, bool)| {
        vec![answer(yes, &|evidence| record(evidence, true)), answer(no, &|evidence| record(evidence, false))]
    };

    match question {
        Question::Operator => {
            let mut answers = vec![answer("Operator=None".into(), &|evidence| evidence.set_operator(None))];
            for role in [OperatorRole::Viewer, OperatorRole::Backup, OperatorRole::Admin] {
                answers.push(answer(format!("Operator={role:?}"), &|evidence| evidence.set_operator(Some(role))));
            }
            answers
        }
        Question::Protection(check) => {
            use ProtectionState::{Local, Open, Remote, Unconfirmed, Unknown};
            let answer_with = |state| answer(format!("Quorum={check:?} Protection={state:?}"), &|evidence| evidence.set_protection(state));
            [Open, Unconfirmed, Local, Remote, Unknown].map(answer_with).into()
        }
        Question::Fact(fact) => yes_and_no(format!("{fact:?}"), format!("!{fact:?}"), &|evidence, holds| evidence.set_fact(fact, holds)),
        Question::Lookup(lookup) => {
            yes_and_no(format!("{lookup:?}"), format!("!{lookup:?}"), &|evidence, holds| evidence.set_lookup(lookup, holds))
        }
        Question::Check(check) => {
            yes_and_no(format!("{check:?}"), format!("!{check:?} Failed"), &|evidence, has_passed| evidence.set_check(check, has_passed))
        }
    }
}
