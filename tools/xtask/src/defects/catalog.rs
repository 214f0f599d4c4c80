//! The seeded defects in `tools/defects/*.toml`, and the source changes that they describe.

use super::snippet::Source;
use crate::shell::{files_below, read_file, repository_root, rust_files};
use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DefectFile {
    defect: Vec<Defect>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Defect {
    pub(super) name: String,
    pub(super) description: String,
    pub(super) caught_by: Check,
    #[serde(rename = "edit")]
    pub(super) edits: Vec<Edit>,
}

/// The check that must fail with the defect, or pass despite it.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Check {
    /// Flags of `concur check`.
    Sweep(String),
    /// Arguments of `cargo test`.
    Test(String),
    /// Flags of a `concur check` that must pass, because the defect removes only one of two redundant safeguards.
    Nothing(String),
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Edit {
    #[serde(rename = "crate")]
    pub(super) package: String,
    find: String,
    replace: String,
}

pub(super) fn load() -> Result<Vec<Defect>> {
    let (mut defects, mut names) = (Vec::new(), BTreeSet::new());
    for path in files_below(&repository_root().join("tools/defects"))?.into_iter().filter(|path| path.extension() == Some("toml".as_ref()))
    {
        defects.extend(toml::from_str::<DefectFile>(&read_file(&path)?).with_context(|| path.display().to_string())?.defect);
    }
    for defect in &defects {
        ensure!(names.insert(&defect.name), "two defects are named {}", defect.name);
        let is_plain = !defect.name.is_empty() && defect.name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
        ensure!(is_plain, "the defect name {:?} must consist of letters, digits and hyphens", defect.name);
        ensure!(!defect.edits.is_empty(), "the defect {} has no edit", defect.name);
        ensure!(defect.edits.iter().all(|edit| edit.find != edit.replace), "an edit of the defect {} changes nothing", defect.name);
    }
    Ok(defects)
}

/// The unmodified source files of each package in a tree.
pub(super) struct Sources {
    packages: BTreeMap<String, Vec<(PathBuf, Source)>>,
    /// All sources with their tests, to look up the names of tests.
    all_text: String,
}

impl Sources {
    pub(super) fn read(tree: &Path) -> Result<Self> {
        let (mut packages, mut all_text) = (BTreeMap::new(), String::new());
        for entry in std::fs::read_dir(tree.join("crates"))?.chain(std::fs::read_dir(tree.join("examples"))?) {
            let dir = entry?.path();
            let Ok(manifest) = std::fs::read_to_string(dir.join("Cargo.toml")) else { continue };
            let manifest: toml::Table = manifest.parse()?;
            let Some(name) = manifest.get("package").and_then(|package| package.get("name")?.as_str()) else { continue };
            for file in rust_files(&dir)? {
                all_text += &read_file(&file)?;
            }
            let files = rust_files(&dir.join("src"))?.into_iter().map(|path| Ok((path.clone(), Source::new(read_file(&path)?))));
            packages.insert(name.to_owned(), files.collect::<Result<_>>()?);
        }
        Ok(Self { packages, all_text })
    }

    /// The files that a defect changes, each with its original and its defective text.
    pub(super) fn apply(&self, defect: &Defect) -> Result<Vec<(&Path, &str, String)>> {
        let mut edits = Vec::new();
        for edit in &defect.edits {
            edits.push((self.locate(edit).with_context(|| format!("defect {}", defect.name))?, &edit.replace));
        }
        // From the end of each file, so that the remaining ranges stay valid.
        edits.sort_by_key(|((path, _, range), _)| std::cmp::Reverse((*path, range.start)));
        let mut files = Vec::new();
        for edits in edits.chunk_by(|((a, ..), _), ((b, ..), _)| a == b) {
            let ((path, original, _), _) = edits[0];
            let (mut text, mut limit) = (original.to_owned(), original.len());
            for ((.., range), replacement) in edits {
                ensure!(range.end <= limit, "defect {}: two edits overlap in {}", defect.name, path.display());
                // The line break ends a comment at the end of the replacement.
                text.replace_range(range.clone(), &format!("{}\n", replacement.trim()));
                limit = range.start;
            }
            files.push((path, original, text));
        }
        Ok(files)
    }

    /// Detects a mistyped or renamed check without building it.
    pub(super) fn validate_check(&self, defect: &Defect) -> Result<()> {
        let name = &defect.name;
        match &defect.caught_by {
            Check::Sweep(flags) | Check::Nothing(flags) => {
                ensure!(flags.starts_with("--strategy "), "defect {name}: a sweep begins with `--strategy NAME`")
            }
            Check::Test(arguments) => {
                let ["-p", package, .., filter] = arguments.split_whitespace().collect::<Vec<_>>()[..] else {
                    bail!("defect {name}: a test has the form `-p CRATE [--lib | --test BINARY] TEST`");
                };
                let function = filter.rsplit("::").next().unwrap_or_default();
                ensure!(self.packages.contains_key(package), "defect {name}: there is no crate {package}");
                ensure!(self.all_text.contains(&format!("fn {function}")), "defect {name}: no test's name begins with {function}");
            }
        }
        Ok(())
    }

    fn locate(&self, edit: &Edit) -> Result<(&Path, &str, Range<usize>)> {
        let files = self.packages.get(&edit.package).with_context(|| format!("there is no crate {}", edit.package))?;
        let snippet = Source::new(edit.find.clone());
        let mut matches = Vec::new();
        for (path, source) in files {
            matches.extend(source.find(&snippet).into_iter().map(|range| (path.as_path(), source.text.as_str(), range)));
        }
        if matches.len() != 1 {
            let location = |(path, text, range): &(&Path, &str, Range<usize>)| {
                format!("\n  at {}:{}", path.display(), text[..range.start].matches('\n').count() + 1)
            };
            let locations: String = matches.iter().map(location).collect();
            bail!("this snippet must occur once in {}, and occurs {} times:{locations}\n{}", edit.package, matches.len(), edit.find);
        }
        Ok(matches.remove(0))
    }
}
