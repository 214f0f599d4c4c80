//! The seeded defects in `tools/defects/*.toml`, and the source changes that they describe.

use super::snippet::Source;
use crate::shell::{files_below, read_file, repository_root, rust_files};
use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};

/// The environment variable that selects one of the defects that are compiled in.
pub(super) const DEFECT_VARIABLE: &str = "SEEDED_DEFECT";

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
        let [crates, examples, tests] = ["crates", "examples", "tests"].map(|name| std::fs::read_dir(tree.join(name)));
        for entry in crates?.chain(examples?).chain(tests?) {
            let dir = entry?.path();
            let Ok(manifest) = std::fs::read_to_string(dir.join("Cargo.toml")) else { continue };
            let manifest: toml::Table = manifest.parse()?;
            let Some(name) = manifest.get("package").and_then(|package| package.get("name")?.as_str()) else { continue };
            for file in rust_files(&dir)? {
                all_text += &read_file(&file)?;
            }
            let paths = rust_files(&dir)?.into_iter().filter(|path| path.starts_with(dir.join("src")));
            let files = paths.map(|path| Ok((path.clone(), Source::new(read_file(&path)?))));
            packages.insert(name.to_owned(), files.collect::<Result<_>>()?);
        }
        Ok(Self { packages, all_text })
    }

    /// The files that a defect changes, with their defective text.
    pub(super) fn apply(&self, defect: &Defect) -> Result<Vec<(&Path, String)>> {
        splice_files(self.splices(defect)?).with_context(|| format!("defect {}", defect.name))
    }

    /// Insertions that add a defect behind a run-time switch: each function that it changes gets a defective copy of its body, which runs
    /// if [`DEFECT_VARIABLE`] names the defect. `None` if the defect changes anything else.
    pub(super) fn switches(&self, defect: &Defect) -> Result<Option<Vec<Splice<'_>>>> {
        let (splices, mut switches) = (self.splices(defect)?, Vec::new());
        let body_of = |splice: &Splice| splice.source.switchable_body(&splice.range);
        for splices in splices.chunk_by(|a, b| a.path == b.path && body_of(a) == body_of(b)) {
            let Some(body) = body_of(&splices[0]) else { return Ok(None) };
            let text = format!(
                "{{ static IS_SELECTED: std::sync::LazyLock<bool> = \
                std::sync::LazyLock::new(|| std::env::var({DEFECT_VARIABLE:?}).is_ok_and(|name| name == {:?}));\n\
                if *IS_SELECTED {{ return {}; }} }}",
                defect.name,
                splice_text(splices, body.clone())?
            );
            switches.push(Splice { range: body.start + 1..body.start + 1, text, ..splices[0] });
        }
        Ok(Some(switches))
    }

    /// A defect's replacements, in the order of the sources.
    fn splices(&self, defect: &Defect) -> Result<Vec<Splice<'_>>> {
        let splices: Result<Vec<_>> = defect.edits.iter().map(|edit| self.locate(edit)).collect();
        let mut splices = splices.with_context(|| format!("defect {}", defect.name))?;
        splices.sort_by_key(|splice| (splice.path, splice.range.start));
        Ok(splices)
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

    fn locate(&self, edit: &Edit) -> Result<Splice<'_>> {
        let files = self.packages.get(&edit.package).with_context(|| format!("there is no crate {}", edit.package))?;
        let snippet = Source::new(edit.find.clone());
        let mut matches = Vec::new();
        for (path, source) in files {
            // The line break ends a comment at the end of the replacement.
            let splice = |range| Splice { path, source, range, text: format!("{}\n", edit.replace.trim()) };
            matches.extend(source.find(&snippet).into_iter().map(splice));
        }
        if matches.len() != 1 {
            let location = |Splice { path, source, range, .. }: &Splice| {
                format!("\n  at {}:{}", path.display(), source.text[..range.start].matches('\n').count() + 1)
            };
            let locations: String = matches.iter().map(location).collect();
            bail!("this snippet must occur once in {}, and occurs {} times:{locations}\n{}", edit.package, matches.len(), edit.find);
        }
        Ok(matches.remove(0))
    }
}

/// A replacement of a range of a source file.
pub(super) struct Splice<'a> {
    path: &'a Path,
    source: &'a Source,
    range: Range<usize>,
    text: String,
}

/// The new text of each file that the splices change.
pub(super) fn splice_files(mut splices: Vec<Splice<'_>>) -> Result<Vec<(&Path, String)>> {
    splices.sort_by_key(|splice| (splice.path, splice.range.start));
    let files = splices.chunk_by(|a, b| a.path == b.path);
    files.map(|splices| Ok((splices[0].path, splice_text(splices, 0..splices[0].source.text.len())?))).collect()
}

/// The new text of a span of one file, which contains these sorted splices.
fn splice_text(splices: &[Splice], mut span: Range<usize>) -> Result<String> {
    let (original, mut text) = (&splices[0].source.text, String::new());
    for splice in splices {
        ensure!(span.start <= splice.range.start, "two edits overlap in {}", splice.path.display());
        text.extend([&original[span.start..splice.range.start], &splice.text]);
        span.start = splice.range.end;
    }
    Ok(text + &original[span])
}
