//! Output documents: the HTML report, and standalone HTML or SVG files for one picture.

use crate::picture::WIDE_WIDTH_PX;
use crate::text::{TextStyle, escape, prose_html, wrap};
use crate::{Palette, Picture, stylesheet};

/// A report: a verdict, the pictures that support it, and the commands that run the recommendation.
#[derive(Default)]
pub struct Page {
    /// The report's subject, such as the scenario's name.
    pub title: String,
    /// The recommendation, in one sentence.
    pub verdict: String,
    /// Other key findings, in one or two sentences each.
    pub summary: Vec<String>,
    /// The commands that run the recommended system, one per line.
    pub run: Vec<String>,
    /// The pictures, most important first.
    pub sections: Vec<Section>,
    /// Provenance shown in the footer, such as ("seeds", "10 for each candidate").
    pub made: Vec<(String, String)>,
}

/// A picture on a page. Any picture converts to a section with `into()`.
pub struct Section {
    /// The picture.
    pub picture: Box<dyn Picture>,
    /// A note shown below the picture. May be empty.
    pub note: String,
}

impl<P: Picture + 'static> From<P> for Section {
    fn from(picture: P) -> Self {
        Self { picture: Box::new(picture), note: String::new() }
    }
}

impl Page {
    /// Renders the page as a self-contained HTML document.
    ///
    /// ```
    /// # use concur_charts as concur_viz;
    /// use concur_viz::{Page, Row, TailLatency};
    ///
    /// let tail = TailLatency { rows: vec![Row::new("epaxos", [72.0, 104.0, 184.0])], ..TailLatency::default() };
    /// let page = Page { verdict: "Run epaxos on 5 replicas.".into(), sections: vec![tail.into()], ..Page::default() };
    /// assert!(page.html().contains("How slow are the slowest operations?"));
    /// ```
    pub fn html(&self) -> String {
        let palette = Palette::new(self.sections.iter().flat_map(|section| section.picture.names()));
        let mut body = String::new();
        if !self.title.is_empty() {
            body += &format!("<p class=\"title\">{}</p>\n", escape(&self.title));
        }
        body += &format!("<h1>{}</h1>\n", verdict_html(if self.verdict.is_empty() { &self.title } else { &self.verdict }));

        body.extend(self.summary.iter().map(|text| format!("<p>{}</p>\n", verdict_html(text))));

        let mut sections = self.sections.iter().peekable();
        if let Some(first) = sections.next_if(|section| !section.picture.overview().is_empty()) {
            body += &first.overview_html(&palette);
        }
        if !self.run.is_empty() {
            let lines: Vec<String> = self.run.iter().map(|line| escape(line)).collect();
            body += &format!("<pre><code>{}</code></pre>\n", lines.join("\n"));
        }
        let mut links = String::new();
        for (index, section) in sections.enumerate() {
            if let Some(chapter) = section.picture.chapter().map(|title| escape(&title)) {
                links += &format!("<a href=\"#chapter-{index}\">{chapter}</a>\n");
                body += &format!("<h2 class=\"chapter\" id=\"chapter-{index}\">{chapter}</h2>\n");
            }
            body += &section.html(&palette, if links.is_empty() { "h2" } else { "h3" });
        }
        if !links.is_empty() {
            body = format!("<nav aria-label=\"Chapters\">\n<a href=\"#top\">Verdict</a>\n{links}</nav>\n{body}");
        }
        if !self.made.is_empty() {
            let provenance = self.made.iter().map(|(name, value)| format!("<dt>{}</dt><dd>{}</dd>\n", escape(name), prose_html(value)));
            body += &format!("<footer>\n<dl>\n{}</dl>\n</footer>\n", provenance.collect::<String>());
        }
        let title = [&self.title, &self.verdict].into_iter().find(|text| !text.is_empty());
        html_document(title.map_or("Concur", String::as_str), &body)
    }
}

impl Section {
    fn html(&self, palette: &Palette, heading: &str) -> String {
        let (question, answer) = (prose_html(&self.picture.question()), verdict_html(&self.picture.answer()));
        let answer = if answer.is_empty() { answer } else { format!("<p>{answer}</p>\n") };
        let content = answer + &self.figure_and_note_html(palette);
        if self.picture.is_collapsed() {
            return format!("<details>\n<summary>{question}</summary>\n{content}</details>\n");
        }
        format!("<section>\n<{heading}>{question}</{heading}>\n{content}</section>\n")
    }

    fn overview_html(&self, palette: &Palette) -> String {
        let row = |(question, answer): &(String, String)| format!("<h2>{}</h2>\n<p>{}</p>\n", prose_html(question), verdict_html(answer));
        let rows: String = self.picture.overview().iter().map(row).collect();
        format!("{}<div class=\"overview\">\n{rows}</div>\n", self.figure_and_note_html(palette))
    }

    fn figure_and_note_html(&self, palette: &Palette) -> String {
        let note = if self.note.is_empty() { String::new() } else { format!("<p class=\"note\">{}</p>\n", prose_html(&self.note)) };
        figure_html(self.picture.as_ref(), palette) + &note
    }
}

