//! `Page` assembles one HTML file: the text, the style sheet, the player and the encoded run.

use crate::details::DetailsChange;
use crate::encoding::encode;
use crate::format::{escape_html, escape_script, message_kind};
use crate::window::Window;
use concur_simulator::{Observation, ObservationKind};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;

/// Forbids every request, so that a page cannot load anything regardless of its data.
const CONTENT_POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; img-src data:";

/// Everything on a page except the run's events.
#[derive(Debug, Default)]
pub(crate) struct Page {
    pub(crate) title: String,
    /// HTML between the title and the player. The caller escapes it.
    pub(crate) header_html: String,
    /// HTML after the player. The caller escapes it.
    pub(crate) footer_html: String,
    /// The groups or runs that are shown side by side. An observation's group is its index here.
    pub(crate) panels: Vec<Panel>,
    /// The time that the page's clock shows as zero.
    pub(crate) time_origin: Duration,
    /// The number of the step before the window's first event.
    pub(crate) skipped_steps: u64,
    /// The step at which the page opens.
    pub(crate) opening_step: u64,
    /// Whether that step is a violation.
    pub(crate) is_violation: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Panel {
    pub(crate) title: String,
    pub(crate) machines: usize,
    pub(crate) captions: Vec<Caption>,
    pub(crate) details: Vec<DetailsChange>,
    /// The time that a full election timer stands for.
    pub(crate) election_timeout_max: Duration,
    /// The protocol's word for a ballot.
    pub(crate) ballot_name: &'static str,
    /// The kinds of message that are hidden until the reader asks for them.
    pub(crate) background_kinds: Vec<&'static str>,
}

/// Text that a lesson shows from a moment on.
#[derive(Debug, Clone)]
pub(crate) struct Caption {
    pub(crate) at: Duration,
    pub(crate) text: String,
}

impl Page {
    pub(crate) fn render(&self, window: &Window) -> String {
        let data = escape_script(&self.encode_run(window));
        let (player, script) = (include_str!("../assets/player.html"), include_str!("../assets/player.js"));
        let scripts = format!("<script type=\"application/json\" id=\"run\">{data}</script>\n<script type=\"module\">\n{script}</script>");
        html_document(&self.title, &format!("{}\n{player}{}\n{scripts}", self.header_html, self.footer_html))
    }

    /// The JSON object that the player loads.
    pub(crate) fn encode_run(&self, window: &Window) -> String {
        let context = window.context();
        let panel = |panel: &Panel| {
            let captions: Vec<_> = panel.captions.iter().map(|caption| json!([caption.at.as_micros() as u64, caption.text])).collect();
            json!({
                "title": panel.title,
                "machines": panel.machines,
                "captions": captions,
                "details": Vec::from_iter(panel.details.iter().map(DetailsChange::encode)),
                "timeoutMax": panel.election_timeout_max.as_micros() as u64,
                "termName": panel.ballot_name,
                "backgroundKinds": panel.background_kinds,
            })
        };
        let settings = json!({
            "panels": self.panels.iter().map(panel).collect::<Vec<_>>(),
            "colors": message_colors(context.iter().copied().chain(window.events())),
            "origin": self.time_origin.as_micros() as u64,
            "context": context.len(),
            "skipped": self.skipped_steps,
            "opening": self.opening_step,
            "violated": self.is_violation,
        });
        let (rows, strings) = encode(context.into_iter().chain(window.events()));
        format!(r#"{{"settings":{settings},"strings":{strings},"rows":{rows}}}"#)
    }
}

/// The CSS colour of each kind of message that is sent. The lab's sequence diagrams have the same ones.
fn message_colors<'a>(observations: impl Iterator<Item = &'a Observation>) -> BTreeMap<&'a str, String> {
    let mut colors = BTreeMap::new();
    for observation in observations {
        if let ObservationKind::Sent { message, .. } = &observation.kind {
            colors.entry(message_kind(message)).or_insert_with_key(|kind| {
                let (light, dark) = concur_charts::message_colours(kind);
                format!("light-dark({light}, {dark})")
            });
        }
    }
    colors
}

/// A complete HTML document with a heading and the style sheet.
pub(crate) fn html_document(title: &str, body_html: &str) -> String {
    let (title, style) = (escape_html(title), include_str!("../assets/style.css"));
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <meta http-equiv=\"Content-Security-Policy\" content=\"{CONTENT_POLICY}\">\n<link rel=\"icon\" href=\"data:,\">\n\
         <title>{title}</title>\n<style>\n{style}</style>\n</head>\n<body>\n<main>\n<h1>{title}</h1>\n{body_html}\n</main>\n</body>\n</html>\n"
    )
}

/// A paragraph of plain text.
pub(crate) fn paragraph(class: &'static str, text: &str) -> String {
    format!("<p class=\"{class}\">{}</p>\n", escape_html(text))
}

/// A table of plain text.
pub(crate) fn table(headers: &[&str], rows: &[Vec<String>]) -> String {
    let cell = |tag: &str, text: &str| format!("<{tag}>{}</{tag}>", escape_html(text));
    let header_row: String = headers.iter().map(|header| cell("th", header)).collect();
    let row = |cells: &Vec<String>| format!("<tr>{}</tr>\n", cells.iter().map(|text| cell("td", text)).collect::<String>());
    format!("<table>\n<tr>{header_row}</tr>\n{}</table>\n", rows.iter().map(row).collect::<String>())
}
