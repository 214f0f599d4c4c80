//! Over generated scenarios, every sentence of a report agrees with its figure.

use crate::properties::generate_scenario;
use concur::Scenario;
use concur_base::Rng;
use concur_charts::{Palette, Picture, Unit};
use concur_lab::{Comparison, Search};

const UNITS: [&str; 7] = ["µs", "ms", "s", "%", "B", "kB", "MB"];

/// The quantities in a text, such as "34 ms" and "47k/s".
fn quantities(text: &str) -> Vec<String> {
    let words = Vec::from_iter(text.split([' ', '<', '>']).map(|word| word.trim_matches(['(', ')', ',', '.', ':', ';', '≈'])));
    let is_number = |word: &str| word.starts_with(|character: char| character.is_ascii_digit());
    let rates = words.iter().filter(|word| is_number(word) && word.ends_with("/s")).map(|word| word.to_string());
    words.windows(2).filter(|pair| is_number(pair[0]) && UNITS.contains(&pair[1])).map(|pair| pair.join(" ")).chain(rates).collect()
}

/// A drawing without its description for screen readers, which repeats the caption.
fn drawn_markup(picture: &dyn Picture) -> String {
    let drawing = picture.draw(720, &Palette::new(picture.names()));
    drawing.split("<desc>").map(|part| part.split_once("</desc>").map_or(part, |(_, rest)| rest)).collect()
}

/// Returns how many quantities were checked.
fn check_captions(comparison: &Comparison<'_>, context: &str) -> usize {
    let regions = Vec::from_iter(comparison.round_trips().rows.into_iter().map(|row| row.name));
    let strategies = Vec::from_iter(comparison.standings.iter().map(|result| result.ranked.candidate.name().to_owned()));
    let mut count = 0;
    for (name, picture) in comparison.figures().unwrap() {
        let (answer, drawn) = (picture.answer(), drawn_markup(picture.as_ref()));
        // These sentences are about an absent observer or candidate, and about the caption's own threshold.
        let describes_drawing =
            |sentence: &&str| ["would shorten", "not drawn", "differs by less than"].iter().all(|it| !sentence.contains(it));
        let caption: String = answer.split_inclusive(". ").filter(describes_drawing).collect();

        let drawn_quantities = quantities(&drawn);
        for quantity in quantities(&caption) {
            assert!(drawn_quantities.contains(&quantity), "`{name}` does not draw {quantity}: {answer}\n{context}");
            count += 1;
        }
        let footnotes = picture.footnotes().concat();
        for word in regions.iter().chain(&strategies).filter(|word| caption.contains(*word)) {
            // The sequence diagram shows the recommended strategy without naming it.
            let is_implied = name == "lanes" && *word == strategies[0];
            assert!(is_implied || drawn.contains(word) || footnotes.contains(word), "`{name}` does not draw {word}: {answer}\n{context}");
        }
    }
    count
}

fn check_maps(comparison: &Comparison<'_>, context: &str) {
    let maps = comparison.namespace_maps().maps;
    for recommendation in comparison.recommendations().iter().filter(|it| it.is_declared || it.namespace == "default") {
        let map = maps.iter().find(|map| map.namespace == recommendation.namespace).expect(context);
        let replicas = map.map.sites.iter().flat_map(|site| std::iter::repeat_n(site.name.clone(), site.replica_count));
        assert_eq!(Vec::from_iter(replicas), recommendation.regions, "{context}");

        let drawn = drawn_markup(map);
        for region in &recommendation.by_region {
            let median = Unit::Milliseconds.text(region.writes.expect(context).median_ms);
            let line = format!("{} ({}): writes {median}", region.region, Unit::Share.text(region.share));
            assert!(drawn.contains(&line), "the map of {} lacks {line:?}\n{context}", map.namespace);
        }
    }
}

/// A scenario that is quick to simulate: three regions, one strategy, and a namespace with clients of its own.
fn generate_small_scenario(seed: u64) -> String {
    let mut rng = Rng::new(seed);
    let mut weight = || 1 + rng.below(5);
    format!(
        "clients = {{ virginia = {}, tokyo = {} }}\nworkload = {{ clients = 2 }}\n\
         candidates = {{ strategies = 'raft', replicas = 3, regions = ['virginia', 'ireland', 'tokyo'], survive = 'region' }}\n\
         namespace = [{{ name = 'carts', clients = {{ ireland = 1 }} }}]",
        weight(),
        weight()
    )
}

fn check_scenarios(texts: impl Iterator<Item = String>, with_curves: bool) {
    let mut count = 0;
    for text in texts {
        let scenario = Scenario::from_toml(&text).unwrap();
        // Some generated goals cannot be met.
        let Ok(search) = Search::new(&scenario) else { continue };
        let Ok(comparison) = search.seeds(1).crossovers(with_curves).run() else { continue };
        count += check_captions(&comparison, &text);
        check_maps(&comparison, &text);
    }
    assert!(count >= 10, "only {count} quantities were checked");
}

#[test]
fn captions_agree_with_their_figures() {
    check_scenarios(std::iter::once(generate_small_scenario(1)), false);
}

#[test]
#[ignore = "cargo xtask full matrix"]
fn captions_agree_with_their_figures_matrix() {
    let count = std::env::var("CONCUR_LAB_SCENARIOS").map_or(30, |count| count.parse().unwrap());
    check_scenarios((0..u64::min(count, 30)).map(|seed| generate_scenario(seed, false)), true);
}
