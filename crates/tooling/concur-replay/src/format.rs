//! Formats text for pages and captions.

use concur_base::helpers::format_thousands;
use std::time::Duration;

/// Escapes text for an HTML element or a quoted attribute.
pub(crate) fn escape_html(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;").replace('\'', "&#39;")
}

/// Escapes JSON for a `script` element. These characters occur only inside JSON strings, where the escapes mean the same.
pub(crate) fn escape_script(json: &str) -> String {
    json.replace('<', "\\u003c").replace('>', "\\u003e").replace('&', "\\u0026")
}

/// The first word of a message's description.
pub(crate) fn message_kind(message: &str) -> &str {
    message.split(|c: char| !c.is_alphanumeric()).next().unwrap_or_default()
}

/// A duration in whole milliseconds.
pub(crate) fn format_millis(duration: Duration) -> String {
    format!("{} ms", format_thousands((duration.as_micros() as u64 + 500) / 1_000))
}

/// Joins items as "a", "a and b" or "a, b and c".
pub(crate) fn join_list(items: impl IntoIterator<Item = String>) -> String {
    let mut items: Vec<String> = items.into_iter().collect();
    let last = items.pop().unwrap_or_default();
    if items.is_empty() { last } else { format!("{} and {last}", items.join(", ")) }
}

/// Names replicas, as in "r0 and r2".
pub(crate) fn format_replicas(nodes: impl IntoIterator<Item = usize>) -> String {
    join_list(nodes.into_iter().map(|node| format!("r{node}")))
}
