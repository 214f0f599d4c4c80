//! Checks the winner of each scenario in `examples/gallery`, and writes the gallery's tables and pictures.
//!
//! `cargo xtask gallery` runs these tests with `CONCUR_TEST_WRITE=1`. The page's reasons are written by hand, so a new winner fails
//! the test then too.

use concur::{DecisionMaking, Scenario};
use concur_charts::Palette;
use concur_lab::{Comparison, FIGURES, Pick, Recommendation, Search};
use std::path::{Path, PathBuf};

const PAGE: &str = "docs/choose/gallery.md";
/// The longest bar of a winner for all operations, as a share of its rival's.
const OVERALL_RATIO_MAX: f64 = 0.85;
/// How much longer than its rival's any bar of a winner may be, in a picture that is 720 pixels wide.
const LOSS_MAX_PX: f64 = 15.0;

/// A scenario, and the system that the page explains.
struct Exhibit {
    name: &'static str,
    strategy: &'static str,
    voters: usize,
    has_custom_quorums: bool,
}

const EXHIBITS: [Exhibit; 5] = [
    Exhibit { name: "stable-leader", strategy: "raft", voters: 3, has_custom_quorums: false },
    Exhibit { name: "direct-votes", strategy: "raft-direct", voters: 3, has_custom_quorums: false },
    Exhibit { name: "flexible-quorums", strategy: "multipaxos", voters: 4, has_custom_quorums: true },
    Exhibit { name: "rotating-leaders", strategy: "mencius", voters: 3, has_custom_quorums: false },
    Exhibit { name: "optimistic-commits", strategy: "epaxos", voters: 5, has_custom_quorums: false },
];

#[test]
#[ignore = "takes minutes: cargo xtask full gallery"]
fn every_scenario_keeps_its_winner() {
    let mut page = read(PAGE);
    for exhibit in &EXHIBITS {
        let scenario = exhibit.scenario();
        let comparison = Search::new(&scenario).unwrap().crossovers(false).run().unwrap();
        println!("{}: {:#?}", exhibit.name, comparison.ranking_table().rows);

        let winner = &comparison.recommendations()[0];
        let advice = format!("{} has a new winner, so {PAGE} needs a new reason: {}", exhibit.name, comparison.headline()[0]);
        assert_eq!(winner.strategy, exhibit.strategy, "{advice}");
        assert_eq!(winner.regions.len(), exhibit.voters, "{advice}");
        assert_eq!(winner.quorums.is_some(), exhibit.has_custom_quorums, "{advice}");

        page = exhibit.replace_section(&page, &describe(&comparison));
        let picture = if exhibit.strategy == "raft" { draw_against_rotating_leaders(&scenario) } else { draw(&comparison, "why") };
        write_if_asked(&exhibit.picture_path(), &picture);
        exhibit.assert_winner_wins(&picture);
    }
    write_if_asked(PAGE, &page);
}

#[test]
fn every_scenario_is_valid_and_has_its_section_and_a_picture_that_its_winner_wins() {
    let page = read(PAGE);
    for exhibit in &EXHIBITS {
        Search::new(&exhibit.scenario()).unwrap();
        assert!(page.contains(&exhibit.start_marker()), "{}", exhibit.name);
        assert!(page.contains(&format!("(../pictures/gallery/{}.svg)", exhibit.name)), "{}", exhibit.name);
        exhibit.assert_winner_wins(&read(&exhibit.picture_path()));
    }
    let file_count = std::fs::read_dir(repository_path("examples/gallery")).unwrap().count();
    assert_eq!(file_count, EXHIBITS.len());
}

impl Exhibit {
    fn scenario(&self) -> Scenario {
        Scenario::from_toml(&read(&format!("examples/gallery/{}.toml", self.name))).unwrap()
    }

    fn picture_path(&self) -> String {
        format!("docs/pictures/gallery/{}.svg", self.name)
    }

    /// Reads the bars as they are drawn. Each group has the winner's bar above its rival's, and the first group has all operations.
    fn assert_winner_wins(&self, picture: &str) {
        let attribute =
            |element: &str, name: &str| element.split_once(&format!(" {name}=\"")).unwrap().1.split('"').next().unwrap().to_owned();
        let bars = Vec::from_iter(picture.lines().filter(|line| line.starts_with("<rect class=\"dot ")));
        let winner_class = Palette::default().class(self.strategy);
        let winner_colour = winner_class.split(' ').next().unwrap();
        let mut lengths = Vec::new();
        for group in bars.chunks(2) {
            assert_eq!(attribute(group[0], "class"), format!("dot {winner_colour} tint0"), "{}", self.name);
            lengths.push([group[0], group[1]].map(|bar| attribute(bar, "width").parse::<f64>().unwrap()));
        }

        let [winner, rival] = lengths[0];
        assert!(winner <= OVERALL_RATIO_MAX * rival, "{} hardly wins overall: {lengths:?}", self.name);
        assert!(lengths.iter().all(|[winner, rival]| winner - rival <= LOSS_MAX_PX), "{} visibly loses: {lengths:?}", self.name);
    }

    fn start_marker(&self) -> String {
        format!("<!-- generated: {} -->\n", self.name)
    }

    fn replace_section(&self, page: &str, section: &str) -> String {
        let marker = self.start_marker();
        let (before, rest) = page.split_once(&marker).unwrap();
        let end = rest.find("<!-- end -->").unwrap();
        format!("{before}{marker}{section}{}", &rest[end..])
    }
}

/// The lab's recommendation, and its table as Markdown.
fn describe(comparison: &Comparison<'_>) -> String {
    let mut text = format!("> {}\n\n", comparison.headline()[0]);
    text += "| | strategy | voters | mean | p99 | a month |\n";
    text += "| --- | --- | --- | --- | --- | --- |\n";
    for pick in comparison.picks() {
        text += &table_row(&pick);
    }
    text + "\n"
}

fn table_row(pick: &Pick) -> String {
    let Pick { system, mean_ms, p99_ms, monthly_cost, .. } = pick;
    let labels: Vec<&str> = pick.labels.iter().map(|label| label.name()).collect();
    let labels = labels.join(", ");
    let strategy = describe_strategy(system);
    let voters = system.regions.join(", ");
    format!("| {labels} | {strategy} | {voters} | {mean_ms:.0} ms | {p99_ms:.0} ms | ${monthly_cost:.0} |\n")
}

fn describe_strategy(system: &Recommendation) -> String {
    match system.quorums {
        Some((prepare, accept, _)) => format!("`{}`, `prepare = {prepare}`, `accept = {accept}`", system.strategy),
        None => format!("`{}`", system.strategy),
    }
}

fn draw(comparison: &Comparison<'_>, figure: &str) -> String {
    let (_, build) = FIGURES.iter().find(|(name, _)| *name == figure).unwrap();
    concur_charts::svg(build(comparison).unwrap().as_ref())
}

/// Raft is itself the simplest system, and its runner-up has a stable leader too.
fn draw_against_rotating_leaders(scenario: &Scenario) -> String {
    let mut scenario = scenario.clone();
    scenario.candidates.strategies = vec![DecisionMaking::RAFT, DecisionMaking::MENCIUS];
    draw(&Search::new(&scenario).unwrap().crossovers(false).run().unwrap(), "why")
}

fn repository_path(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)
}

fn read(path: &str) -> String {
    std::fs::read_to_string(repository_path(path)).unwrap()
}

fn write_if_asked(path: &str, text: &str) {
    if std::env::var_os("CONCUR_TEST_WRITE").is_some() {
        std::fs::write(repository_path(path), text).unwrap();
    }
}
