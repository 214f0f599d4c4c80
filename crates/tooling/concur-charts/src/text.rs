//! Text utilities: escaping, measuring, truncating, wrapping and sentence building.
//!
//! No font file is read. Widths are estimated from DejaVu Sans, which is wider than most system fonts, so text that fits the estimate also
//! fits on screen.

/// The style of a text in a drawing.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum TextStyle {
    /// For names.
    Bold,
    /// For values and labels.
    Plain,
    /// For axes and secondary text.
    Muted,
}

impl TextStyle {
    /// Returns the CSS class.
    pub(crate) fn class(self) -> &'static str {
        match self {
            TextStyle::Bold => "b",
            TextStyle::Plain => "t",
            TextStyle::Muted => "s",
        }
    }

    /// Returns the font size in pixels, which must match the style sheet.
    pub(crate) fn size(self) -> f64 {
        match self {
            TextStyle::Bold | TextStyle::Plain => 13.0,
            TextStyle::Muted => 12.0,
        }
    }
}

/// Escapes text for HTML and XML. Characters that are invalid in XML become U+FFFD.
pub(crate) fn escape(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => out += "&amp;",
            '<' => out += "&lt;",
            '>' => out += "&gt;",
            '"' => out += "&quot;",
            '\'' => out += "&#39;",
            '\n' | '\t' | '\r' => out.push(' '),
            '\u{0}'..='\u{1f}' | '\u{7f}'..='\u{9f}' | '\u{fffe}' | '\u{ffff}' => out.push('\u{fffd}'),
            _ => out.push(character),
        }
    }
    out
}

/// Renders prose as HTML. A non-breaking space joins a number to its unit, and text in backticks becomes `<code>`.
pub(crate) fn prose_html(text: &str) -> String {
    const UNITS: [&str; 12] = ["ms", "s", "µs", "min", "h", "%", "B", "kB", "MB", "GB", "million", "billion"];
    let mut out = String::with_capacity(text.len());
    for (index, word) in text.split(' ').enumerate() {
        if index > 0 {
            let is_unit = UNITS.contains(&word.trim_end_matches(['.', ',', ';', ':', ')']));
            out.push(if is_unit && out.ends_with(|character: char| character.is_ascii_digit()) { '\u{a0}' } else { ' ' });
        }
        out += word;
    }
    let segments: Vec<String> = escape(&out).split('`').map(String::from).collect();
    if segments.len().is_multiple_of(2) {
        return segments.join("`");
    }
    segments
        .iter()
        .enumerate()
        .map(|(index, segment)| if index % 2 == 0 { segment.clone() } else { format!("<code>{segment}</code>") })
        .collect()
}

/// Returns an upper estimate of the text's width in pixels.
pub(crate) fn width(text: &str, style: TextStyle) -> f64 {
    let weight_factor = if style == TextStyle::Bold { 1.12 } else { 1.0 };
    text.chars().map(advance_width).sum::<f64>() * style.size() * weight_factor
}

/// Returns the text, truncated with an ellipsis if it is wider than `width_max`.
pub(crate) fn truncate_to_width(text: &str, style: TextStyle, width_max: f64) -> String {
    let text = text.trim();
    // Limits are computed from widths, so allow for rounding error.
    if width(text, style) <= width_max + 0.01 {
        return text.to_owned();
    }
    let mut prefix = String::new();
    for character in text.chars() {
        prefix.push(character);
        if width(&prefix, style) + width("…", style) > width_max {
            prefix.pop();
            break;
        }
    }
    // Do not end on a zero-width joiner, in the middle of a grapheme cluster.
    while prefix.ends_with('\u{200d}') {
        prefix.pop();
    }
    prefix.trim_end().to_owned() + "…"
}

/// Wraps text into at most `lines_max` lines, truncating the last if necessary.
pub(crate) fn wrap(text: &str, style: TextStyle, width_max: f64, lines_max: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    let mut rest = text.trim();
    while !rest.is_empty() {
        if lines.len() + 1 == lines_max || width(rest, style) <= width_max {
            lines.push(truncate_to_width(rest, style, width_max));
            break;
        }
        let break_points = rest
            .char_indices()
            .filter(|(_, character)| matches!(character, ' ' | '-' | '_' | '/'))
            .map(|(at, character)| at + character.len_utf8());
        let Some(end) = break_points.take_while(|&end| width(rest[..end].trim_end(), style) <= width_max).last() else {
            lines.push(truncate_to_width(rest, style, width_max));
            break;
        };
        lines.push(rest[..end].trim_end().to_owned());
        rest = rest[end..].trim_start();
    }
    lines
}

