//! The output of a search: the verdict, the report, and the files and commands that deploy the recommendation.

pub(crate) mod captioned;
pub(crate) mod cluster_file;
pub(crate) mod commands;
pub(crate) mod file_edit;
pub(crate) mod report;
pub(crate) mod requirements;
pub(crate) mod search_result;
pub(crate) mod suggestions;
pub(crate) mod two_regions;
pub(crate) mod verdict;
pub(crate) mod warnings;
