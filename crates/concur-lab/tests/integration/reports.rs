//! Over random cities and needs, every latency, pause and gain in a report's text is in its tables or figures, for the same system.

use crate::properties::generate_scenario;
use concur::{Need, Objective, Scenario};
use concur_base::Rng;
use concur_charts::{Palette, Picture, Unit};
use concur_lab::{Comparison, RankedSystem, Search, SearchResult};
use std::collections::BTreeSet;

const UNITS: [&str; 5] = ["µs", "ms", "s", "min", "%"];
const CITIES: [&str; 12] =
    ["New York", "Lagos", "Tokyo", "London", "Sydney", "San Francisco", "Paris", "Madrid", "Mumbai", "Santiago", "Chicago", "Singapore"];

#[test]
fn text_of_a_report_repeats_its_data() {
    // Two protocols in given regions, without curves, are quick to simulate.
    let limits = "clients = 3\n[candidates]\nstrategies = ['raft', 'raft-direct']\nreplicas = 3\nregions = ['virginia', 'london', 'tokyo']";
    check_scenarios((0..2).map(|seed| generate_cities(seed) + limits), false);
}

#[test]
#[ignore = "cargo xtask full matrix"]
fn text_of_a_report_repeats_its_data_matrix() {
    let count = std::env::var("CONCUR_LAB_SCENARIOS").map_or(30, |count| count.parse().unwrap());
    check_scenarios((0..u64::min(count, 20)).map(generate_cities), true);
    check_scenarios((0..u64::min(count, 30)).map(|seed| generate_scenario(seed, false)), true);
}

/// Three cities and up to two needs. The text ends in `[workload]`.
fn generate_cities(seed: u64) -> String {
    let mut rng = Rng::new(seed);
    let mut pick = |count: usize| rng.below(count as u64) as usize;

    let mut text = String::from("[clients]\n");
    let mut unused = CITIES.to_vec();
    for _ in 0..3 {
        let city = unused.swap_remove(pick(unused.len()));
        text += &format!("'{city}' = {}\n", 1 + pick(3));
    }

    let needs = BTreeSet::from_iter((0..pick(3)).map(|_| Need::ALL[pick(Need::ALL.len())].name()));
    text += "[workload]\n";
    if !needs.is_empty() {
        text += &format!("reads = 0.5\nneeds = {:?}\n", Vec::from_iter(needs));
    }
    text
}

fn check_scenarios(texts: impl Iterator<Item = String>, with_curves: bool) {
    let mut count = 0;
    for text in texts {
        let scenario = Scenario::from_toml(&text).unwrap();
        // Some generated goals cannot be met.
        let Ok(search) = Search::new(&scenario) else { continue };
        let Ok(comparison) = search.seeds(1).crossovers(with_curves).run() else { continue };

        let result = comparison.result();
        count += check_sentences(&comparison, &result, &text);
        count += check_figures(&comparison, &text);
        check_ranking(&comparison, &result, &text);
        check_pauses(&comparison, &result, &text);
        check_maps(&comparison, &text);
    }
    assert!(count >= 10, "only {count} quantities were checked");
}

/// The quantities in a text, such as "34 ms" and "47k/s".
fn quantities(text: &str) -> Vec<String> {
    let words = text.split([' ', '\n', '<', '>']).map(|word| word.trim_matches(['(', ')', ',', '.', ':', ';', '≈']));
    let words = Vec::from_iter(words);
    let is_number = |word: &str| word.starts_with(|character: char| character.is_ascii_digit());
    let rates = words.iter().filter(|word| is_number(word) && word.ends_with("/s")).map(|word| word.to_string());
    words.windows(2).filter(|pair| is_number(pair[0]) && UNITS.contains(&pair[1])).map(|pair| pair.join(" ")).chain(rates).collect()
}

fn ms(value: f64) -> String {
    Unit::Milliseconds.text(value)
}

/// A drawing without its description for screen readers, which repeats the caption.
fn drawn_markup(picture: &dyn Picture) -> String {
    let drawing = picture.draw(720, &Palette::new(picture.names()));
    drawing.split("<desc>").map(|part| part.split_once("</desc>").map_or(part, |(_, rest)| rest)).collect()
}

/// A sentence is about the recommendation for the namespace that it names first, or else for the default one. Returns how many times
/// were checked.
fn check_sentences(comparison: &Comparison<'_>, result: &SearchResult, context: &str) -> usize {
    let mut texts = [&result.verdict, &result.headline, &result.suggestions, &result.table.notes].map(Vec::clone).concat();
    texts.extend(result.answers.iter().map(|answer| answer.answer.clone()));
    texts.extend(comparison.notes().into_iter().map(|(_, note)| note));

    // The goals, the timeouts and the round trips have tables too.
    let mut inputs = Vec::from_iter(comparison.inputs().entries.iter().flat_map(|(_, value)| quantities(value)));
    inputs.extend(comparison.round_trips().rows.iter().flat_map(|row| row.values.iter().copied().map(ms)));
    let maps = comparison.namespace_maps().maps;

    let mut count = 0;
    for sentence in texts.iter().flat_map(|text| text.split(". ")) {
        let mut quoted = sentence.split('`').skip(1).step_by(2);
        let namespace = quoted.find(|name| result.table.rows.iter().any(|row| row[0] == *name)).unwrap_or("default");
        let row = result.table.rows.iter().find(|row| row[0] == namespace).unwrap();
        let mut shown = quantities(&row.join(" "));
        for map in maps.iter().filter(|map| map.namespace == namespace) {
            shown.extend(map.write_ms.iter().chain(&map.read_ms).flatten().copied().map(ms));
        }

        // A quoted setting is no measurement, and a share belongs to the workload or to the round trips.
        let prose = String::from_iter(sentence.split('`').step_by(2));
        for time in quantities(&prose).into_iter().filter(|quantity| !quantity.ends_with('%')) {
            assert!(shown.contains(&time) || inputs.contains(&time), "no table has {time} for `{namespace}`: {sentence}\n{context}");
            count += 1;
        }
    }
    count
}

