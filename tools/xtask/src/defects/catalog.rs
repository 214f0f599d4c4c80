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
    /// Changes without any effect of their own, such as a new field. They are applied first, and for all defects.
    #[serde(default, rename = "scaffold")]
    scaffolds: Vec<Edit>,
    #[serde(rename = "edit")]
    pub(super) edits: Vec<Edit>,
}

/// The check that must fail with the defect, or pass despite it.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Check {
    /// Flags of `cargo xtask check`.
    Sweep(String),
    /// Arguments of `cargo test`.
    Test(String),
    /// Flags of a `cargo xtask check` that must pass, because the defect removes only one of two redundant safeguards.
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

/// The parsed arguments of [`Check::Test`].
pub(super) struct TestSelection<'a> {
    pub(super) package: &'a str,
    /// `lib`, or the name of an integration test.
    pub(super) target: &'a str,
    pub(super) harness_arguments: Vec<&'a str>,
}

impl<'a> TestSelection<'a> {
    pub(super) fn parse(arguments: &'a str) -> Result<Self> {
        let words: Vec<&str> = arguments.split_whitespace().filter(|word| *word != "--").collect();
        match &words[..] {
            ["-p", package, "--lib", rest @ ..] => Ok(Self { package, target: "lib", harness_arguments: rest.to_vec() }),
            ["-p", package, "--test", target, rest @ ..] => Ok(Self { package, target, harness_arguments: rest.to_vec() }),
            _ => bail!("a test has the form `-p CRATE (--lib | --test BINARY) TEST`"),
        }
    }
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

/// The source files of each package in a tree, with the defects' scaffolds.
pub(super) struct Sources {
    packages: BTreeMap<String, Vec<(PathBuf, Source)>>,
    /// All sources with their tests, to look up the names of tests.
    all_text: String,
}

impl Sources {
    pub(super) fn read(tree: &Path, defects: &[Defect]) -> Result<Self> {
        let (mut packages, mut all_text) = (BTreeMap::new(), String::new());
        for (name, dir) in crate::packages::package_dirs(tree)? {
            if dir.starts_with(tree.join("tools")) && name != "concur-simulations" {
                continue;
            }
            for file in rust_files(&dir)? {
                all_text += &read_file(&file)?;
            }
            let paths = rust_files(&dir)?.into_iter().filter(|path| path.starts_with(dir.join("src")));
            let files = paths.map(|path| Ok((path.clone(), Source::new(read_file(&path)?))));
            packages.insert(name, files.collect::<Result<_>>()?);
        }

        let mut sources = Self { packages, all_text };
        for defect in defects {
            for scaffold in &defect.scaffolds {
                sources.apply_scaffold(scaffold).with_context(|| format!("a scaffold of defect {}", defect.name))?;
            }
        }
        Ok(sources)
    }

    fn apply_scaffold(&mut self, scaffold: &Edit) -> Result<()> {
        let (path, text) = splice_files(vec![self.locate(scaffold)?])?.remove(0);
        let path = path.to_owned();
        let (_, source) = self.packages.values_mut().flatten().find(|(other, _)| *other == path).expect("the snippet was found there");
        *source = Source::new(text);
        Ok(())
    }

    /// The text of every file, with all defects behind their switches.
    pub(super) fn with_switches(&self, defects: &[Defect]) -> Result<BTreeMap<&Path, String>> {
        let mut switches = Vec::new();
        for defect in defects {
            switches.extend(self.switches(defect)?);
        }
        let mut files = BTreeMap::from_iter(self.packages.values().flatten().map(|(path, source)| (&**path, source.text.clone())));
        files.extend(splice_files(switches)?);
        Ok(files)
    }

    /// Insertions that add a defect behind a run-time switch: each function that it changes gets a defective copy of its body, which runs
    /// if [`DEFECT_VARIABLE`] names the defect.
    pub(super) fn switches(&self, defect: &Defect) -> Result<Vec<Splice<'_>>> {
        let (splices, mut switches) = (self.splices(defect)?, Vec::new());
        let body_of = |splice: &Splice| splice.source.switchable_body(&splice.range);
        for splices in splices.chunk_by(|a, b| a.path == b.path && body_of(a) == body_of(b)) {
            let Some(body) = body_of(&splices[0]) else {
                bail!("defect {}: an edit must be inside a function that is not `const` and does not return `impl Trait`", defect.name);
            };
            let text = format!(
                "{{ static IS_SELECTED: std::sync::LazyLock<bool> = \
                std::sync::LazyLock::new(|| std::env::var({DEFECT_VARIABLE:?}).is_ok_and(|name| name == {:?}));\n\
                if *IS_SELECTED {{ return {}; }} }}",
                defect.name,
                splice_text(splices, body.clone())?
            );
            switches.push(Splice { range: body.start + 1..body.start + 1, text, ..splices[0] });
        }
        Ok(switches)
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
                let TestSelection { package, harness_arguments, .. } =
                    TestSelection::parse(arguments).with_context(|| format!("defect {name}"))?;
                let filter = harness_arguments.last().with_context(|| format!("defect {name} names no test"))?;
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
fn splice_files(mut splices: Vec<Splice<'_>>) -> Result<Vec<(&Path, String)>> {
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
