//! The flags for the trees of a node, and their ZooKeeper clients.

use super::addresses::{is_unix_socket, parse_address};
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use clap::Args;
use concur::ServeOptions;

/// Trees
#[derive(Debug, Args)]
#[command(next_help_heading = "Trees")]
pub(crate) struct TreeArgs {
    /// Addresses on which this node serves a tree to ZooKeeper's clients, instead of its zookeeper_port; https:// selects TLS
    #[arg(long, env = "CONCUR_LISTEN_ZOOKEEPER", value_name = "NAMESPACE=ADDRESS,…", value_delimiter = ',')]
    listen_zookeeper: Vec<String>,
    /// Four-letter words to answer; `*` answers all [default: conf,envi,isro,mntr,ruok,srvr]
    #[arg(long, env = "CONCUR_ZOOKEEPER_WORDS", value_name = "WORD,…", value_delimiter = ',')]
    zookeeper_words: Option<Vec<String>>,
    /// Digest identity that bypasses ACLs; HASH is the base64 SHA-1 of USER:PASSWORD
    #[arg(long, env = "CONCUR_ZOOKEEPER_SUPER_DIGEST", value_name = "USER:HASH", hide_env_values = true)]
    zookeeper_super_digest: Option<String>,
    /// Subject of the client certificate that bypasses ACLs
    #[arg(long, env = "CONCUR_ZOOKEEPER_SUPER_SUBJECT", value_name = "SUBJECT")]
    zookeeper_super_subject: Option<String>,
}

impl TreeArgs {
    /// Whether a flag is set that only a single node takes.
    pub(super) fn is_set(&self) -> bool {
        let has_super_user = self.zookeeper_super_digest.is_some() || self.zookeeper_super_subject.is_some();
        !self.listen_zookeeper.is_empty() || self.zookeeper_words.is_some() || has_super_user
    }

    /// Applies the flags to the node's options.
    pub(super) fn apply(&self, options: &mut ServeOptions) -> CliResult {
        if self.zookeeper_super_digest.as_ref().is_some_and(|digest| !digest.contains(':')) {
            return Err(Failure::new(ExitStatus::UsageError, "--zookeeper-super-digest: expected USER:HASH"));
        }
        let server = &mut options.other_trees.server;
        (server.super_digest, server.x509_super_user) = (self.zookeeper_super_digest.clone(), self.zookeeper_super_subject.clone());
        if let Some(words) = &self.zookeeper_words {
            server.four_letter_words.clone_from(words);
        }
        for entry in &self.listen_zookeeper {
            let invalid =
                || Failure::new(ExitStatus::UsageError, format!("--listen-zookeeper: expected NAMESPACE=HOST:PORT, found `{entry}`"));
            let (namespace, url) = entry.split_once('=').filter(|(namespace, _)| !namespace.is_empty()).ok_or_else(invalid)?;
            let address = Some(parse_address("--listen-zookeeper", url)?).filter(|address| !is_unix_socket(address)).ok_or_else(invalid)?;
            options.trees.entry(namespace.into()).or_insert_with(|| options.other_trees.clone()).listen.push(address);
        }
        Ok(())
    }
}
