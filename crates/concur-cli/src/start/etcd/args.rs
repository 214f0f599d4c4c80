//! Parses a command line like Go's `flag` package.

use super::flags::{self, FlagKind};

/// The action that a command line requests.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Invocation {
    /// Print the usage.
    Help,
    /// Print the version.
    Version,
    /// Start a node with these flags. If a flag is repeated, the last value wins.
    Flags(Vec<(String, String)>),
}

/// Parses a command line. Error messages match etcd's.
pub(super) fn parse(arguments: &[String]) -> Result<Invocation, String> {
    if let Some(subcommand @ ("gateway" | "grpc-proxy")) = arguments.first().map(String::as_str) {
        return Err(format!(
            "`etcd {subcommand}` is not supported: clients can connect to any member, and members connect to each other directly"
        ));
    }
    let (mut parsed_flags, mut is_version_request) = (Vec::new(), false);
    let mut remaining_arguments = arguments.iter();
    while let Some(argument) = remaining_arguments.next() {
        let flag_text = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-'));
        let Some(flag_text) = flag_text.filter(|flag_text| !flag_text.is_empty()) else {
            return positional_error(if argument == "--" { remaining_arguments.next() } else { Some(argument) })
                .map_or(Ok(()), Err)
                .map(|()| Invocation::Flags(parsed_flags));
        };
        if flag_text.starts_with(['-', '=']) {
            return Err(format!("bad flag syntax: {argument}"));
        }
        let (name, value) = flag_text.split_once('=').map_or((flag_text, None), |(name, value)| (name, Some(value.to_owned())));
        if matches!(name, "h" | "help") {
            return Ok(Invocation::Help);
        }
        let flag = flags::find(name).ok_or_else(|| format!("flag provided but not defined: -{name}"))?;
        let value = match (flag.kind, value) {
            (FlagKind::Bool, value) => parse_bool(name, &value.unwrap_or_else(|| "true".into()))?,
            (_, Some(value)) => value,
            (_, None) => remaining_arguments.next().cloned().ok_or_else(|| format!("flag needs an argument: -{name}"))?,
        };
        is_version_request |= name == "version" && value == "true";
        parsed_flags.push((name.to_owned(), value));
    }
    Ok(if is_version_request { Invocation::Version } else { Invocation::Flags(parsed_flags) })
}

fn positional_error(argument: Option<&String>) -> Option<String> {
    argument.map(|argument| format!("'{argument}' is not a valid flag"))
}

/// Normalises any of Go's boolean spellings to `true` or `false`.
pub(super) fn parse_bool(name: &str, value: &str) -> Result<String, String> {
    match value {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok("true".into()),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok("false".into()),
        _ => Err(format!("invalid boolean value \"{value}\" for -{name}: parse error")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_line(line: &str) -> Result<Invocation, String> {
        parse(&line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
    }

    fn flags(pairs: &[(&str, &str)]) -> Result<Invocation, String> {
        Ok(Invocation::Flags(pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()))
    }

    #[test]
    fn flags_follow_go_syntax() {
        let expected = flags(&[("name", "a"), ("data-dir", "/d"), ("pre-vote", "true"), ("name", "b")]);
        assert_eq!(parse_line("-name a --data-dir=/d --pre-vote -name=b"), expected);
        assert_eq!(parse_line("--client-cert-auth=false --initial-cluster a=http://x:1,b=http://y:2"), {
            flags(&[("client-cert-auth", "false"), ("initial-cluster", "a=http://x:1,b=http://y:2")])
        });
        assert_eq!(parse_line("-h"), Ok(Invocation::Help));
        assert_eq!(parse_line("--version"), Ok(Invocation::Version));
        for (line, message) in [
            ("--nmae x", "flag provided but not defined: -nmae"),
            ("--name", "flag needs an argument: -name"),
            ("name", "'name' is not a valid flag"),
            ("-pre-vote false", "'false' is not a valid flag"),
            ("--pre-vote=maybe", "invalid boolean value \"maybe\" for -pre-vote: parse error"),
            ("---name x", "bad flag syntax: ---name"),
        ] {
            assert_eq!(parse_line(line), Err(message.to_owned()), "{line}");
        }
    }
}
