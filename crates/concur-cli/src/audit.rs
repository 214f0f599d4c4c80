//! `concur audit`: exports the audit log, verifies an exported file, follows a receipt, and writes the report.
//!
//! `audit` in `concur-directory` replays the log.

pub(crate) mod evidence;
pub(crate) mod holders;
pub(crate) mod list;
pub(crate) mod receipt;
pub(crate) mod report;

use crate::audit::evidence::{date, findings, join, sorted_namespaces};
use crate::audit::holders::select_namespaces;
use crate::audit::receipt::{parse_receipt_id, print_receipt};
use crate::connection::{ConnectArgs, block_on};
use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::terminal::output::{OutputArgs, own_variable, write_stdout};
use clap::{Args, Subcommand};
use concur_backup::files::{Access, PendingFile, write_report};
use concur_base::helpers::pluralise;
use concur_client::directory::ClusterView;
use concur_directory::{AuditChain, History, VerifiedLog};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

const FILE_BYTES_MAX: u64 = 1 << 30;
pub(crate) const NO_AUDIT_LOG: &str = "the cluster has no audit log yet; it begins with the directory, which `concur region add` founds";

/// List, export, verify and report the audit log of rules, holders, backups and erasures
#[derive(Debug, Subcommand)]
pub(crate) enum AuditCommand {
    /// List the entries of the audit log, oldest first
    List(crate::audit::list::AuditListArgs),
    /// Print the audit log as a hash chain of JSON lines
    Export(ExportArgs),
    /// Verify an exported file offline, and check it against its rules
    Verify(VerifyArgs),
    /// Show which known copies may still have the keys of an erasure
    ///
    /// Lists nodes that have not scrubbed, lost disks, former and restored copies, and the backups from before the purge. Exits with 5 while
    /// there is any.
    Receipt(ReceiptArgs),
    /// State from which namespace's backup a namespace was restored
    ///
    /// Until then, the receipts of other namespaces list it as an `unknown source`, because it may have their keys.
    Source(SourceArgs),
    /// State that a restore or a recovery has left none of the keys of these receipts
    ///
    /// This closes receipts that `concur erase --from` cannot close, such as those of a tree. The statement stays in their notes.
    Absent(AbsentArgs),
    /// Write an HTML page that shows where each namespace has been
    Report(ReportArgs),
}

#[derive(Debug, Args)]
#[command(mut_arg("format", own_variable("CONCUR_AUDIT_OUTPUT")))]
pub(crate) struct ExportArgs {
    /// Write the log to this new file, and print a summary in the format of --output
    #[arg(long, env = "CONCUR_AUDIT_EXPORT_OUT", value_name = "FILE")]
    out: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect_args: ConnectArgs,
}

#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    /// File that `concur audit export` wrote; - for standard input
    file: PathBuf,
    #[command(flatten)]
    anchor: AnchorArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, Args)]
