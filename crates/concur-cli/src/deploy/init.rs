//! `concur init`: writes the files of a new cluster.

use crate::deploy::bundle::{command_lines, install_commands, print_warnings};
use crate::terminal::exit::{CliResult, MessageKind, print_message};
use crate::terminal::output::{OutputArgs, records_table};
use crate::terminal::text_file;
use clap::Args;
use concur_deploy::{Deployment, InitOptions};
use serde_json::{Value, json};
use std::path::PathBuf;

const KEYS_ARE_NAMES: &str = "\
the words before `=` are taken as the nodes' names, because none is a known region. A node's region cannot change later. If you meant \
regions, remove the directory, and run init with names such as virginia or eu-west-1, or with a file that declares each as [regions.NAME]";

/// Write the files of a new, protected cluster
///
/// It writes a system file, a CA, root's password, a bundle for each node and a client profile, and prints how to start the
/// cluster. It contacts no host, and overwrites nothing.
#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// Configuration file to start from, such as the lab's cluster.toml; `-` reads standard input
    file: Option<PathBuf>,
    /// The nodes' machines, each as HOST or HOST:PEER-PORT, optionally after REGION= or MEMBER= [default: the file's addresses]
    #[arg(long, env = "CONCUR_HOSTS", value_name = "HOST,…", value_delimiter = ',', required_unless_present = "file")]
    hosts: Vec<String>,
    /// Directory to write, which must be new or empty
    #[arg(long, env = "CONCUR_INIT_OUT", default_value = "deployment", value_name = "DIRECTORY")]
    out: PathBuf,
    /// Directory with your own ca.pem, and NAME.pem and NAME.key for each node [default: a new CA signs the certificates]
    #[arg(long, env = "CONCUR_CERTS", value_name = "DIRECTORY")]
    certs: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

impl InitArgs {
    pub(crate) fn run(self) -> CliResult {
        let mut options = InitOptions::default();
        options.hosts = self.hosts;
        options.system_toml = self.file.as_deref().map(text_file::read).transpose()?;
        options.own_certificates = self.certs;
        let deployment = concur_deploy::init(&self.out, &options)?;
        print_warnings(&deployment);

        if options.system_toml.is_none() && options.hosts.iter().any(|host| host.contains('=')) && !has_regions(&deployment) {
            print_message(MessageKind::Note, KEYS_ARE_NAMES);
        }

        let names = Vec::from_iter(deployment.nodes().into_iter().map(|node| node.name));
        let commands = [install_commands(&deployment, &names), deployment.apply_commands(true).into()].concat();
        let nodes = node_records(&deployment);
        let directory = self.out.display().to_string();

        let has_services = names.iter().any(|name| deployment.service_host(name).is_some());
        let next_step = if has_services { "Install Concur's package on each machine, and then run" } else { "To start the cluster, run" };
        self.output.print(&json!({ "directory": directory, "nodes": nodes, "commands": commands }), |is_wide| {
            let rollout = deployment.rollout_command(true).filter(|_| !is_wide);
            format!(
                "Wrote {directory}. Keep its folders `secrets` and `bundles` private, and back up `secrets`.\n\n{}\n{next_step}:\n{}",
                records_table(&nodes, &["name", "region", "peer", "client"]),
                command_lines(rollout.as_ref().map_or(&commands, std::slice::from_ref))
            )
        })
    }
}

fn has_regions(deployment: &Deployment) -> bool {
    deployment.system().members.iter().any(|member| !member.region.is_empty())
}

fn node_records(deployment: &Deployment) -> Vec<Value> {
    let mut records = Vec::new();
    for member in deployment.system().addressed_members() {
        let bundle = deployment.bundle_path(&member.name).display().to_string();
        records
            .push(json!({ "name": member.name, "region": member.region, "peer": member.peer, "client": member.client, "bundle": bundle }));
    }
    records
}
