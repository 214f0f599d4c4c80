//! `Check` describes a step of the gate, a part of the long checks, or a build that those share.

use crate::runner::{Input, Progress};
use anyhow::Result;

/// The number of slots that the waiting checks share.
pub(crate) const WAITING_SLOTS: usize = 4;

pub(crate) struct Check {
    pub(crate) name: &'static str,
    pub(crate) load: Load,
    /// The names of the builds that must finish first.
    pub(crate) needs: &'static [&'static str],
    /// The files that can change the result, besides the manifests and xtask. A build has none: it runs whenever a check needs it.
    pub(crate) inputs: &'static [Input],
    pub(crate) count: Option<Count>,
    pub(crate) resumption: Resumption,
    pub(crate) run: fn(&Options) -> Result<()>,
}

/// How a check uses the machine, which decides what may run beside it.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Load {
    /// It mostly waits for servers or downloads, and takes this many of the [`WAITING_SLOTS`].
    Waits(usize),
    /// It can use all cores. One such check runs at a time, at a low priority, so that it does not delay the others' servers.
    Computes,
    /// Its result depends on real time, so it runs alone, after all other checks.
    Measures,
}

/// Which of a check's earlier results `--resume` keeps.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Resumption {
    Whole,
    /// The check also records each of its items, and stops at the end of the budget by itself.
    ByItem,
    /// The check always runs, because its output is needed and may have been deleted.
    Never,
}

/// The amount of work in a part, such as its number of seeds.
#[derive(Clone, Copy)]
pub(crate) struct Count {
    pub(crate) unit: &'static str,
    pub(crate) default: u64,
    pub(crate) quick: u64,
}

/// The arguments of one run of a check.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct Options {
    pub(crate) count: u64,
    pub(crate) is_quick: bool,
    /// Whether the debug program stands in for the shipped one.
    pub(crate) is_debug: bool,
    pub(crate) filter: Option<String>,
    pub(crate) progress: Progress,
}

impl Check {
    pub(crate) const fn new(name: &'static str, load: Load, run: fn(&Options) -> Result<()>) -> Self {
        Self { name, load, needs: &[], inputs: &[], count: None, resumption: Resumption::Whole, run }
    }

    pub(crate) const fn needs(self, needs: &'static [&'static str]) -> Self {
        Self { needs, ..self }
    }

    pub(crate) const fn reads(self, inputs: &'static [Input]) -> Self {
        Self { inputs, ..self }
    }

    pub(crate) const fn counts(self, unit: &'static str, default: u64, quick: u64) -> Self {
        Self { count: Some(Count { unit, default, quick }), ..self }
    }

    pub(crate) const fn resumes(self, resumption: Resumption) -> Self {
        Self { resumption, ..self }
    }

    pub(crate) fn is_build(&self) -> bool {
        self.inputs.is_empty()
    }
}
