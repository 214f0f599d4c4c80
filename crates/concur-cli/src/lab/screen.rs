//! The verdict on one terminal screen: the recommendation and its reason, the three answers, the picks, and the next command.

use super::format_millis;
use crate::terminal::output::Table;
use concur::Objective;
use concur_core::internal::pluralise;
use concur_lab::{Pick, PickLabel, Recommendation, SearchResult};

const COLUMNS_MAX: usize = 100;
const LINES_MAX: usize = 30;
/// The space that a [`Table`] leaves between columns.
const COLUMN_GAP: usize = 2;
/// The most declared namespaces and the most warnings on the screen. A line counts the others.
const NAMESPACES_MAX: usize = 3;
const WARNINGS_MAX: usize = 2;

/// Text that is wrapped.
struct Paragraph {
    /// A line above the text, which is then indented.
    heading: Option<&'static str>,
    text: String,
    /// Whether it keeps its last clauses on a full screen, because they may name an unmet constraint or a risk.
    is_essential: bool,
}

/// The screen, ending with `next_steps`. Commands are never wrapped.
pub(super) fn render(result: &SearchResult, next_steps: &str) -> String {
    let mut opening: Vec<Paragraph> = opening_paragraphs(result);
    let mut answers: Vec<Paragraph> = result
        .answers
        .iter()
        .map(|answer| Paragraph { heading: Some(answer.question), text: answer.answer.clone(), is_essential: false })
        .collect();
    let table = picks_table(result);

    loop {
        let [opening_text, answers_text] =
            [&opening, &answers].map(|paragraphs| String::from_iter(paragraphs.iter().map(Paragraph::render)));
        let screen = format!("{opening_text}\n{answers_text}\n{table}\n{next_steps}");

        let shortenable = opening.iter_mut().chain(&mut answers).filter_map(|paragraph| Some((paragraph.last_clause()?, paragraph)));
        match shortenable.max_by_key(|(_, paragraph)| paragraph.text.len()) {
            Some((start, longest)) if screen.lines().count() > LINES_MAX => longest.text.replace_range(start.., " …"),
            _ => return screen,
        }
    }
}

/// The headline, the reason and the warnings.
fn opening_paragraphs(result: &SearchResult) -> Vec<Paragraph> {
    let essential = |text: String| Paragraph { heading: None, text, is_essential: true };
    let (default, declared) = result.headline.split_at(result.headline.len().min(1));
    let mut paragraphs = Vec::from_iter(default.iter().cloned().map(essential));
    paragraphs.push(Paragraph { heading: None, text: format!("Why: {}", result.reason), is_essential: false });
    paragraphs.extend(declared.iter().take(NAMESPACES_MAX).cloned().map(essential));
    paragraphs.extend(result.warnings.iter().take(WARNINGS_MAX).map(|warning| essential(format!("Warning: {warning}"))));

    let omitted = [("namespaces", declared.len(), NAMESPACES_MAX), ("warnings", result.warnings.len(), WARNINGS_MAX)];
    let omitted =
        Vec::from_iter(omitted.iter().filter(|(_, count, max)| count > max).map(|(noun, count, _)| format!("all {count} {noun}")));
    if !omitted.is_empty() {
        paragraphs.push(essential(format!("The report has {}.", omitted.join(" and "))));
    }
    paragraphs
}

impl Paragraph {
    fn render(&self) -> String {
        let (heading, indent) = self.heading.map_or((String::new(), ""), |heading| (format!("{heading}\n"), "  "));
        let lines = wrap(&self.text, COLUMNS_MAX - indent.len());
        heading + &String::from_iter(lines.iter().map(|line| format!("{indent}{line}\n")))
    }

    /// The position of the punctuation before the last sentence or clause, if that may be left out.
    fn last_clause(&self) -> Option<usize> {
        // A latency of writes alone would seem to contradict the table, which includes the reads.
        let last_semicolon =
            self.text.rmatch_indices("; ").map(|(start, _)| start).find(|&start| !self.text[start..].starts_with("; reads"));
        self.text.rfind(". ").max(last_semicolon).filter(|_| !self.is_essential)
    }
}

