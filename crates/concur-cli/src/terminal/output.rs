//! Output formats: table, wide table, JSON and YAML.
//!
//! Every command that prints data builds one [`Value`] for JSON and YAML, and a human-readable text for the tables.

use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use base64::prelude::{BASE64_STANDARD, Engine};
use clap::{Arg, Args, ValueEnum};
use concur_client::directory::NamespaceState;
use concur_proto::concur::admin::v1::{NamespaceHealth, Problem};
use serde_json::{Map, Value, json};
use std::fmt::Write as _;
use std::io::{ErrorKind, IsTerminal, Write};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Once;
use textwrap::core::display_width;
use tokio::io::Interest;
use tokio::net::unix::pipe;

/// The widest column of a table. A wider cell shifts the rest of its own row, so that one long value does not pad every row.
const ALIGNED_WIDTH_MAX: usize = 200;

/// An output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    Table,
    Wide,
    Json,
    Yaml,
}

/// The `--output` flag, shared by all commands that print data.
#[derive(Debug, Clone, Args)]
pub(crate) struct OutputArgs {
    /// Output format; `wide` is a table with more columns
    #[arg(long = "output", short = 'o', env = "CONCUR_OUTPUT", value_enum, default_value = "table", value_name = "FORMAT")]
    pub(crate) format: Format,
}

impl OutputArgs {
    /// Says that `--limit` has cut a table. The line goes to standard error, so that a pipe gets only rows.
    pub(crate) fn note_limit(&self, plural_noun: &str) {
        if matches!(self.format, Format::Table | Format::Wide) {
            super::exit::print_message(super::exit::MessageKind::Note, &format!("there are more {plural_noun}; raise --limit to see them"));
        }
    }

    /// Prints data in the selected format. `text` renders the table form, and its argument is true for `wide`.
    pub(crate) fn print(&self, value: &Value, text: impl FnOnce(bool) -> String) -> CliResult {
        write_stdout(self.render(value, text)?)
    }

    /// In JSON and YAML, prints the object `value` with the failure's message as `error`, so that a script always gets a document. A failure
    /// without a message has printed its result already.
    pub(crate) fn print_failure(&self, mut value: Value, failure: Failure) -> Failure {
        if matches!(self.format, Format::Json | Format::Yaml) && !failure.message().is_empty() {
            value["error"] = failure.message().into();
            // The first failure matters more than one of the output.
            let _ = self.print(&value, |_| String::new());
        }
        failure
    }

    /// Prints the summary of a saved file, on standard error if that file is standard output.
    pub(crate) fn print_beside(&self, file: &Path, value: &Value, text: impl FnOnce(bool) -> String) -> CliResult {
        let identity = |stat: rustix::fs::Stat| (stat.st_dev, stat.st_ino);
        if rustix::fs::stat(file).map(identity) != rustix::fs::fstat(std::io::stdout()).map(identity) {
            return self.print(value, text);
        }
        print_message(MessageKind::Note, self.render(value, text)?.trim_end());
        Ok(())
    }

    pub(crate) fn render(&self, value: &Value, text: impl FnOnce(bool) -> String) -> CliResult<String> {
        Ok(match self.format {
            Format::Table => for_stdout(text(false)),
            Format::Wide => for_stdout(text(true)),
            Format::Json => format!("{value:#}\n"),
            Format::Yaml => to_yaml(value)?,
        })
    }

    /// Prints one item of a stream: one line per item in JSON, one document per item in YAML.
    /// If the reader has left, the error ends the command with exit code 0.
    pub(crate) fn print_stream_item(&self, value: &Value, text: impl FnOnce(bool) -> String) -> CliResult {
        let has_reader = offer_stdout(self.format_stream_item(value, text)?.as_bytes())?;
        if has_reader { Ok(()) } else { Err(Failure::without_message(ExitStatus::Ok)) }
    }

    /// Prints one item for a command whose work matters without a reader, such as renewing a lease.
    pub(crate) fn print_progress_item(&self, value: &Value, text: impl FnOnce(bool) -> String) -> CliResult {
        static WARNING: Once = Once::new();
        if !offer_stdout(self.format_stream_item(value, text)?.as_bytes())? {
            WARNING.call_once(|| print_message(MessageKind::Warning, "standard output is closed, but the command continues its work"));
        }
        Ok(())
    }

    fn format_stream_item(&self, value: &Value, text: impl FnOnce(bool) -> String) -> CliResult<String> {
        Ok(match self.format {
            Format::Json => format!("{value}\n"),
            Format::Yaml => format!("---\n{}", to_yaml(value)?),
            format => for_stdout(text(format == Format::Wide)),
        })
    }
}

/// Users' text must not control a terminal. A script gets it unchanged.
fn for_stdout(text: String) -> String {
    if std::io::stdout().is_terminal() { escape_controls(&text) } else { text }
}

