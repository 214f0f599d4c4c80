//! `concur learn`: writes the lessons of `concur-replay` into a directory, or serves its playground.

use crate::connection::block_on;
use crate::loopback::{self, CSS, Content, HTML, JAVASCRIPT, JSON, Rejection, Site};
use crate::start::serve::parse_strategy;
use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::terminal::output::{OutputArgs, Table};
use clap::Args;
use concur_backup::files::write_report;
use concur_replay::{LessonError, Playground};
use http::StatusCode;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// Write interactive lessons that replay the real protocols step by step, or serve a playground
#[derive(Debug, Args)]
pub(crate) struct LearnArgs {
    /// Strategy to cover (see `concur strategy list`) [default: all]
    strategy: Option<String>,
    /// Output directory
    #[arg(long = "out", env = "CONCUR_LEARN_DIR", default_value = "learn", value_name = "DIRECTORY")]
    dir: PathBuf,
    /// Serve a playground in which you write, crash replicas and cut links, instead of writing lessons
    #[arg(long, env = "CONCUR_LEARN_SERVE", conflicts_with = "dir")]
    serve: bool,
    /// Loopback address to serve the playground on; port 0 chooses a free one
    #[arg(long, env = "CONCUR_LEARN_LISTEN", requires = "serve", value_name = "IP:PORT")]
    #[arg(value_parser = loopback::parse_address, default_value = "127.0.0.1:0")]
    listen: SocketAddr,
    #[command(flatten)]
    output: OutputArgs,
}

impl LearnArgs {
    pub(crate) fn run(self) -> CliResult {
        if self.serve { self.serve_playground() } else { self.write_lessons() }
    }

    fn serve_playground(self) -> CliResult {
        let setup = match &self.strategy {
            Some(name) => format!("&strategy={}", parse_strategy(Some(name))?.0.traits.name),
            None => String::new(),
        };
        block_on(tokio::task::LocalSet::new().run_until(async {
            let url = loopback::start(self.listen, Box::new(PlaygroundSite)).await? + &setup;
            self.output.print_progress_item(&json!({ "url": url }), |_| format!("{url}\n"))?;
            print_message(MessageKind::Note, "open this address in a browser. Ctrl-C stops");
            std::future::pending().await
        }))
    }

    fn write_lessons(self) -> CliResult {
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

/// The playground's routes. It has no state: each query describes a whole run.
struct PlaygroundSite;

impl Site for PlaygroundSite {
    fn command(&self) -> &'static str {
        "concur learn --serve"
    }

    fn file(&self, path: &str) -> Option<Content> {
        let content_type = match path.rsplit_once('.') {
            Some((_, "js")) => JAVASCRIPT,
            Some((_, "css")) => CSS,
            _ => HTML,
        };
        Some((content_type, Playground::file(path)?.into()))
    }

    fn answer(&self, path: &str, query: &str) -> Result<Content, Rejection> {
        let playground = query.parse::<Playground>();
        let (content_type, body) = match path {
            "/options" => (JSON, Ok(Playground::options_json())),
            "/run" => (JSON, playground.and_then(|playground| playground.run_json())),
            "/replay" => (HTML, playground.and_then(|playground| playground.replay_html())),
            _ => return Err((StatusCode::NOT_FOUND, "there is no such page".into())),
        };
        match body {
            Ok(body) => Ok((content_type, body)),
            Err(LessonError::Invalid(problem)) => Err((StatusCode::BAD_REQUEST, problem)),
            Err(error) => Err((StatusCode::INTERNAL_SERVER_ERROR, error.to_string())),
        }
    }
}

fn io_failure(action: &str, path: &Path, error: &std::io::Error) -> Failure {
    Failure::new(ExitStatus::Failure, format!("cannot {action} {}: {error}", path.display()))
}