#[command(mut_arg("format", own_variable("CONCUR_AUDIT_OUTPUT")))]
pub(crate) struct ReportArgs {
    /// HTML file to write; - for standard output
    #[arg(default_value = "audit.html")]
    page: PathBuf,
    /// The same as PAGE
    #[arg(long, env = "CONCUR_AUDIT_REPORT_OUT", conflicts_with = "page", value_name = "FILE")]
    out: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
    /// Verify and read this exported file instead of the cluster
    #[arg(long, env = "CONCUR_AUDIT_FILE", value_name = "FILE")]
    from: Option<PathBuf>,
    /// Show only this namespace [default: all]
    #[arg(long, short = 'n', env = "CONCUR_NAMESPACE", value_name = "NAME")]
    namespace: Option<String>,
    #[command(flatten)]
    anchor: AnchorArgs,
    #[command(flatten)]
    connect_args: ConnectArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ReceiptArgs {
    /// Id of the receipt that `concur erase` printed
    #[arg(value_parser = parse_receipt_id)]
    id: u64,
    /// Verify and read this exported file instead of the cluster
    #[arg(long, env = "CONCUR_AUDIT_FILE", value_name = "FILE")]
    from: Option<PathBuf>,
    /// Namespace whose `root` you log in as; an operator needs none
    #[arg(long, short = 'n', env = "CONCUR_NAMESPACE", value_name = "NAME")]
    namespace: Option<String>,
    #[command(flatten)]
    anchor: AnchorArgs,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect_args: ConnectArgs,
}

#[derive(Debug, Args)]
pub(crate) struct SourceArgs {
    /// The restored namespace
    namespace: String,
    /// The namespace that the backup was saved from. For its own backup, or another cluster's, repeat its name
    source: String,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect_args: ConnectArgs,
}

#[derive(Debug, Args)]
pub(crate) struct AbsentArgs {
    /// Ids of the receipts whose keys you have checked
    #[arg(required = true, value_parser = parse_receipt_id, value_name = "ID")]
    ids: Vec<u64>,
    /// The only namespace or keyspace that you have checked [default: all in which the receipts are open]
    #[arg(long, short = 'n', env = "CONCUR_NAMESPACE", value_name = "NAME")]
    namespace: Option<String>,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect_args: ConnectArgs,
}

#[derive(Debug, Args)]
struct AnchorArgs {
    /// Hash that you kept from an export or a receipt; the log must contain its entry
    #[arg(long, visible_alias = "last-hash", env = "CONCUR_SINCE", value_parser = parse_hash, value_name = "HASH")]
    since: Option<String>,
}

impl AuditCommand {
    pub(crate) fn run(self) -> CliResult {
        match self {
            Self::List(args) => block_on(args.list_all()),
            Self::Export(args) => block_on(args.run()),
            Self::Verify(args) => args.run(),
            Self::Receipt(args) => block_on(args.run()),
            Self::Source(args) => block_on(args.run()),
            Self::Absent(args) => block_on(args.run()),
            Self::Report(args) => block_on(args.run()),
        }
    }
}

impl ExportArgs {
    async fn run(self) -> CliResult {
        let mut chain = AuditChain::default();
        let (text, _) = fetch_text(&self.connect_args, &mut chain).await?;
        let summary = format!("exported {} entries. Keep the last hash apart from the file: {}", chain.count(), chain.last_hash());
        let Some(path) = self.out.filter(|path| path != Path::new("-")) else {
            return write_stdout(text).map(|()| print_message(MessageKind::Note, &summary));
        };
        // An earlier export is evidence, so it is never replaced.
        let written = PendingFile::with_contents(&path, Access::Shared, text.as_bytes()).and_then(PendingFile::commit_new);
        written.map_err(|error| Failure::new(ExitStatus::Failure, format!("cannot write {}: {error}", path.display())))?;
        let value = json!({ "file": path.display().to_string(), "entries": chain.count(), "last_hash": chain.last_hash() });
        self.output.print_beside(&path, &value, |_| summary + "\n")
    }
}

async fn fetch_text(connect_args: &ConnectArgs, chain: &mut AuditChain) -> CliResult<(String, ClusterView)> {
    let (entries, view) = connect_args.admin()?.audit_entries().await?;
    if !view.has_directory {
        return Err(Failure::new(ExitStatus::Failure, NO_AUDIT_LOG));
    }
    Ok((entries.into_iter().map(|entry| chain.write(entry) + "\n").collect(), view))
}

impl VerifyArgs {
    fn run(self) -> CliResult {
        let VerifiedLog { history, chain, period_ms: (first_ms, last_ms), anchor, .. } = self.anchor.verify_file(&self.file)?;
        let findings_of = |(_, namespace)| findings(&history, namespace).into_iter().map(move |finding| (&namespace.name, finding));
        let findings: Vec<_> = sorted_namespaces(&history).into_iter().flat_map(findings_of).collect();
        let violation_count = findings.iter().filter(|(_, finding)| finding.is_violation).count();
        let findings_json = findings.iter().map(|(name, it)| json!({ "namespace": name, "violation": it.is_violation, "text": it.text }));
        let value = json!({ "entries": chain.count(), "last_hash": chain.last_hash(), "since": anchor, "findings": Value::from_iter(findings_json) });
        self.output.print(&value, |_| {
            let mut text = format!("the chain is intact: {} entries, from {} to {}\n", chain.count(), date(first_ms), date(last_ms));
            text += &format!("last hash {}\n", chain.last_hash());
            text += &match anchor {
                Some(number) => format!("the given hash is that of entry {number}, and vouches for the entries up to it\n"),
                None => "without --since HASH, a file that was cut short or rewritten as a whole cannot be detected\n".into(),
            };
            for (name, finding) in &findings {
                text += &format!("{} {}: {}\n", if finding.is_violation { "VIOLATION" } else { "note" }, name.escape_debug(), finding.text);
            }
            text + &format!("{} of the rules\n", pluralise(violation_count, "violation"))
        })?;
        if violation_count == 0 { Ok(()) } else { Err(Failure::without_message(ExitStatus::Unhealthy)) }
    }
}

impl ReportArgs {
    async fn run(self) -> CliResult {
        let log = match &self.from {
            Some(file) => self.anchor.verify_file(file)?,
            None => self.anchor.verify(&fetch_text(&self.connect_args, &mut AuditChain::default()).await?.0)?,
        };
        let html = report::page(&log, &select_namespaces(&log.history, self.namespace.as_deref())?).html();
        let page = self.out.as_ref().unwrap_or(&self.page);
        if page == Path::new("-") {
            return write_stdout(html);
        }
        // `concur audit report audit.jsonl` must not destroy the evidence.
        if !page.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("html") || extension.eq_ignore_ascii_case("htm")) {
            let message = format!("{} does not end in .html; name the page to write, and an exported file with --from", page.display());
            return Err(Failure::new(ExitStatus::InvalidInput, message));
        }
        write_report(page, html).map_err(|error| Failure::new(ExitStatus::Failure, format!("cannot write {}: {error}", page.display())))?;
        self.output.print(&json!({ "file": page.display().to_string() }), |_| format!("wrote {}\n", page.display()))
    }
}