/// One line of a listing. At a terminal, a line feed in the text must not look like another item.
pub(crate) fn listed_line(text: &str) -> String {
    if std::io::stdout().is_terminal() { text.replace('\n', "\\n") + "\n" } else { format!("{text}\n") }
}

/// Escapes all control characters except line feeds and tabs.
pub(crate) fn escape_controls(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        if character.is_control() && !matches!(character, '\n' | '\t') {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Gives `--output` another variable, for a command that was released without it. Scripts may set `CONCUR_OUTPUT` and parse its text.
pub(crate) fn own_variable(name: &'static str) -> impl FnOnce(Arg) -> Arg {
    move |flag| flag.env(name).help("Output format; CONCUR_OUTPUT does not apply")
}

/// Writes to standard output. A broken pipe is not an error.
pub(crate) fn write_stdout(text: impl AsRef<[u8]>) -> CliResult {
    offer_stdout(text.as_ref()).map(drop)
}

/// Writes to standard output, and returns whether it still has a reader.
fn offer_stdout(bytes: &[u8]) -> CliResult<bool> {
    let mut stdout = std::io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(Failure::new(ExitStatus::Failure, format!("cannot write to standard output: {error}"))),
    }
}

/// Awaits a stream's next item, which may never come. Ends the command if standard output is a pipe whose reader leaves first.
pub(crate) async fn unless_reader_leaves<T>(next_item: impl Future<Output = T>) -> CliResult<T> {
    let closed = async {
        // The checked constructor would make the pipe non-blocking for all of its writers.
        let pipe = pipe::Sender::from_owned_fd_unchecked(std::io::stdout().as_fd().try_clone_to_owned()?)?;
        pipe.ready(Interest::ERROR).await
    };
    tokio::select! {
        biased;
        item = next_item => Ok(item),
        Ok(_) = closed => Err(Failure::without_message(ExitStatus::Ok)),
    }
}

/// A text table with aligned columns.
#[derive(Debug, Default)]
pub(crate) struct Table {
    rows: Vec<Vec<String>>,
}

impl Table {
    pub(crate) fn new(headers: &[&str]) -> Self {
        Self { rows: vec![headers.iter().map(|header| (*header).to_owned()).collect()] }
    }

    pub(crate) fn add_row(&mut self, cells: impl IntoIterator<Item = String>) {
        let is_terminal = std::io::stdout().is_terminal();
        self.rows.push(cells.into_iter().map(|cell| if is_terminal { escape_bytes(cell.as_bytes()) } else { cell }).collect());
    }

    pub(crate) fn render(&self) -> String {
        let column_count = self.rows.iter().map(Vec::len).max().unwrap_or(0);
        let column_width = |column: usize| self.rows.iter().filter_map(|row| row.get(column)).map(|cell| display_width(cell)).max();
        let widths: Vec<usize> = (0..column_count).map(|column| column_width(column).unwrap_or(0).min(ALIGNED_WIDTH_MAX)).collect();
        let pad = |(cell, width): (&String, &usize)| cell.clone() + &" ".repeat(width.saturating_sub(display_width(cell)));

        let mut text = String::new();
        for row in &self.rows {
            let cells: Vec<String> = row.iter().zip(&widths).map(pad).collect();
            text.push_str(cells.join("  ").trim_end());
            text.push('\n');
        }
        text
    }
}

/// Renders fields of JSON objects as a table, under their names in capitals.
pub(crate) fn records_table(records: &[Value], fields: &[&str]) -> String {
    let mut table = Table::default();
    table.add_row(fields.iter().map(|field| field.replace('_', " ").to_uppercase()));
    for record in records {
        table.add_row(fields.iter().map(|field| match record[format!("{field}_base64")].as_str() {
            Some(encoded) => escape_bytes(&BASE64_STANDARD.decode(encoded).unwrap_or_default()),
            None => cell_text(&record[field]),
        }));
    }
    table.render()
}

pub(crate) fn cell_text(value: &Value) -> String {
    or_dash(&match value {
        Value::Null => String::new(),
        Value::String(text) => escape_bytes(text.as_bytes()),
        Value::Array(items) => Vec::from_iter(items.iter().map(cell_text)).join(","),
        other => escape_bytes(other.to_string().as_bytes()),
    })
}

pub(crate) fn or_dash(text: &str) -> String {
    if text.is_empty() { "-" } else { text }.to_owned()
}

pub(crate) fn format_size(bytes: f64) -> String {
    bytesize::ByteSize(bytes as u64).to_string()
}

/// A namespace's health or, if that is good or does not apply, its stage of life.
pub(crate) fn state_name(state: NamespaceState, health: NamespaceHealth) -> &'static str {
    match health {
        _ if !matches!(state, NamespaceState::Ready | NamespaceState::Moving) => state.as_str(),
        NamespaceHealth::Available => state.as_str(),
        NamespaceHealth::Full => "full",
        NamespaceHealth::Corrupt => "corrupt",
        NamespaceHealth::NoQuorum => "unavailable",
        NamespaceHealth::Lost => "lost",
        _ => "unknown",
    }
}