/// The picks side by side, one in each column.
fn picks_table(result: &SearchResult) -> String {
    let picks = &result.picks;
    let row = |title: &str, cell: &dyn Fn(&Pick) -> String| (title.to_owned(), Vec::from_iter(picks.iter().map(cell)));
    let title = if result.recommendations.len() > 1 { "`default`" } else { "" };
    let mut rows = vec![
        row(title, &|pick| Vec::from_iter(pick.labels.iter().copied().map(PickLabel::name)).join(", ").to_uppercase()),
        row("system", &system_cell),
        row("regions", &|pick| regions_cell(&pick.system)),
        row("mean, p99", &|pick| format!("{}, {}", format_millis(pick.mean_ms), format_millis(pick.p99_ms))),
    ];

    let objective_title = match result.objective.parse() {
        Ok(Objective::Median) => Some("median"),
        Ok(Objective::WorstRegion) => Some("worst region"),
        _ => None,
    };
    rows.extend(objective_title.map(|title| row(title, &|pick| format_millis(pick.system.objective_value))));
    if result.objective == Objective::Throughput.name() {
        rows.push(row("peak ops/s", &|pick| format!("{:.0}", pick.system.objective_value)));
    }
    if picks.iter().any(|pick| pick.after_ms.is_some()) {
        rows.push(row("after failure", &|pick| pick.after_ms.map_or("-".into(), |ms| format!("{} (mean)", format_millis(ms)))));
    }
    rows.push(row("cost a month", &|pick| format!("${:.0}", pick.monthly_cost)));

    let title_columns = rows.iter().map(|(title, _)| title.len()).max().unwrap_or_default();
    let cell_columns = (COLUMNS_MAX - title_columns) / picks.len().max(1) - COLUMN_GAP;
    let mut table = Table::default();
    for (title, cells) in rows {
        let wrapped_cells: Vec<Vec<String>> = cells.iter().map(|cell| wrap(cell, cell_columns)).collect();
        for line in 0..wrapped_cells.iter().map(Vec::len).max().unwrap_or_default() {
            let title = if line == 0 { title.clone() } else { String::new() };
            table.add_row(std::iter::once(title).chain(wrapped_cells.iter().map(|lines| lines.get(line).cloned().unwrap_or_default())));
        }
    }
    table.render()
}

/// A cell such as "raft, 4 voters, 2 to write".
fn system_cell(pick: &Pick) -> String {
    let system = &pick.system;
    let quorums = match system.quorums {
        Some((_, accept, _)) => format!(", {accept} to write"),
        None if system.quorums_by_region => ", by region".into(),
        None => String::new(),
    };
    format!("{}, {}{quorums}", system.strategy, pluralise(system.regions.len(), "voter"))
}

/// A cell such as "virginia (leader), ohio ×2, 1 observer".
fn regions_cell(system: &Recommendation) -> String {
    let mut groups: Vec<&[String]> = system.regions.chunk_by(PartialEq::eq).collect();
    let is_leader = |group: &[String]| system.leader.as_ref() == group.first();
    groups.sort_by_key(|group| !is_leader(group));

    let describe = |group: &&[String]| {
        let count = if group.len() > 1 { format!(" ×{}", group.len()) } else { String::new() };
        let role = if is_leader(group) && groups.len() > 1 { " (leader)" } else { "" };
        format!("{}{count}{role}", group[0])
    };
    let observers = (!system.observers.is_empty()).then(|| pluralise(system.observers.len(), "observer"));
    Vec::from_iter(groups.iter().map(describe).chain(observers)).join(", ")
}

/// Breaks text between words, but not between a number and its unit. A word that is longer than a line is split.
fn wrap(text: &str, columns: usize) -> Vec<String> {
    let mut phrases: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        let is_unit = matches!(word.trim_end_matches([',', '.', ';', ':', ')']), "ms" | "s" | "%" | "…");
        match phrases.last_mut() {
            Some(number) if is_unit => *number += &format!(" {word}"),
            _ => phrases.push(word.into()),
        }
    }

    let mut lines: Vec<String> = Vec::new();
    for phrase in phrases {
        let characters: Vec<char> = phrase.chars().collect();
        match lines.last_mut() {
            Some(line) if line.chars().count() + 1 + characters.len() <= columns => *line += &format!(" {phrase}"),
            _ => lines.extend(characters.chunks(columns).map(String::from_iter)),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrap_keeps_units_with_their_numbers_and_splits_long_words() {
        assert_eq!(wrap("takes 120 ms.", 10), ["takes", "120 ms."]);
        assert_eq!(wrap("in abcdefgh", 5), ["in", "abcde", "fgh"]);
    }
}
