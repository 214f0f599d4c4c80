//! The command lines and configuration files of each [`StartMode`].

use super::{Cluster, Server};
use crate::{CERTIFICATES, clean_command};
use std::fs;
use std::path::PathBuf;
use std::process::Command;

/// The file that the manual's protected cluster passes to `--config`.
const PACKAGED_TLS_CONFIG: &str = include_str!("../../../../packaging/debian/tls.toml");

/// How a member learns of the others.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum StartMode {
    /// etcd's `--initial-cluster` and URL flags.
    #[default]
    Flags,
    /// `--config`, with the file at [`Cluster::config_path`].
    ConfigFile,
    /// `--nodes`.
    NodeList,
    /// `--config`, with the file at [`Cluster::config_path`], which has `node_list = true` and lists the members.
    NodeListFile,
    /// `concur zookeeper`. Member `i` has the server id `i + 1`, and its client address serves the native API.
    ZooCfg,
}

impl StartMode {
    fn has_shared_file(self) -> bool {
        matches!(self, Self::ConfigFile | Self::NodeListFile)
    }
}

impl Cluster {
    /// The command that starts a member, for a test to change and [`spawn`](Self::spawn) or run.
    pub fn command(&self, i: usize) -> Command {
        self.command_with(i, &[])
    }

    /// Like [`command`](Self::command), with flags that replace those of the same name.
    pub fn command_with(&self, i: usize, args: &[&str]) -> Command {
        let member = &self.members[i];
        let mut flags = self.start_flags(i);
        override_flags(&mut flags, &member.args);
        override_flags(&mut flags, args);

        let mut command = match self.server_of(i) {
            Server::Concur(binary) => {
                let mut command = clean_command(binary, "concur");
                command.arg(if member.start_mode == StartMode::ZooCfg { "zookeeper" } else { "serve" });
                command.env("CONCUR_LOG_SEGMENT_BYTES", "1MiB");
                if self.network.is_some() {
                    command.env("CONCUR_INITIAL_CLUSTER_STATE", "new");
                }
                command
            }
            Server::Etcd(binary) => clean_command(binary, "etcd"),
        };
        command.args(flags).envs(member.env.iter().cloned());
        if let Some(network) = &self.network {
            command = network.command_on_host(i, &command);
        }
        if [self.client_scheme, self.peer_scheme].contains(&"https") {
            command.current_dir(CERTIFICATES);
        }
        command
    }

    /// The value of `--initial-cluster`.
    pub fn initial_cluster(&self) -> String {
        self.member_list(|i| self.peer_url(i))
    }

    /// The file of [`StartMode::ConfigFile`] and [`StartMode::NodeListFile`]. A test may edit it, but a change of the setup writes it anew.
    pub fn config_path(&self) -> PathBuf {
        self.dir.join("system.toml")
    }

    pub(super) fn write_config_file(&self) {
        if self.members.iter().all(|member| !member.start_mode.has_shared_file()) {
            return;
        }
        let address = |url: String| url.trim_start_matches("http://").to_owned();
        let member_table = |&i: &usize| {
            let region = self.members[i].region.as_ref().map(|region| format!("region = \"{region}\"\n")).unwrap_or_default();
            let (peer, client) = (address(self.peer_url(i)), address(self.client_url(i)));
            format!("[[members]]\nname = \"n{i}\"\n{region}peer = \"{peer}\"\nclient = \"{client}\"\n")
        };
        let member_tables: String = self.initial_members.iter().map(member_table).collect();
        let mut sections = self.config_sections();
        if self.members.iter().any(|member| member.start_mode == StartMode::NodeListFile) {
            let header = "[system]\nnode_list = true\n";
            sections =
                if sections.contains("[system]\n") { sections.replacen("[system]\n", header, 1) } else { header.to_owned() + &sections };
        }
        fs::write(self.config_path(), member_tables + &sections).unwrap();
    }

    /// The flags with which an offline restore creates a member's data directory.
    pub(super) fn restore_flags(&self, i: usize) -> Vec<String> {
        let members = match self.members[i].start_mode {
            StartMode::ConfigFile => self.config_flag(),
            _ => ("--initial-cluster", self.initial_cluster()),
        };
        to_words(self.identity_flags(i).into_iter().chain([members]))
    }

    fn start_flags(&self, i: usize) -> Vec<String> {
        let member = &self.members[i];
        let mode_flags = match member.start_mode {
            StartMode::ConfigFile => vec![self.config_flag()],
            StartMode::NodeListFile => [self.config_flag()].into_iter().chain(self.root_password_flag()).collect(),
            StartMode::ZooCfg => return vec![self.write_zoo_cfg(i), "--native-address".into(), self.client_url(i)],
            StartMode::Flags => self.etcd_flags(i),
            StartMode::NodeList => self.node_list_flags(i),
        };
        let region_flag = member.region.clone().filter(|_| !member.start_mode.has_shared_file()).map(|region| ("--region", region));
        to_words(self.identity_flags(i).into_iter().chain(mode_flags).chain(region_flag))
    }

