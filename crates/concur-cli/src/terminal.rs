//! What all commands share: parsing, help, input, output and exit codes.

pub(crate) mod confirmation;
pub(crate) mod directory_args;
pub(crate) mod exit;
pub(crate) mod flag_sources;
pub(crate) mod former_variables;
pub(crate) mod help;
pub(crate) mod local_paths;
pub(crate) mod output;
pub(crate) mod password_prompt;
pub(crate) mod process_group;
pub(crate) mod seconds;
pub(crate) mod shell;
pub(crate) mod syntax;
pub(crate) mod text_file;