/// An answer has only values that its figure draws, and names no system but the first. Returns how many quantities were checked.
fn check_figures(comparison: &Comparison<'_>, context: &str) -> usize {
    let figures = comparison.figures().unwrap();
    let mut count = 0;
    for (name, picture) in &figures {
        let answer = picture.answer();
        let mut drawn = quantities(&drawn_markup(picture.as_ref()));
        if *name == "lanes" {
            // Its axis has no room to label every arrival.
            drawn.extend(comparison.sequence_diagram().unwrap().messages.iter().map(|message| ms(message.received_ms)));
        }
        for quantity in quantities(&answer) {
            assert!(drawn.contains(&quantity), "`{name}` does not draw {quantity}: {answer}\n{context}");
            count += 1;
        }

        let names = picture.names();
        let rest = names.first().map_or(answer.clone(), |first| answer.replace(first, ""));
        assert!(names.iter().all(|other| !rest.contains(other)), "`{name}` compares systems: {answer}\n{context}");
        let footnotes = picture.footnotes().join(" ");
        assert!(quantities(&footnotes).iter().all(|quantity| quantity.ends_with('%')), "`{name}`: {footnotes}\n{context}");
    }

    // The report's captions follow its headings, and have no figures at all.
    let html = comparison.report_with("", figures).html().replace('\u{a0}', " ");
    for caption in html.split("</h3>\n<p>").skip(1).chain(html.split("</summary>\n<p>").skip(1)) {
        let (caption, _) = caption.split_once("</p>").unwrap();
        assert_eq!(quantities(caption), [""; 0], "{caption}\n{context}");
    }
    count
}

/// Repeats the arithmetic of a reader, and finds each system of the figures again in the ranking.
fn check_ranking(comparison: &Comparison<'_>, result: &SearchResult, context: &str) {
    let ranking = &result.ranking;
    let context = format!("{:#?}\n{context}", comparison.ranking_table().rows);
    assert_eq!(ranking[0].system, result.recommendations[0], "{context}");

    let gain = |better: &RankedSystem, worse: &RankedSystem| 1.0 - better.score.unwrap() / worse.score.unwrap();
    for ranked in ranking {
        let RankedSystem { healthy, after_failure, outcome, .. } = ranked;
        let Some(score) = ranked.score else { continue };
        assert!((0.75 * healthy + 0.25 * after_failure.unwrap_or(*healthy) - score).abs() < 1e-6, "{outcome}: {context}");

        let Some((_, rest)) = outcome.split_once("row ") else { continue };
        let other = &ranking[rest.split(' ').next().unwrap().parse::<usize>().unwrap() - 1];
        let actual = if outcome.starts_with("row") { gain(other, ranked) } else { gain(ranked, other) };
        match &quantities(outcome)[..] {
            [stated] if stated.ends_with('%') => assert_eq!(*stated, format!("{} %", (100.0 * actual).floor()), "{context}"),
            [_] => assert!(other.score.unwrap() - score <= 5.0, "{outcome}: {context}"),
            _ => assert!(actual < 0.01 || outcome.contains("seeds"), "{outcome}: {context}"),
        }
    }

    if comparison.space().scenario.candidates.objective != Objective::Mean {
        return;
    }
    let shares = Vec::from_iter(result.recommendations[0].by_region.iter().map(|region| region.share));
    for row in comparison.region_latencies().rows {
        let mean_ms: f64 = row.values.iter().zip(&shares).map(|(ms, share)| ms * share).sum();
        for ranked in ranking.iter().filter(|ranked| ranked.name == row.name) {
            assert!((ranked.healthy - mean_ms).abs() < 1e-6, "{} has a mean of {mean_ms} ms in the figure: {context}", row.name);
        }
    }
}

/// The verdict, the table of losses and the timeline give each system the same pause, and the timeline shows all of it.
fn check_pauses(comparison: &Comparison<'_>, result: &SearchResult, context: &str) {
    let (matrix, timeline) = (comparison.loss_matrix(), comparison.fault_timeline().unwrap());
    assert_eq!(timeline.names(), matrix.strategies, "{context}");
    for (index, line) in timeline.lines.iter().enumerate() {
        assert_eq!(line.points.last().unwrap().0, timeline.spans[0].to_s, "{} ends early\n{context}", line.name);

        let outcomes = matrix.losses.iter().map(|loss| loss.outcomes[index]);
        if !outcomes.clone().all(|outcome| outcome.writes) {
            continue;
        }
        let pause_ms = outcomes.map(|outcome| outcome.pause_ms).fold(0.0, f64::max);
        assert!((timeline.pause_s(line) * 1e3 - pause_ms).abs() < 1e-3, "{} pauses for {pause_ms} ms\n{context}", line.name);
        if index == 0 {
            let expected = if pause_ms > 0.0 { ms(pause_ms) } else { "none".into() };
            assert_eq!(result.table.rows[0].last(), Some(&expected), "{context}");
        }
    }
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