    fn identity_flags(&self, i: usize) -> [Flag; 2] {
        [("--name", format!("n{i}")), ("--data-dir", self.data_dir(i).display().to_string())]
    }

    fn config_flag(&self) -> Flag {
        ("--config", self.config_path().display().to_string())
    }

    fn etcd_flags(&self, i: usize) -> Vec<Flag> {
        let mut flags = vec![
            ("--listen-client-urls", self.client_url(i)),
            ("--advertise-client-urls", self.client_url(i)),
            ("--listen-peer-urls", self.peer_url(i)),
            ("--initial-advertise-peer-urls", self.peer_url(i)),
        ];
        if !self.initial_members.is_empty() {
            flags.push(("--initial-cluster", self.initial_cluster()));
        }
        if self.has_certificates {
            let client_files = [("--cert-file", "server.crt"), ("--key-file", "server.key")];
            let peer_files = [("--peer-cert-file", "server.crt"), ("--peer-key-file", "server.key"), ("--peer-trusted-ca-file", "ca.pem")];
            flags.extend(client_files.into_iter().chain(peer_files).map(|(flag, file)| (flag, file.to_owned())));
        }
        flags
    }

    /// As in the manual, the node derives the schemes from its certificates, and its client address from the list.
    fn node_list_flags(&self, i: usize) -> Vec<Flag> {
        let mut flags = vec![("--nodes", self.member_list(|i| self.peer_address(i).to_owned()))];
        if !is_derived_client_address(self.client_address(i), self.peer_address(i)) {
            flags.push(("--listen-client-urls", self.client_url(i)));
        }

        let sections = self.config_sections();
        if !sections.is_empty() {
            flags.push(("--config", self.write_member_file(i, "toml", &sections)));
        }
        flags.extend(self.root_password_flag());
        flags
    }

    fn root_password_flag(&self) -> Option<Flag> {
        self.has_root_password.then(|| ("--root-password-file", self.dir.file("root-password")))
    }

    /// Writes a member's `myid` and `zoo.cfg`, and returns the path of the latter.
    fn write_zoo_cfg(&self, i: usize) -> String {
        assert!(!self.has_certificates, "zoo.cfg names its own key stores: use `with_client_tls` and `set_config`");
        let data_dir = self.data_dir(i);
        fs::create_dir_all(&data_dir).unwrap();
        fs::write(data_dir.join("myid"), format!("{}\n", i + 1)).unwrap();

        let server_line = |&i: &usize| {
            let member = &self.members[i];
            let (_, election_port) = split_address(&member.election_address);
            let role = if member.is_observer { "observer" } else { "participant" };
            format!("server.{}={}:{election_port}:{role}\n", i + 1, member.peer_address)
        };
        let server_lines: String = self.initial_members.iter().map(server_line).collect();
        let (host, port) = split_address(self.zookeeper_address(i));
        let own_lines = format!("dataDir={}\nclientPortAddress={host}\nclientPort={port}\n", data_dir.display());
        self.write_member_file(i, "cfg", &(own_lines + &server_lines + &self.config))
    }

    fn write_member_file(&self, i: usize, extension: &str, text: &str) -> String {
        let path = self.dir.file(&format!("n{i}.{extension}"));
        fs::write(&path, text).unwrap();
        path
    }

    fn config_sections(&self) -> String {
        if !self.has_certificates {
            return self.config.clone();
        }
        let file_names = [("node.pem", "server.crt"), ("node.key", "server.key"), ("/etc/concur", CERTIFICATES)];
        let tls_sections = file_names.iter().fold(PACKAGED_TLS_CONFIG.to_owned(), |text, (packaged, own)| text.replace(packaged, own));
        tls_sections + &self.config
    }

    fn member_list(&self, address_of: impl Fn(usize) -> String) -> String {
        let entries: Vec<String> = self.initial_members.iter().map(|&i| format!("n{i}={}", address_of(i))).collect();
        entries.join(",")
    }
}

/// A flag's name and value.
type Flag = (&'static str, String);

fn to_words(flags: impl Iterator<Item = Flag>) -> Vec<String> {
    flags.flat_map(|(name, value)| [name.to_owned(), value]).collect()
}

/// Appends `overrides`, and removes the earlier flags of the same names with their values.
pub(super) fn override_flags(flags: &mut Vec<String>, overrides: &[impl AsRef<str>]) {
    let mut is_replaced = false;
    flags.retain(|word| {
        if word.starts_with("--") {
            is_replaced = overrides.iter().any(|other| other.as_ref() == word);
        }
        !is_replaced
    });
    flags.extend(overrides.iter().map(|word| word.as_ref().to_owned()));
}

/// Whether `--nodes` derives this client address, which it does for the port below the peer port.
pub(super) fn is_derived_client_address(client_address: &str, peer_address: &str) -> bool {
    let (host, client_port) = split_address(client_address);
    split_address(peer_address) == (host, client_port + 1)
}

fn split_address(address: &str) -> (&str, u16) {
    let (host, port) = address.rsplit_once(':').unwrap();
    (host, port.parse().unwrap())
}
