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
    if let Some(other @ ("gateway" | "grpc-proxy")) = arguments.first().map(String::as_str) {
        return Err(format!(
            "`etcd {other}` is not supported: clients can connect to any member, and members connect to each other directly"
        ));
    }
    let (mut given, mut version) = (Vec::new(), false);
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        let bare = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-'));
        let Some(bare) = bare.filter(|bare| !bare.is_empty()) else {
            return positional_error(if argument == "--" { rest.next() } else { Some(argument) })
                .map_or(Ok(()), Err)
                .map(|()| Invocation::Flags(given));
        };
        if bare.starts_with(['-', '=']) {
            return Err(format!("bad flag syntax: {argument}"));
        }
        let (name, value) = bare.split_once('=').map_or((bare, None), |(name, value)| (name, Some(value.to_owned())));
        if matches!(name, "h" | "help") {
            return Ok(Invocation::Help);
        }
        let flag = flags::find(name).ok_or_else(|| format!("flag provided but not defined: -{name}"))?;
        let value = match (flag.kind, value) {
            (FlagKind::Bool, value) => parse_bool(name, &value.unwrap_or_else(|| "true".into()))?,
            (_, Some(value)) => value,
            (_, None) => rest.next().cloned().ok_or_else(|| format!("flag needs an argument: -{name}"))?,
        };
        version |= name == "version" && value == "true";
        given.push((name.to_owned(), value));
    }
    Ok(if version { Invocation::Version } else { Invocation::Flags(given) })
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
        let both = flags(&[("name", "a"), ("data-dir", "/d"), ("pre-vote", "true"), ("name", "b")]);
        assert_eq!(parse_line("-name a --data-dir=/d --pre-vote -name=b"), both);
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
