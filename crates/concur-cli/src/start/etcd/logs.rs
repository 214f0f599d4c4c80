//! Logging in etcd's format: one JSON line per event, with `level`, `ts`, `caller` and `msg`.

use super::flags::Settings;
use crate::start::log_writer::{LogFile, file_output, stream_output};
use crate::start::serve::become_service;
use serde_json::{Map, Value};
use std::fmt::{Debug, Write as _};
use std::io;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, UtcTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// Initialises logging from the settings.
pub(super) fn init(settings: &Settings) -> Result<(), String> {
    if settings.text("logger") != "zap" {
        return Err(format!("unknown logger option \"{}\"", settings.text("logger")));
    }
    let level = match settings.text("log-level") {
        "debug" => "debug",
        "info" => "info",
        "warn" => "warn",
        "error" | "dpanic" | "panic" | "fatal" => "error",
        other => return Err(format!("unrecognized level: \"{other}\"")),
    };
    let filter = tracing_subscriber::EnvFilter::try_from_env("CONCUR_LOG").unwrap_or_else(|_| level.into());
    let outputs = settings.list("log-outputs").iter().map(|name| open_output(name)).collect::<Result<Vec<_>, _>>()?;
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_writer(become_service(outputs));
    match settings.text("log-format") {
        "json" => builder.event_format(ZapFormatter).init(),
        "console" => builder.with_ansi(false).with_target(false).init(),
        other => return Err(format!("unknown log format \"{other}\"")),
    }
    Ok(())
}

fn open_output(name: &str) -> Result<LogFile, String> {
    let output = match name {
        "default" | "stderr" | "systemd/journal" => stream_output(io::stderr()),
        "stdout" => stream_output(io::stdout()),
        path => file_output(path.as_ref()),
    };
    output.map_err(|error| format!("cannot log to {name}: {error}"))
}

/// Formats events like Go's zap logger.
struct ZapFormatter;

impl<S, N> FormatEvent<S, N> for ZapFormatter
where
    S: Subscriber + for<'l> LookupSpan<'l>,
    N: for<'w> FormatFields<'w> + 'static,
{
    fn format_event(&self, _: &FmtContext<'_, S, N>, mut writer: Writer<'_>, event: &Event<'_>) -> std::fmt::Result {
        let mut timestamp = String::new();
        UtcTime::rfc_3339().format_time(&mut Writer::new(&mut timestamp))?;
        let metadata = event.metadata();
        let mut fields = EventFields::default();
        event.record(&mut fields);
        let caller = format!("{}:{}", metadata.file().unwrap_or("?").trim_start_matches("crates/"), metadata.line().unwrap_or(0));
        let mut line = Map::new();
        line.insert("level".into(), level_name(*metadata.level()).into());
        line.insert("ts".into(), timestamp.into());
        line.insert("caller".into(), caller.into());
        line.insert("msg".into(), fields.message.into());
        line.extend(fields.other_fields);
        writeln!(writer, "{}", Value::Object(line))
    }
}

fn level_name(level: Level) -> &'static str {
    match level {
        Level::ERROR => "error",
        Level::WARN => "warn",
        Level::INFO => "info",
        _ => "debug",
    }
}

/// The message and the other fields of an event.
#[derive(Default)]
struct EventFields {
    message: String,
    other_fields: Map<String, Value>,
}

impl Visit for EventFields {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        if field.name() == "message" {
            let _ = write!(self.message, "{value:?}");
        } else {
            self.other_fields.insert(field.name().into(), format!("{value:?}").into());
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "message" {
            self.message.push_str(value);
        } else {
            self.other_fields.insert(field.name().into(), value.into());
        }
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.other_fields.insert(field.name().into(), value.into());
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.other_fields.insert(field.name().into(), value.into());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.other_fields.insert(field.name().into(), value.into());
    }
}
