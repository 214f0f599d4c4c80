//! The flags that override how the system reaches consensus: its volume, its execution and its quorums.

use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use clap::Args;
use concur::System;

#[derive(Debug, Args)]
pub(super) struct ConsensusArgs {
    /// Whether messages go to all voters or to the nearest quorum [default: the file's network.volume, or broadcast]
    #[arg(long, env = "CONCUR_VOLUME", value_parser = ["broadcast", "thrifty"], ignore_case = true, value_name = "VOLUME")]
    volume: Option<String>,
    /// Whether a write is acknowledged on commit, or once every connected member has applied it [default: the file's system.execution, or on-commit]
    #[arg(long, env = "CONCUR_EXECUTION", value_parser = ["on-commit", "everywhere"], ignore_case = true, value_name = "EXECUTION")]
    execution: Option<String>,
    /// Initial quorums: `majority`, `region`, or sizes such as `prepare=3,accept=4` [default: the file's, or majority]
    #[arg(long, env = "CONCUR_QUORUMS", value_delimiter = ',', value_name = "RULE")]
    quorums: Vec<String>,
}

impl ConsensusArgs {
    pub(super) fn apply(&self, system: &mut System) -> CliResult {
        if self.quorums.len() > 1 && self.quorums.iter().any(|rule| !rule.contains('=')) {
            return Err(Failure::new(ExitStatus::UsageError, "--quorums: `majority` and `region` cannot be combined with other values"));
        }
        let keywords = [("--volume", "network.volume", &self.volume), ("--execution", "system.execution", &self.execution)];
        let keywords = keywords.into_iter().filter_map(|(flag, key, value)| Some((flag, key.to_owned(), format!("{:?}", value.as_ref()?))));
        let quorums = self.quorums.iter().map(|rule| match rule.split_once('=') {
            Some((phase, size)) => ("--quorums", format!("quorums.{phase}"), size.to_owned()),
            None => ("--quorums", "quorums.by".to_owned(), format!("{rule:?}")),
        });
        for (flag, key, value) in keywords.chain(quorums) {
            system.set(&key, &value).map_err(|error| Failure::new(ExitStatus::UsageError, format!("{flag}: {error}")))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur::{Execution, Fanout, Network, Quorums};

    fn apply(volume: &str, execution: &str, quorums: &[&str]) -> CliResult<System> {
        let quorums = quorums.iter().map(|rule| (*rule).to_owned()).collect();
        let mut system = System { quorum_size: 6, ..System::default() };
        ConsensusArgs { volume: Some(volume.into()), execution: Some(execution.into()), quorums }.apply(&mut system).map(|()| system)
    }

    #[test]
    fn flags_set_the_keys_of_the_file() {
        let system = apply("Thrifty", "everywhere", &["prepare=3", "accept=4"]).unwrap();
        assert!(matches!(system.network, Network::Stream { volume: Fanout::Thrifty, .. }));
        assert_eq!((system.execution, system.quorums), (Execution::Everywhere, Quorums::Counts { prepare: 3, accept: 4, fast: 5 }));
        assert_eq!(apply("broadcast", "on-commit", &["region"]).unwrap().quorums, Quorums::ByRegion);
        for invalid_rule in [&["regions!"][..], &["write=3"], &["accept=x"], &["region", "accept=4"]] {
            assert!(apply("broadcast", "on-commit", invalid_rule).is_err(), "{invalid_rule:?}");
        }
    }
}