/// Prepares a name for use inside a sentence.
pub(crate) fn inline_name(text: &str) -> String {
    let text = text.trim();
    if text.is_empty() { "(no name)".into() } else { bidi_isolate(text) }
}

/// Wraps right-to-left text and direction controls in Unicode isolates, so that they do not affect the surrounding text.
pub(crate) fn bidi_isolate(text: &str) -> String {
    let affects_direction = |character: char| matches!(character, '\u{590}'..='\u{8ff}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{fb1d}'..='\u{fdff}' | '\u{fe70}'..='\u{fefc}');
    if text.contains(affects_direction) { format!("\u{2068}{text}\u{2069}") } else { text.into() }
}

/// Joins items as in "a", "a and b" or "a, b and c".
pub(crate) fn join_with_and(items: &[String]) -> String {
    match items {
        [] => String::new(),
        [one] => one.clone(),
        [leading @ .., last] => format!("{} and {last}", leading.join(", ")),
    }
}

/// Returns a character's advance width at font size 1.
fn advance_width(character: char) -> f64 {
    match character {
        'i' | 'j' | 'l' | '\'' | 'I' | 'J' => 0.3,
        ' ' | ',' | '.' | ':' | ';' | '/' | '\\' | '|' | '-' | 'f' | '!' | '(' | ')' | '[' | ']' | 't' | '\u{a0}' => 0.4,
        'r' => 0.42,
        's' | 'z' | 'c' | '"' | '*' | '_' | '`' | '?' => 0.55,
        'm' | 'w' | 'W' | 'M' | '%' | '@' | '…' | '→' => 1.0,
        'a'..='z' | '0'..='9' | 'E' | 'F' | 'L' | 'P' | 'S' | 'T' | 'Y' | '$' | '{' | '}' | '·' => 0.64,
        '!'..='~' => 0.84,
        // Combining marks and zero-width characters.
        '\u{300}'..='\u{36f}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{fe00}'..='\u{fe0f}' => {
            0.0
        }
        '\u{a1}'..='\u{5ff}' => 0.8,
        '\u{600}'..='\u{6ff}' => 0.75,
        // Arabic ligatures that encode a whole phrase in one character.
        '\u{fdfa}'..='\u{fdfd}' => 12.0,
        '\u{2010}'..='\u{2044}' => 0.8,
        _ => 1.3,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_and_control_characters_are_escaped() {
        assert_eq!(escape("<b a=\"1\">'x' & y\n\0</b>"), "&lt;b a=&quot;1&quot;&gt;&#39;x&#39; &amp; y \u{fffd}&lt;/b&gt;");
    }

    #[test]
    fn units_use_non_breaking_spaces() {
        assert_eq!(prose_html("within 104 ms, and 2 %. It is 3 seconds."), "within 104\u{a0}ms, and 2\u{a0}%. It is 3 seconds.");
        assert_eq!(prose_html("the namespace `<etcd>`, and a lone `"), "the namespace `&lt;etcd&gt;`, and a lone `");
        assert_eq!(prose_html("the namespace `<etcd>`"), "the namespace <code>&lt;etcd&gt;</code>");
    }

    #[test]
    fn long_text_is_truncated_to_width() {
        for text in ["a".repeat(60), "北京".repeat(30), "👩‍👩‍👧‍👦".repeat(20), "W W ".repeat(20)] {
            for width_max in [20.0, 55.5, 200.0] {
                let truncated = truncate_to_width(&text, TextStyle::Bold, width_max);
                assert!(truncated.ends_with('…') && width(&truncated, TextStyle::Bold) <= width_max.max(15.0), "{truncated}");
                assert!(wrap(&text, TextStyle::Plain, width_max, 3).len() <= 3);
            }
        }
        assert_eq!(truncate_to_width(" virginia ", TextStyle::Plain, 100.0), "virginia");
        assert_eq!(wrap("northamerica-northeast1", TextStyle::Plain, 110.0, 3), ["northamerica-", "northeast1"]);
    }

    #[test]
    fn right_to_left_names_are_isolated() {
        assert_eq!(inline_name("תל אביב"), "\u{2068}תל אביב\u{2069}");
        assert_eq!(inline_name("  "), "(no name)");
        assert_eq!(join_with_and(&["a".into(), "b".into(), "c".into()]), "a, b and c");
    }
}