fn figure_html(picture: &dyn Picture, palette: &Palette) -> String {
    let lines: Vec<String> = picture.footnotes().iter().map(|footnote| verdict_html(footnote)).collect();
    let caption = if lines.is_empty() { String::new() } else { format!("<figcaption>{}</figcaption>\n", lines.join("<br>")) };
    format!("<figure>\n{}{caption}</figure>\n", picture.fragment(palette))
}

/// Renders a picture as a standalone HTML document, with its question and answer.
pub fn html(picture: &dyn Picture) -> String {
    let (question, answer) = (picture.question(), picture.answer());
    let figure = figure_html(picture, &Palette::new(picture.names()));
    html_document(&question, &format!("<h1>{}</h1>\n<p>{}</p>\n{figure}", prose_html(&question), prose_html(&answer)))
}

/// Renders a picture as a standalone SVG document, with its question and answer.
pub fn svg(picture: &dyn Picture) -> String {
    svg_document(picture, WIDE_WIDTH_PX, true)
}

/// Renders a picture as a standalone SVG document without its question and answer, for a document that has its own captions. The drawing
/// is laid out for `width` pixels, and has a margin around it.
pub fn untitled_svg(picture: &dyn Picture, width: u32) -> String {
    svg_document(picture, width, false)
}

fn svg_document(picture: &dyn Picture, width: u32, has_heading: bool) -> String {
    const MARGIN: f64 = 20.0;
    let drawing = picture.draw(width, &Palette::new(picture.names()));
    let (width, height) = view_box_size(&drawing);
    let mut texts = String::new();
    let mut y = MARGIN;
    // Text is measured at the label font size, so scale the wrapping width for these larger fonts.
    let heading = if has_heading { vec![("q", 19.0, picture.question()), ("a", 14.0, picture.answer())] } else { Vec::new() };
    for (class, size, text) in heading {
        for line in wrap(&text.replace('`', ""), TextStyle::Bold, width * TextStyle::Bold.size() / size, 8) {
            y += size * 1.35;
            texts += &format!("<text x=\"{MARGIN}\" y=\"{:.1}\" class=\"{class}\">{}</text>\n", y - size * 0.35, escape(&line));
        }
        y += 6.0;
    }
    y += if has_heading { 10.0 } else { 0.0 };
    let drawing = position_drawing(&drawing, MARGIN, y);
    y += height;
    for line in picture.footnotes().iter().flat_map(|footnote| wrap(footnote, TextStyle::Muted, width, 8)) {
        y += 17.0;
        texts += &format!("<text x=\"{MARGIN}\" y=\"{y:.1}\" class=\"s\">{}</text>\n", escape(&line));
    }

    let (width, height) = (width + 2.0 * MARGIN, (y + MARGIN).ceil());
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width}\" height=\"{height}\" viewBox=\"0 0 {width} {height}\">\n<title>{}</title>\n\
         <style>{}</style>\n<rect class=\"paper\" width=\"100%\" height=\"100%\"/>\n{texts}{drawing}</svg>\n",
        escape(&picture.question()),
        stylesheet::drawing_css()
    )
}

/// Renders prose in which a name such as `eu-west-1` stays on one line, if it is short enough for a phone.
fn verdict_html(text: &str) -> String {
    const NAME_BYTES_MAX: usize = 25;
    let protect = |word: &str| {
        let is_name = word.contains('-') && !word.contains('<') && word.len() <= NAME_BYTES_MAX;
        if is_name { format!("<span class=\"name\">{word}</span>") } else { word.into() }
    };
    prose_html(text).split(' ').map(protect).collect::<Vec<_>>().join(" ")
}

/// Wraps a body in an HTML document whose content security policy blocks all external resources.
fn html_document(title: &str, body: &str) -> String {
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n<meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <meta http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; style-src 'unsafe-inline'; img-src data:\">\n\
         <title>{}</title>\n<link rel=\"icon\" href=\"data:,\">\n<style>{}</style>\n</head>\n<body>\n<main>\n{body}</main>\n</body>\n</html>\n",
        escape(title),
        stylesheet::page_css()
    )
}

/// Places a drawing inside another one, at its own size.
pub(crate) fn position_drawing(drawing: &str, x: f64, y: f64) -> String {
    let (width, height) = view_box_size(drawing);
    drawing.replacen("<svg ", &format!("<svg x=\"{x}\" y=\"{y:.1}\" width=\"{width}\" height=\"{height}\" "), 1)
}

/// Returns the width and height from a drawing's `viewBox`.
pub(crate) fn view_box_size(drawing: &str) -> (f64, f64) {
    let numbers = drawing.split_once("viewBox=\"").and_then(|(_, rest)| rest.split_once('"')).map_or("", |(numbers, _)| numbers);
    let numbers: Vec<f64> = numbers.split(' ').filter_map(|number| number.parse().ok()).collect();
    match numbers[..] {
        [_, _, width, height] => (width, height),
        _ => (f64::from(WIDE_WIDTH_PX), f64::from(WIDE_WIDTH_PX) / 2.0),
    }
}
