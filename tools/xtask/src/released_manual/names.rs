//! Each name that the released manual has in backticks must be in the current manual, or in the changelog since that release.

use crate::shell::{files_below, read_file};
use anyhow::{Result, ensure};
use pulldown_cmark::{Event, Parser};
use std::collections::BTreeSet;
use std::path::Path;

pub(super) fn check(released_tree: &Path, current_tree: &Path, changes: &str) -> Result<()> {
    let mut current_pages = read_manual(current_tree)?;
    current_pages.push(changes.to_owned());

    let released_pages = read_manual(released_tree)?;
    let missing_names = find_missing_names(&released_pages, &current_pages);
    ensure!(
        missing_names.is_empty(),
        "these names of the last release's manual are neither in the manual nor in the new part of CHANGELOG.md:\n  {}",
        Vec::from_iter(missing_names).join("\n  ")
    );
    Ok(())
}

fn read_manual(tree: &Path) -> Result<Vec<String>> {
    let mut files = files_below(&tree.join("docs"))?;
    files.retain(|file| file.extension() == Some("md".as_ref()));
    files.push(tree.join("README.md"));
    files.iter().map(|file| read_file(file)).collect()
}

fn find_missing_names(released_pages: &[String], current_pages: &[String]) -> BTreeSet<String> {
    let current_names: BTreeSet<&str> = current_pages.iter().flat_map(|page| split_names(page)).collect();

    let mut missing_names = BTreeSet::new();
    for event in released_pages.iter().flat_map(|page| Parser::new(page)) {
        if let Event::Code(code) = event {
            missing_names.extend(split_names(&code).filter(|name| !current_names.contains(name)).map(String::from));
        }
    }
    missing_names
}

/// The identifiers and flags of a text. A word that ends in a digit, such as `db4`, is a sample value.
fn split_names(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|character: char| !character.is_ascii_alphanumeric() && !"_-".contains(character));
    words.filter(|word| {
        let starts_with_letter = word.trim_start_matches(['-', '_']).starts_with(|first: char| first.is_ascii_alphabetic());
        starts_with_letter && !word.ends_with(|last: char| last.is_ascii_digit())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn missing(released: &str, current: &[&str]) -> Vec<String> {
        let current_pages = Vec::from_iter(current.iter().map(ToString::to_string));
        Vec::from_iter(find_missing_names(&[released.into()], &current_pages))
    }

    #[test]
    fn name_that_is_dropped_without_an_upgrade_step_is_reported() {
        let released = "Call `Store::get_with(key)`, or run `concur get --atomic`.";
        assert_eq!(missing(released, &["Call `Store::get(key)`, or run `concur get` for an atomic read."]), ["--atomic", "get_with"]);
    }

    #[test]
    fn name_may_move_to_an_example_or_to_the_changelog() {
        let released = "Call `get_with`, or pass `--atomic`.";
        assert!(missing(released, &["```rust\nstore.get_with(key)\n```", "| `--atomic` is the default |"]).is_empty());
    }

    #[test]
    fn prose_and_sample_values_are_no_names() {
        assert!(missing("Formerly, `db4` waited for `300ms`.", &[""]).is_empty());
    }
}
