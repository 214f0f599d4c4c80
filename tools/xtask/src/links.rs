//! Tests that the links between Markdown files resolve, as do the mentions of such files in sources, and that the manual's index is complete.

use crate::shell::{files_below, repository_root};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

const SOURCE_DIRS: [&str; 7] = ["crates", "docs", "examples", "packaging", "sdk", "tests", "tools"];

#[derive(Default)]
struct Page {
    anchors: BTreeSet<String>,
    links: Vec<String>,
}

impl Page {
    fn parse(text: &str) -> Self {
        let mut page = Self::default();
        for line in text.split("```").step_by(2).flat_map(str::lines) {
            let prose: String = line.split('`').step_by(2).collect();
            let targets = prose.split("](").skip(1).filter_map(|rest| rest.split(')').next());
            page.links.extend(targets.filter(|target| !target.contains("://")).map(String::from));
            if line.starts_with('#') {
                // GitHub's rule for the anchor of a heading.
                let heading: String = line.chars().filter(|&c| c.is_alphanumeric() || " -_".contains(c)).collect();
                page.anchors.insert(heading.trim().to_lowercase().replace(' ', "-"));
            }
        }
        page
    }
}

/// The text files of the repository. It does not ask Git, because the tests also run in a source archive.
fn read_sources() -> BTreeMap<PathBuf, String> {
    let root = repository_root().canonicalize().unwrap();
    let list = |dir: &Path| std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let mut pending: Vec<_> = list(&root).filter(|path| is_markdown(path)).chain(SOURCE_DIRS.map(|dir| root.join(dir))).collect();
    let mut sources = BTreeMap::new();
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(list(&path).filter(|path| !path.ends_with("target") && !path.ends_with("node_modules")));
        } else if let Ok(text) = std::fs::read_to_string(&path) {
            sources.insert(path, text);
        }
    }
    sources
}

fn is_markdown(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "md")
}

/// The words that name a Markdown file by its path from the repository's root.
fn page_mentions(text: &str) -> impl Iterator<Item = &str> {
    let words = text
        .lines()
        .filter(|line| line.contains(".md"))
        .flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && !"/.#-_".contains(c)));
    let paths = words.map(|word| word.rsplit("../").next().unwrap().trim_end_matches('.'));
    paths.filter(|path| path.contains(".md") && path.split_once('/').is_some_and(|(dir, _)| SOURCE_DIRS.contains(&dir)))
}

#[test]
fn links_and_mentions_resolve() {
    let sources = read_sources();
    let pages: BTreeMap<_, _> =
        sources.iter().filter(|(path, _)| is_markdown(path)).map(|(path, text)| (path, Page::parse(text))).collect();
    let (mut link_count, mut failures) = (0, Vec::new());
    for (path, text) in &sources {
        let (base, links): (_, Vec<&str>) = match pages.get(path) {
            Some(page) => (path.with_file_name(""), page.links.iter().map(String::as_str).collect()),
            None => (repository_root(), page_mentions(text).collect()),
        };
        link_count += links.len();
        for link in links {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { Ok(path.clone()) } else { base.join(file).canonicalize() };
            if !target.is_ok_and(|target| anchor.is_empty() || pages.get(&target).is_some_and(|page| page.anchors.contains(anchor))) {
                failures.push(format!("{}: {link}", path.display()));
            }
        }
    }
    assert!(link_count >= 500, "expected at least 500 links, found {link_count}");
    assert!(failures.is_empty(), "these links do not resolve:\n{}", failures.join("\n"));
}

#[test]
fn index_lists_every_page_of_the_manual() {
    let docs = repository_root().join("docs");
    let index = Page::parse(&std::fs::read_to_string(docs.join("README.md")).unwrap());
    for path in files_below(&docs).unwrap().into_iter().filter(|path| is_markdown(path)) {
        assert!(
            path.ends_with("README.md") || index.links.iter().any(|link| docs.join(link) == path),
            "the index lacks {}",
            path.display()
        );
    }
}
