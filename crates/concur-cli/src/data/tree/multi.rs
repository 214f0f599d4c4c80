//! `concur tree multi`: several writes as one transaction.

use super::{TreeArgs, parse_path, parse_path_prefix, stat_json};
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use crate::terminal::text_file;
use clap::Args;
use concur_client::tree::{Error, NewNode, Outcome, Rejection, Write};
use serde::Deserialize;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::Duration;

/// Apply several writes, or none if one fails
///
/// The input is a JSON array such as [{"op": "check", "path": "/a", "version": 3}, {"op": "create", "path": "/a/b-", "data": "x",
/// "sequential": true}, {"op": "set", "path": "/a", "data": "y"}, {"op": "rm", "path": "/c"}]. `create` also takes "hidden", "container",
/// "ttl_ms" and a list "acl"; `set` and `rm` take "version".
#[derive(Debug, Args)]
pub(crate) struct MultiArgs {
    /// File with the writes; `-` is standard input
    #[arg(default_value = "-")]
    file: PathBuf,
    #[command(flatten)]
    tree_args: TreeArgs,
}

#[derive(Debug, Deserialize)]
#[serde(tag = "op", rename_all = "lowercase", deny_unknown_fields)]
enum WriteSpec {
    Create {
        path: String,
        #[serde(default)]
        data: String,
        #[serde(default)]
        sequential: bool,
        #[serde(default)]
        hidden: bool,
        #[serde(default)]
        container: bool,
        ttl_ms: Option<u64>,
        #[serde(default)]
        acl: Vec<String>,
    },
    Set {
        path: String,
        data: String,
        version: Option<i32>,
    },
    #[serde(alias = "delete")]
    Rm {
        path: String,
        version: Option<i32>,
    },
    Check {
        path: String,
        version: Option<i32>,
    },
}

impl MultiArgs {
    pub(super) async fn run(self) -> CliResult {
        let invalid = |problem: String| Failure::new(ExitStatus::InvalidInput, format!("{}: {problem}", self.file.display()));
        let specs: Vec<WriteSpec> = serde_json::from_str(&text_file::read(&self.file)?).map_err(|error| invalid(error.to_string()))?;
        let to_write =
            |(index, spec): (usize, &WriteSpec)| spec.to_write().map_err(|problem| invalid(format!("write {}: {problem}", index + 1)));
        let writes = specs.iter().enumerate().map(to_write).collect::<CliResult<_>>()?;
        let client = self.tree_args.open().await?;
        let outcomes = match client.tree.multi(writes).await {
            Err(Error::Rejected(Rejection::MultiFailed { index, error })) => {
                let path = specs.get(index as usize).map_or("", WriteSpec::path);
                return Err(Failure::new(ExitStatus::Failure, format!("nothing was applied: write {}, {path}: {error}", index + 1)));
            }
            result => client.check("the transaction", result).await?,
        };
        let (results, lines): (Vec<Value>, String) =
            specs.iter().zip(&outcomes.value).map(|(spec, outcome)| spec.describe(outcome)).unzip();
        self.tree_args.output.print(&json!({ "results": results, "stamp": client.stamp_json(&outcomes) }), |_| lines)
    }
}

impl WriteSpec {
    fn path(&self) -> &str {
        let (Self::Create { path, .. } | Self::Set { path, .. } | Self::Rm { path, .. } | Self::Check { path, .. }) = self;
        path
    }

    fn to_write(&self) -> Result<Write, String> {
        Ok(match self {
            Self::Create { container: true, ttl_ms: Some(_), .. } => return Err("a container cannot have `ttl_ms`".into()),
            Self::Create { path, data, sequential, hidden, container, ttl_ms, acl } => {
                let acl = acl.iter().map(|entry| super::parse_acl(entry)).collect::<Result<_, _>>()?;
                let mut node = NewNode::new(parse_path_prefix(path)?, data.clone()).acl(acl);
                node = if *sequential { node.sequential() } else { node };
                node = if *hidden { node.hidden() } else { node };
                node = if *container { node.container() } else { node };
                if let Some(ttl_ms) = ttl_ms { node.ttl(Duration::from_millis(*ttl_ms)) } else { node }.into()
            }
            Self::Set { path, data, version } => {
                Write::SetData { path: parse_path(path)?, data: Some(data.clone().into()), version: version.unwrap_or(-1) }
            }
            Self::Rm { path, version } => Write::Delete { path: parse_path(path)?, version: version.unwrap_or(-1) },
            Self::Check { path, version } => Write::Check { path: parse_path(path)?, version: version.unwrap_or(-1) },
        })
    }

    /// The result as JSON and as a line of text.
    fn describe(&self, outcome: &Outcome) -> (Value, String) {
        let verb = match self {
            Self::Create { .. } => "created",
            Self::Set { .. } => "changed",
            Self::Rm { .. } => "deleted",
            Self::Check { .. } => "checked",
        };
        let (path, stat) = match outcome {
            Outcome::Created { path, stat } => (path.as_str(), Some(stat)),
            Outcome::Stat(stat) => (self.path(), Some(stat)),
            _ => (self.path(), None),
        };
        (json!({ "result": verb, "path": path, "stat": stat.map(stat_json) }), format!("{verb} {path}\n"))
    }
}
