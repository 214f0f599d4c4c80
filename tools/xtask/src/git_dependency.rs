//! Builds programs as a user does: outside the checkout, with Concur's last commit as a Git dependency.

use crate::shell::{CommandExt, cache_path, command_line, lock_file, read_file, repository_root, target_path};
use anyhow::{Context, Result};
use std::path::Path;

/// Runs the README's example, with the dependencies that the embedding guide lists, and builds a copy of the example scheduler.
pub(crate) fn check() -> Result<()> {
    let root = repository_root();
    let workspace = cache_path("git-dependency");
    let _lock = lock_file(&cache_path("git-dependency.lock"))?;
    if workspace.exists() {
        std::fs::remove_dir_all(&workspace)?;
    }
    std::fs::create_dir_all(workspace.join("first-example/src"))?;

    let members = "[workspace]\nresolver = \"3\"\nmembers = [\"first-example\", \"scheduler\"]\n[profile.dev]\ndebug = false\n";
    std::fs::write(workspace.join("Cargo.toml"), members)?;
    std::fs::copy(root.join("Cargo.lock"), workspace.join("Cargo.lock"))?;

    let dependencies = first_code_block(&root.join("docs/build/embedding.md"), "toml")?;
    let manifest = format!("[package]\nname = \"first-example\"\nedition = \"2024\"\n{dependencies}");
    std::fs::write(workspace.join("first-example/Cargo.toml"), with_git_dependencies(&manifest, &root)?)?;
    std::fs::write(workspace.join("first-example/src/main.rs"), first_code_block(&root.join("README.md"), "rust")?)?;

    let scheduler = workspace.join("scheduler");
    std::fs::create_dir_all(&scheduler)?;
    command_line("cp -R").arg(root.join("examples/scheduler/src")).arg(&scheduler).run()?;
    let manifest = read_file(&root.join("examples/scheduler/Cargo.toml"))?;
    std::fs::write(scheduler.join("Cargo.toml"), with_git_dependencies(&manifest, &root)?)?;

    for step in ["cargo run -q --package first-example", "cargo build -q --package concur-example-scheduler"] {
        command_line(step).arg("--target-dir").arg(target_path("git-dependency")).current_dir(&workspace).run()?;
    }
    Ok(())
}

fn first_code_block(page: &Path, language: &str) -> Result<String> {
    let text = read_file(page)?;
    let block = text.split_once(&format!("```{language}\n")).and_then(|(_, rest)| rest.split_once("```"));
    let (code, _) = block.with_context(|| format!("{} has no block of {language}", page.display()))?;
    Ok(code.into())
}

/// Replaces the path of each dependency with the URL of a repository.
fn with_git_dependencies(manifest: &str, repository: &Path) -> Result<String> {
    let mut manifest: toml::Table = manifest.parse()?;
    for section in ["dependencies", "dev-dependencies"] {
        let Some(dependencies) = manifest.get_mut(section).and_then(toml::Value::as_table_mut) else { continue };
        for (_, dependency) in dependencies.iter_mut() {
            if let Some(keys) = dependency.as_table_mut()
                && keys.remove("path").is_some()
            {
                keys.insert("git".into(), format!("file://{}", repository.display()).into());
            }
        }
    }
    Ok(manifest.to_string())
}
