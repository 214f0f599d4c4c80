//! `concur zookeeper`: starts one node from ZooKeeper's `zoo.cfg`.
//!
//! The node has a tree, the namespace `zookeeper`, and serves it to ZooKeeper's clients. Each key is honoured, noted as having no effect,
//! or refused by name (`keys`). A key that ZooKeeper would ignore is ignored here too, with a note.
//!
//! Concur's files are in `DATADIR/concur`, so those of ZooKeeper stay as they are. A member's name is its server id.

mod authentication;
pub(crate) mod data_files;
mod ensemble;
pub(crate) mod import_record;
mod jaas;
mod keys;
mod node;
mod own_host;
mod properties;
mod report;
mod settings;
#[cfg(test)]
mod tests;
mod tls;

use crate::start::serve::{self, LogFormat, NodeSpec};
use crate::terminal::exit::{CliResult, MessageKind, print_message};
use crate::terminal::output::OutputArgs;
use clap::Args;
use node::ServerSpec;
use settings::Settings;
use std::path::PathBuf;

/// The namespace of the tree.
pub(crate) const TREE_NAMESPACE: &str = "zookeeper";

/// The variables from which ZooKeeper's start script takes system properties, in rising precedence.
const JVM_FLAGS_VARIABLES: [&str; 2] = ["SERVER_JVMFLAGS", "JVMFLAGS"];
/// The shell scripts beside `zoo.cfg` that ZooKeeper's start script runs, and that usually set those variables.
const ENVIRONMENT_SCRIPTS: [&str; 2] = ["zookeeper-env.sh", "java.env"];

/// Run a server for ZooKeeper's clients, configured by ZooKeeper's zoo.cfg
///
/// The server id is read from DATADIR/myid, and the data is kept in DATADIR/concur. All servers of an ensemble must be Concur's. System
/// properties come from -D, and from the variables JVMFLAGS and SERVER_JVMFLAGS; as in ZooKeeper, the file overrides them.
#[derive(Debug, Args)]
pub(crate) struct ZookeeperArgs {
    #[command(flatten)]
    config: ZooConfigArgs,
    /// Print what the configuration means, and start nothing
    #[arg(long, env = "CONCUR_CHECK")]
    check: bool,
    /// Never bootstrap an ensemble, but wait until a running one admits this server; ignored if the server has data
    #[arg(long, env = "CONCUR_JOIN")]
    join: bool,
    /// Log format
    #[arg(long, env = "CONCUR_LOG_FORMAT", value_enum, default_value = "text", value_name = "FORMAT")]
    log_format: LogFormat,
    /// Exit immediately when standard input closes, as it does when the parent process exits
    #[arg(long, env = "CONCUR_UNTIL_STDIN_ENDS", hide_short_help = true)]
    until_stdin_ends: bool,
    #[command(flatten)]
    output: OutputArgs,
}

/// The arguments that describe a server.
#[derive(Debug, Default, Args)]
pub(crate) struct ZooConfigArgs {
    /// ZooKeeper's configuration file
    #[arg(value_name = "ZOO_CFG")]
    pub(crate) file: PathBuf,
    /// Set a system property, such as -Dzookeeper.extendedTypesEnabled=true
    #[arg(short = 'D', value_name = "NAME=VALUE")]
    properties: Vec<String>,
    /// Consensus strategy of a new ensemble (see `concur strategy list`) [default: the key concur.strategy, or the default strategy]
    #[arg(long, env = "CONCUR_STRATEGY", value_name = "NAME")]
    strategy: Option<String>,
    /// Address for `concur status`, `member`, `backup` and `tree`; a bare port is on 127.0.0.1 [default: the key concur.nativeAddress, or none]
    #[arg(long, env = "CONCUR_NATIVE_ADDRESS", value_name = "[[https://]HOST:]PORT")]
    native_address: Option<String>,
    /// Allow a native address beyond loopback although there is no super user
    #[arg(long, env = "CONCUR_INSECURE")]
    insecure: bool,
}

impl ZookeeperArgs {
    pub(crate) fn run(self) -> CliResult {
        crate::start::logs::validate_filter()?;
        let (spec, mut notes) = self.config.load(&jvm_flags());
        let spec = spec.and_then(|spec| {
            notes.extend(spec.reject_zookeeper_data(self.join)?);
            Ok(spec)
        });
        if self.check || spec.is_err() {
            notes.iter().for_each(|note| print_message(MessageKind::Note, &format!("note: {note}")));
            let spec = spec?;
            return self.output.print(&report::to_json(&spec, &notes), |_| report::to_text(&spec));
        }
        serve::init_logging(self.log_format);
        notes.iter().for_each(|note| tracing::warn!("{note}"));
        if self.until_stdin_ends {
            std::thread::spawn(serve::exit_on_stdin_close);
        }
        let mut node = spec?.prepare_start()?;
        node.options.joins |= self.join;
        serve::run_node(&node).map_err(serve::run_failure)
    }
}

impl ZooConfigArgs {
    /// Returns the node that these arguments describe, with ZooKeeper's `dataLogDir` and `dataDir`, for an import.
    pub(crate) fn node_spec(&self) -> CliResult<(NodeSpec, [PathBuf; 2])> {
        let spec = self.load(&jvm_flags()).0?;
        let directories = spec.directories.clone();
        Ok((spec.into_offline_node()?, directories))
    }

    /// Reads the configuration. The notes may explain an error, so they are returned in either case.
    fn load(&self, jvm_flags: &[(&str, String)]) -> (CliResult<ServerSpec>, Vec<String>) {
        let mut settings = Settings::default();
        for (variable, flags) in jvm_flags {
            let properties = flags.split_whitespace().filter_map(|flag| flag.strip_prefix("-D"));
            properties.for_each(|property| settings.add_system_property(property, variable));
        }
        self.properties.iter().for_each(|property| settings.add_system_property(property, "-D"));
        for script in ENVIRONMENT_SCRIPTS.map(|name| self.file.with_file_name(name)) {
            if jvm_flags.is_empty() && std::fs::read_to_string(&script).is_ok_and(|text| text.contains("-D")) {
                settings.note(format!("{} is not run; pass its system properties with -D, or export JVMFLAGS", script.display()));
            }
        }
        let spec = settings.add_file(&self.file).and_then(|()| {
            let flags =
                [("concur.strategy", "--strategy", &self.strategy), ("concur.nativeAddress", "--native-address", &self.native_address)];
            for (key, flag, value) in flags {
                value.iter().for_each(|value| settings.set(key, value, flag));
            }
            ServerSpec::from_settings(&settings, self.insecure)
        });
        (spec, settings.notes())
    }
}

fn jvm_flags() -> Vec<(&'static str, String)> {
    JVM_FLAGS_VARIABLES.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?.to_string_lossy().into_owned()))).collect()
}