pub(crate) fn problem_json(problem: &Problem) -> Value {
    json!({ "kind": problem.kind().as_str_name().to_lowercase(), "is_error": problem.is_error, "message": problem.message })
}

/// Converts bytes to text, escaping control characters and invalid UTF-8.
pub(crate) fn escape_bytes(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if c.is_control() { text.extend(c.escape_default()) } else { text.push(c) }
        }
        for byte in chunk.invalid() {
            let _ = write!(text, "\\x{byte:02x}");
        }
    }
    text
}

/// Inserts UTF-8 bytes as a string under `name`, and other bytes as Base64 under `NAME_base64`.
pub(crate) fn insert_bytes(object: &mut Map<String, Value>, name: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => object.insert(name.into(), text.into()),
        Err(_) => object.insert(format!("{name}_base64"), BASE64_STANDARD.encode(bytes).into()),
    };
}

/// Formats a value as YAML. Every string is quoted, so that no reader takes it for a number, a boolean or null.
fn to_yaml(value: &Value) -> CliResult<String> {
    let options = serde_saphyr::ser_options! { quote_all: true, compact_list_indent: false };
    serde_saphyr::to_string_with_options(value, options)
        .map_err(|error| Failure::new(ExitStatus::Failure, format!("cannot format YAML: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn yaml_nests_as_json_does() {
        let value = json!([{"name": "n1", "voters": [1, 2], "lists": [[1], []]}, {"none": null, "empty": {}}]);
        let expected = "- name: 'n1'\n  voters:\n    - 1\n    - 2\n  lists:\n    - - 1\n    - []\n- none: null\n  empty: {}\n";
        assert_eq!(to_yaml(&value).unwrap(), expected);
    }

    #[test]
    fn yaml_parses_to_the_same_data() {
        let scalars = ["no", "on", "1e3", "0x1f", "1:30", "null", "~", "", "2001-01-01", ".inf", "<<", "---"];
        let syntax =
            [" a ", "a: b #c", "- a", "it's \"x\" \\", "a\nb\n", "\0\t\r\x1b\x7f", "\u{85}", "\u{2028}", "\u{feff}", "\u{ffff}", "é🦀"];
        let texts = || scalars.iter().chain(&syntax).map(|text| (*text).to_owned()).chain(["long text ".repeat(50)]);
        let keys: Map<String, Value> = texts().map(|text| (text.clone(), text.into())).collect();
        let value = json!({ "texts": texts().collect::<Vec<_>>(), "keys": keys, "numbers": [u64::MAX, -1, 160.0, 1e-7, 1e300] });
        let yaml = to_yaml(&value).unwrap();
        assert_eq!(serde_saphyr::from_str::<Value>(&yaml).unwrap(), value, "{yaml}");
    }

    #[test]
    fn arbitrary_bytes_are_escaped() {
        assert_eq!(escape_controls("a\n\x1b[2J\r\u{9b}"), "a\n\\u{1b}[2J\\r\\u{9b}");
        assert_eq!(escape_bytes("naïve\n\x1b[31m".as_bytes()), "naïve\\n\\u{1b}[31m");
        assert_eq!(escape_bytes(b"a\xffb"), "a\\xffb");
        let mut object = Map::new();
        insert_bytes(&mut object, "key", b"\xff\xfe\xfd\xfc");
        assert_eq!(object["key_base64"], "//79/A==");
    }

    #[test]
    fn wide_and_combining_characters_align() {
        let mut table = Table::new(&["KEY", "VALUE"]);
        table.add_row(["東京".into(), "1".into()]);
        table.add_row(["e\u{301}".into(), "2".into()]);
        assert_eq!(table.render(), "KEY   VALUE\n東京  1\ne\u{301}     2\n");
    }

    #[test]
    fn sizes_are_printed_in_powers_of_1024() {
        for (bytes, text) in [(0.0, "0 B"), (1023.0, "1023 B"), (1536.0, "1.5 KiB"), (2e9, "1.9 GiB")] {
            assert_eq!(format_size(bytes), text);
        }
    }

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let mut table = Table::new(&["KEY", "VALUE"]);
        table.add_row(["größe".into(), "1".into()]);
        table.add_row(["k".into(), "long value".into()]);
        assert_eq!(table.render(), "KEY    VALUE\ngröße  1\nk      long value\n");
    }
}
