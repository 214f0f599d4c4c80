//! `cargo xtask version`: one version number for the crates, the Python package and the chart. The other packages take the program's.

use crate::shell::{CommandExt, command_line, read_file, repository_root};
use anyhow::{Context, Result, ensure};
use std::ops::Range;
use std::path::Path;

/// Each file that states the version, with the text before it.
const PLACES: [(&str, &str); 6] = [
    ("Cargo.toml", "\nversion = \""),
    ("examples/scheduler/Cargo.toml", "\nversion = \""),
    ("sdk/python/pyproject.toml", "\nversion = \""),
    ("packaging/helm/concur/Chart.yaml", "\nversion: "),
    ("packaging/helm/concur/Chart.yaml", "\nappVersion: "),
    ("README.md", "| status | version "),
];

pub(crate) fn raise(version: &str) -> Result<()> {
    write_version(&repository_root(), version)?;
    command_line("cargo update -q --workspace").run()?;
    println!("every package is now {version}; describe the changes in CHANGELOG.md, commit, and run `cargo xtask release`");
    Ok(())
}

/// The current version is accepted too, so that an interrupted run can be repeated.
fn write_version(root: &Path, version: &str) -> Result<()> {
    let numbers = parse(version)?;
    for place in PLACES {
        let (text, range) = find_version(root, place)?;
        let current = &text[range];
        ensure!(numbers >= parse(current)?, "{version} is lower than {current} in {}, so installers would not upgrade", place.0);
    }

    for place in PLACES {
        let (mut text, range) = find_version(root, place)?;
        text.replace_range(range, version);
        std::fs::write(root.join(place.0), text)?;
    }

    let changelog = read_file(&root.join("CHANGELOG.md"))?;
    let heading = format!("\n## {version}\n");
    if !changelog.contains(&heading) {
        std::fs::write(root.join("CHANGELOG.md"), changelog.replacen("\n## ", &format!("{heading}\n## "), 1))?;
    }
    Ok(())
}

/// The text of a file, and the position of the version in it.
fn find_version(root: &Path, (file, prefix): (&str, &str)) -> Result<(String, Range<usize>)> {
    let text = read_file(&root.join(file))?;
    let start = text.find(prefix).with_context(|| format!("{file} lacks {prefix:?}"))? + prefix.len();
    let length = text[start..].bytes().take_while(|byte| byte.is_ascii_digit() || *byte == b'.').count();
    Ok((text, start..start + length))
}

/// Accepts only three plain numbers, because Cargo, pip and dpkg spell and order pre-releases differently.
fn parse(version: &str) -> Result<[u32; 3]> {
    let parse_number = |text: &str| text.parse::<u32>().ok().filter(|number| number.to_string() == text);
    let numbers: Option<Vec<u32>> = version.split('.').map(parse_number).collect();
    numbers.and_then(|numbers| numbers.try_into().ok()).with_context(|| format!("`{version}` is not a version of the form 1.2.3"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell::write_if_changed;

    fn assert_version(root: &Path, version: &str) {
        for place in PLACES {
            let (text, range) = find_version(root, place).unwrap();
            assert_eq!(&text[range], version, "{place:?}");
        }
        assert_eq!(read_file(&root.join("CHANGELOG.md")).unwrap().matches(&format!("\n## {version}\n")).count(), 1);
    }

    #[test]
    fn every_package_has_the_same_version() {
        assert_version(&repository_root(), env!("CARGO_PKG_VERSION"));
    }

    #[test]
    fn version_is_raised_everywhere_and_never_lowered() {
        let dir = tempfile::tempdir().unwrap();
        for file in PLACES.iter().map(|(file, _)| *file).chain(["CHANGELOG.md"]) {
            write_if_changed(&dir.path().join(file), &std::fs::read(repository_root().join(file)).unwrap()).unwrap();
        }
        for version in ["90.9.0", "90.10.0", "90.10.0"] {
            write_version(dir.path(), version).unwrap();
        }
        for refused in ["90.9.1", "91.0", "v91.0.0", "91.0.0-rc1", "91.00.0", ""] {
            assert!(write_version(dir.path(), refused).is_err(), "{refused}");
        }
        assert_version(dir.path(), "90.10.0");
    }

    /// `cargo package` would drop the path of a dependency that has a version, and take `concur` from the registry.
    #[test]
    fn no_crate_of_ours_can_come_from_a_registry() {
        let root = repository_root();
        for dir in crate::packages::package_dirs(&root).unwrap().into_values().chain([root.clone()]) {
            let manifest = read_file(&dir.join("Cargo.toml")).unwrap();
            assert!(manifest.contains("\npublish = false") || manifest.contains("\npublish.workspace = true"), "{}", dir.display());

            let dependencies = manifest.split("\n[profile.").next().unwrap().lines().filter(|line| line.starts_with("concur"));
            for line in dependencies {
                let is_local = line.contains("path = ") || line.contains("workspace = true");
                assert!(is_local && !line.contains("version"), "{}: {line}", dir.display());
            }
        }
    }
}
