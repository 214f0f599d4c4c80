//! The clients' observations, and the invariants that span clients.

use super::CLIENT_COUNT;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

pub(super) const RECIPES: [&str; 8] = ["mutex", "rw", "semaphore", "election", "document", "group", "barrier", "double"];
pub(super) const SEMAPHORE_LIMIT: u32 = 2;

/// A file with one event per line.
pub(super) struct History {
    pub(super) path: String,
}

#[derive(Debug)]
pub(super) struct Event {
    recipe: String,
    client: usize,
    /// `done` ends one use of the recipe.
    step: String,
    numbers: Vec<u128>,
}

impl Event {
    pub(super) fn completes(&self, recipe: &str, client: usize) -> bool {
        self.recipe == recipe && self.client == client && self.step == "done"
    }
}

impl History {
    pub(super) fn create(path: String) -> Self {
        std::fs::write(&path, "").unwrap();
        Self { path }
    }

    /// Appends with a single write, so that lines do not mix.
    pub(super) fn record(&self, recipe: &str, client: usize, step: &str, numbers: &[u128]) {
        let line = format!("{recipe} {client} {step}{}\n", numbers.iter().map(|number| format!(" {number}")).collect::<String>());
        std::fs::File::options().append(true).open(&self.path).unwrap().write_all(line.as_bytes()).unwrap();
    }

    pub(super) fn read(&self) -> Vec<Event> {
        let parse = |line: &str| {
            let words: Vec<&str> = line.split_whitespace().collect();
            let numbers = words[3..].iter().map(|word| word.parse().unwrap()).collect();
            Event { recipe: words[0].into(), client: words[1].parse().unwrap(), step: words[2].into(), numbers }
        };
        std::fs::read_to_string(&self.path).unwrap().split_inclusive('\n').filter(|line| line.ends_with('\n')).map(parse).collect()
    }

    pub(super) fn check(&self) {
        let all_events = self.read();
        for recipe in RECIPES {
            let events: Vec<&Event> = all_events.iter().filter(|event| event.recipe == recipe).collect();
            let done: Vec<&[u128]> = events.iter().filter(|event| event.step == "done").map(|event| &event.numbers[..]).collect();
            eprintln!("{recipe}: {} uses", done.len());
            match recipe {
                "document" => check_document(&done),
                "group" => check_views(&done),
                "barrier" | "double" => check_barrier(&events),
                _ => check_lock(recipe, done),
            }
        }
    }
}

/// A use is `[first revision, last revision, token, the most holders that it allows]`. The lock was held between the revisions.
fn check_lock(recipe: &str, mut uses: Vec<&[u128]>) {
    uses.sort();
    for (index, later) in uses.iter().enumerate() {
        let (overlapping, ended): (Vec<&[u128]>, Vec<&[u128]>) = uses[..index].iter().partition(|earlier| earlier[1] > later[0]);
        let holders_max = overlapping.iter().chain([later]).map(|held| held[3]).min().unwrap();
        assert!((overlapping.len() as u128) < holders_max, "{recipe}: {later:?} was held together with {overlapping:?}");
        let has_lower_token = |earlier: &&[u128]| earlier[2] < later[2] || (earlier[3] > 1 && later[3] > 1);
        assert!(ended.iter().all(has_lower_token), "{recipe}: the token of {later:?} is not above all earlier ones");
    }
}

/// A use is `[revision, the number of updates in the written document]`.
fn check_document(uses: &[&[u128]]) {
    let mut uses = uses.to_vec();
    uses.sort();
    assert!(uses.windows(2).all(|pair| pair[0][1] < pair[1][1]), "an update was lost: {uses:?}");
}

/// A use is the view's number, followed by the process IDs of its members.
fn check_views(uses: &[&[u128]]) {
    let mut views = BTreeMap::new();
    for view in uses {
        assert_eq!(views.entry(view[0]).or_insert(view), &view, "two views have one number");
    }
}

/// Each event has its generation. `finished` precedes leaving, and `confirmed` says that the lease was still held afterwards.
fn check_barrier(events: &[&Event]) {
    let (mut arrived, mut left) = (BTreeMap::<u128, BTreeSet<usize>>::new(), BTreeSet::new());
    let mut finished_late = BTreeSet::new();
    for event in events {
        let generation = event.numbers[0];
        match event.step.as_str() {
            "arriving" => _ = arrived.entry(generation).or_default().insert(event.client),
            "finished" if left.contains(&generation) => _ = finished_late.insert((generation, event.client)),
            "finished" => {}
            "confirmed" => assert!(!finished_late.contains(&(generation, event.client)), "a client left before {event:?}"),
            step => {
                assert_eq!(arrived[&generation].len(), CLIENT_COUNT, "{event:?} came before all arrivals");
                // Entering a generation claims that the previous one is empty.
                left.extend(if step == "done" { Some(generation) } else { generation.checked_sub(1) });
            }
        }
    }
}
