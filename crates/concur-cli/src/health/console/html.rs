//! The building blocks of views. [`Html`] is markup; every other text is escaped on its way in.

use concur_charts::console::escape;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use std::fmt;

const DEPTH_MAX: u32 = 4;

/// Markup that is safe to send.
#[derive(Debug, Clone, Default)]
pub(super) struct Html(String);

impl fmt::Display for Html {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl FromIterator<Html> for Html {
    fn from_iter<I: IntoIterator<Item = Html>>(parts: I) -> Self {
        Self(parts.into_iter().map(|part| part.0).collect())
    }
}

pub(super) fn text(text: impl AsRef<str>) -> Html {
    Html(escape(text.as_ref()))
}

pub(super) fn element(tag: &'static str, class: &'static str, content: impl AsRef<str>) -> Html {
    Html(format!("<{tag} class=\"{class}\">{}</{tag}>", text(content)))
}

/// A text in which backticks enclose code.
pub(super) fn prose(prose: &str) -> Html {
    prose.split('`').enumerate().map(|(index, part)| if index % 2 == 1 { element("code", "", part) } else { text(part) }).collect()
}

/// A `concur` command. The name is quoted for a POSIX shell, and is never read as a flag.
pub(super) fn command(words: &str, name: &str) -> Html {
    element("code", "command", command_line(words, name))
}

pub(super) fn command_line(words: &str, name: &str) -> String {
    let is_plain = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    let quoted = if is_plain { name.to_owned() } else { format!("'{}'", name.replace('\'', r"'\''")) };
    let ends_with_flag = words.rsplit(' ').next().is_some_and(|word| word.starts_with("--"));
    let separator = match (name.starts_with('-'), ends_with_flag) {
        (false, _) => " ",
        (true, true) => "=",
        (true, false) => " -- ",
    };
    format!("concur {words}{separator}{quoted}")
}

/// A bar whose length is a share of its cell, with a label.
pub(super) fn bar(share: f64, label: &str) -> Html {
    let (percent, label) = (if share.is_finite() { share.clamp(0.0, 1.0) * 100.0 } else { 0.0 }, text(label));
    Html(format!("<span class=\"meter\">{label}<svg aria-hidden=\"true\"><rect width=\"{percent:.0}%\" height=\"100%\"/></svg></span>"))
}

/// A table whose rows begin with their names. On a narrow screen, each row becomes a card.
pub(super) fn table(headers: &[impl AsRef<str>], rows: impl IntoIterator<Item = Vec<Html>>) -> Html {
    let headers = Vec::from_iter(headers.iter().map(text));
    let cell = |(index, (cell, header)): (usize, (Html, &Html))| match index {
        0 => format!("<th scope=\"row\">{cell}</th>"),
        _ => format!("<td data-label=\"{header}\">{cell}</td>"),
    };
    let row = |cells: Vec<Html>| format!("<tr>{}</tr>", cells.into_iter().zip(&headers).enumerate().map(cell).collect::<String>());
    let head: String = headers.iter().map(|header| format!("<th scope=\"col\">{header}</th>")).collect();
    let body: String = rows.into_iter().map(row).collect();
    Html(if body.is_empty() { body } else { format!("<table><thead><tr>{head}</tr></thead><tbody>{body}</tbody></table>") })
}

/// The part of a list that the reader has chosen.
#[derive(Debug, Clone, Default)]
pub(super) struct Selection {
    /// In lower case.
    filter: String,
    page: usize,
    /// The number of segments by which the view of usage groups keys.
    pub(super) depth: u32,
}

impl Selection {
    pub(super) fn parse(query: &str) -> Self {
        let value = |name: &str| query.split('&').find_map(|pair| pair.strip_prefix(name)).unwrap_or_default();
        let filter = percent_decode_str(value("filter=")).decode_utf8_lossy().trim().to_lowercase();
        let depth = value("depth=").parse().unwrap_or(1).clamp(1, DEPTH_MAX);
        Self { filter, depth, page: value("page=").parse().unwrap_or(0) }
    }

    pub(super) fn matches<'a>(&self, words: impl IntoIterator<Item = &'a str>) -> bool {
        self.filter.is_empty() || words.into_iter().any(|word| word.to_lowercase().contains(&self.filter))
    }

    /// Without a filter, a view folds shards into their keyspace.
    pub(super) fn is_filtered(&self) -> bool {
        !self.filter.is_empty()
    }

    pub(super) fn is_exactly(&self, word: &str) -> bool {
        word.eq_ignore_ascii_case(&self.filter)
    }

    /// The chosen page of `items`, and the buttons that lead to its neighbours.
    pub(super) fn page<'a, T>(&self, items: &'a [T], page_size: usize) -> (&'a [T], Html) {
        let last_page = items.len().saturating_sub(1) / page_size;
        let page = self.page.min(last_page);
        let (start, end) = (page * page_size, items.len().min((page + 1) * page_size));
        let button = |label, target: usize| format!("<button data-page=\"{target}\" aria-disabled=\"{}\">{label}</button>", target == page);
        let (previous, next) = (button("Previous", page.saturating_sub(1)), button("Next", last_page.min(page + 1)));
        let pager = match last_page {
            _ if items.is_empty() && !self.filter.is_empty() => "<p class=\"muted\">Nothing matches the filter.</p>".into(),
            0 => String::new(),
            _ => format!("<p class=\"pager\">{previous}{next}<span>{}–{end} of {}</span></p>", start + 1, items.len()),
        };
        (&items[start..end], Html(pager))
    }
}

/// The reader chooses a depth instead of a prefix, so that no key reaches the address and the browser's history.
pub(super) fn depth_buttons(chosen: u32) -> Html {
    let button = |depth| format!("<button data-depth=\"{depth}\" aria-current=\"{}\">{depth}</button>", depth == chosen);
    Html(format!("<p class=\"pager\">Depth{}</p>", (1..=DEPTH_MAX).map(button).collect::<String>()))
}

/// A button that opens a view, filtered by a name.
pub(super) fn link(view: &'static str, name: &str) -> Html {
    let filter = utf8_percent_encode(name, NON_ALPHANUMERIC);
    Html(format!("<button class=\"link\" data-view=\"{view}\" data-filter=\"{filter}\">{}</button>", text(name)))
}
