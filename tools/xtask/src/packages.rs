//! Finds the packages of a checkout. Internal crates are in layer folders, and those of earlier releases directly in `crates/`.
//!
//! It reads the tree instead of asking Cargo, because tests use it too.

use crate::shell::read_file;
use anyhow::{Context, Result};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The directory of each package in `crates/`, `examples/`, `tests/` and `tools/`, by the package's name.
pub(crate) fn package_dirs(tree: &Path) -> Result<BTreeMap<String, PathBuf>> {
    let mut folders = Vec::from(["crates", "examples", "tests", "tools"].map(|name| tree.join(name)));
    let mut packages = BTreeMap::new();
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(&folder).with_context(|| format!("cannot list {}", folder.display()))? {
            let dir = entry?.path();
            let manifest_path = dir.join("Cargo.toml");
            if manifest_path.exists() {
                let manifest: toml::Table = read_file(&manifest_path)?.parse()?;
                let name = manifest.get("package").and_then(|package| package.get("name")?.as_str());
                packages.extend(name.map(|name| (name.to_owned(), dir)));
            } else if dir.is_dir() && folder.ends_with("crates") {
                folders.push(dir);
            }
        }
    }
    Ok(packages)
}

/// The directory of one of this checkout's packages.
#[cfg(test)]
pub(crate) fn package_dir(name: &str) -> Result<PathBuf> {
    package_dirs(&crate::shell::repository_root())?.remove(name).with_context(|| format!("there is no package {name}"))
}
