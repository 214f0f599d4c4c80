//! `concur learn`: writes the lessons of `concur-replay` into a directory.

use crate::exit::{CliResult, ExitStatus, Failure};
use crate::output::{OutputArgs, Table};
use crate::serve::parse_strategy;
use clap::Args;
use concur_backup::files::write_report;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

/// Write interactive lessons that replay the real protocols step by step
#[derive(Debug, Args)]
pub(crate) struct LearnArgs {
    /// Strategy to cover (see `concur strategy list`) [default: all]
    strategy: Option<String>,
    /// Output directory
    #[arg(long = "out", alias = "dir", env = "CONCUR_LEARN_DIR", default_value = "learn", value_name = "DIRECTORY")]
    dir: PathBuf,
    #[command(flatten)]
    output: OutputArgs,
}

impl LearnArgs {
    pub(crate) fn run(self) -> CliResult {
        let strategies = match &self.strategy {
            Some(name) => vec![parse_strategy(Some(name))?.0],
            None => concur::strategies().to_vec(),
        };
        std::fs::create_dir_all(&self.dir).map_err(|error| io_failure("create", &self.dir, &error))?;
        crate::version::note_if_unoptimised();
        let lessons = concur_replay::course(&strategies).map_err(|error| Failure::new(ExitStatus::Failure, error.to_string()))?;
        let (mut table, mut pages) = (Table::new(&["PAGE", "LESSON"]), Vec::new());
        for lesson in &lessons {
            let file = self.dir.join(&lesson.file_name);
            write_report(&file, &lesson.html).map_err(|error| io_failure("write", &file, &error))?;
            table.add_row([lesson.file_name.clone(), lesson.title.clone()]);
            pages.push(json!({ "file": file.display().to_string(), "title": lesson.title, "summary": lesson.summary }));
        }
        let index_page = self.dir.join(&lessons[0].file_name);
        let text = format!("{}\nWrote {} pages. Open {} in a browser.\n", table.render(), lessons.len(), index_page.display());
        self.output.print(&Value::from(pages), |_| text)
    }
}

fn io_failure(action: &str, path: &Path, error: &std::io::Error) -> Failure {
    Failure::new(ExitStatus::Failure, format!("cannot {action} {}: {error}", path.display()))
}
