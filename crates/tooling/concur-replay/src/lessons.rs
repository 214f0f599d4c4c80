//! Lessons: short scripts that run on the real protocols under every checker, with captions written from their observations.
//!
//! A strategy's traits select its scripts and introductions, so a new protocol of the registry gets its lessons without a change here.
//! `assets/explanations.txt` adds the reasons for its steps.

mod comparison;
mod custom;
mod dependencies;
mod labels;
mod message_text;
mod narration;
mod playground;
mod script;
mod strategy;

use crate::format::escape_html;
use crate::page::{html_document, paragraph};
use concur_base::Strategy;

pub use custom::{Attempt, CustomScript, Playback, Request, Step};
pub use playground::Playground;
pub use script::LessonError;

/// One page of a course.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lesson {
    /// The file name by which other pages link to it.
    pub file_name: String,
    /// Its title.
    pub title: String,
    /// Its result in a sentence or two, with figures from the run.
    pub summary: String,
    /// The page.
    pub html: String,
}

/// Runs the lessons of `strategies` and returns their pages, which belong in one directory. The index comes first.
///
/// Each strategy gets three lessons. One more page compares a write under every registered strategy, and one compares the read levels under
/// the first of `strategies`.
///
/// # Errors
///
/// Fails if a checker finds a violation, or if a protocol does not finish a step of a script in time.
pub fn course(strategies: &[Strategy]) -> Result<Vec<Lesson>, LessonError> {
    let mut sections = Vec::new();
    for &strategy in strategies {
        let third_lesson = if strategy.traits.has_leader { strategy::election_lesson } else { strategy::conflict_lesson };
        sections.push((
            strategy.traits.title,
            vec![strategy::write_lesson(strategy)?, strategy::failure_lesson(strategy)?, third_lesson(strategy)?],
        ));
    }
    let mut comparisons = vec![comparison::compare_writes(concur_decision::registry())?];
    comparisons.extend(strategies.first().copied().map(comparison::compare_read_levels).transpose()?);
    sections.push(("Comparisons", comparisons));
    let sections: Vec<(&str, Vec<Lesson>)> =
        sections.into_iter().map(|(title, drafts)| (title, drafts.into_iter().map(render_lesson).collect())).collect();
    Ok([index_page(&sections)].into_iter().chain(sections.into_iter().flat_map(|(_, lessons)| lessons)).collect())
}

fn render_lesson(draft: script::Draft) -> Lesson {
    let (file_name, title, summary) = (draft.file_name.clone(), draft.title.clone(), draft.summary.clone());
    Lesson { file_name, title, summary, html: draft.render("<nav><a href=\"index.html\">All lessons</a></nav>\n") }
}

fn index_page(sections: &[(&str, Vec<Lesson>)]) -> Lesson {
    let title = "Consensus, step by step".to_owned();
    let summary = "Each lesson runs Concur's real protocol code in the simulator. The captions and their figures come from that run.";
    let mut body = paragraph("intro", summary);
    for (section_title, lessons) in sections {
        body += &format!("<h2>{}</h2>\n<ul class=\"lessons\">\n", escape_html(section_title));
        for Lesson { file_name, title, summary, .. } in lessons {
            let [file_name, title, summary] = [file_name, title, summary].map(|text| escape_html(text));
            body += &format!("<li><a href=\"./{file_name}\">{title}</a><p>{summary}</p></li>\n");
        }
        body += "</ul>\n";
    }
    Lesson { file_name: "index.html".to_owned(), html: html_document(&title, &body), title, summary: summary.to_owned() }
}