impl ReceiptArgs {
    async fn run(self) -> CliResult {
        let (history, is_stale) = match &self.from {
            Some(file) => (self.anchor.verify_file(file)?.history, false),
            None if self.anchor.since.is_some() => {
                let (text, view) = fetch_text(&self.connect_args, &mut AuditChain::default()).await?;
                (self.anchor.verify(&text)?.history, view.is_stale)
            }
            None => {
                let (entries, view) = self.connect_args.admin_for(self.namespace.as_deref()).await?.audit_entries().await?;
                (History::replay(entries), view.is_stale)
            }
        };
        print_receipt(&history, is_stale, self.id, &self.output)
    }
}

impl SourceArgs {
    async fn run(self) -> CliResult {
        let Self { namespace, source, .. } = &self;
        self.connect_args.admin()?.declare_source(namespace, source).await?;

        let text = if source == namespace {
            format!("recorded that {namespace} has no other namespace's keys\n")
        } else {
            format!("recorded that {namespace} is a copy of {source}, whose receipts list it until it is removed\n")
        };
        self.output.print(&json!({ "namespace": namespace, "source": source }), |_| text)
    }
}

impl AbsentArgs {
    async fn run(self) -> CliResult {
        let ids = self.ids.iter().copied().collect();
        let closed = self.connect_args.admin()?.declare_keys_absent(&ids, self.namespace.as_deref()).await?;

        let to_json = |(id, namespaces): (&u64, _)| json!({ "receipt": format!("{id:x}"), "namespaces": namespaces });
        self.output.print(&json!({ "absent": Value::from_iter(closed.iter().map(to_json)) }), |_| {
            closed
                .iter()
                .map(|(id, namespaces)| format!("recorded that the keys of {id:x} are absent from {}\n", join(namespaces)))
                .collect()
        })
    }
}

impl AnchorArgs {
    fn verify_file(&self, file: &Path) -> CliResult<VerifiedLog> {
        self.verify(&crate::terminal::text_file::read_up_to(file, FILE_BYTES_MAX)?)
            .map_err(|failure| failure.with_context(&file.display().to_string()))
    }

    fn verify(&self, text: &str) -> CliResult<VerifiedLog> {
        VerifiedLog::verify(text, self.since.as_deref()).map_err(|error| Failure::new(ExitStatus::Failure, error.to_string()))
    }
}

fn parse_hash(text: &str) -> Result<String, String> {
    let hash = text.trim().to_ascii_lowercase();
    let is_valid = hash.len() == 64 && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_valid.then_some(hash).ok_or_else(|| "expected the 64 hexadecimal digits of a SHA-256 hash".into())
}
