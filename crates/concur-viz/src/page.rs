//! Files: the report page, and one picture alone.

use crate::picture::WIDE;
use crate::text::{Face, escape, sentence, wrap};
use crate::{Palette, Picture, style};

/// The report: a verdict, the pictures that show why, and how to run what it recommends.
#[derive(Default)]
pub struct Page {
    /// What the report is about, such as the scenario's name.
    pub title: String,
    /// What to do, in one sentence.
    pub verdict: String,
    /// What else matters most, a sentence or two each.
    pub summary: Vec<String>,
    /// The commands that run what is recommended, a line each.
    pub run: Vec<String>,
    /// The pictures, by value.
    pub sections: Vec<Section>,
    /// How the report was made, such as ("seeds", "10 for each candidate").
    pub made: Vec<(String, String)>,
}

/// A picture on a page. Any picture turns into one with `into()`.
pub struct Section {
    /// The picture.
    pub picture: Box<dyn Picture>,
    /// What to know about the picture, under it. May be empty.
    pub note: String,
}

impl<P: Picture + 'static> From<P> for Section {
    fn from(picture: P) -> Self {
        Self { picture: Box::new(picture), note: String::new() }
    }
}

impl Page {
    /// The page as one HTML file, which needs nothing else.
    ///
    /// ```
    /// use concur_viz::{Page, Row, Tail};
    ///
    /// let tail = Tail { rows: vec![Row::new("epaxos", [72.0, 104.0, 184.0])], ..Tail::default() };
    /// let page = Page { verdict: "Run epaxos on 5 replicas.".into(), sections: vec![tail.into()], ..Page::default() };
    /// assert!(page.html().contains("How slow are the slowest operations?"));
    /// ```
    pub fn html(&self) -> String {
        let palette = Palette::new(self.sections.iter().flat_map(|section| section.picture.names()));
        let mut body = String::new();
        if !self.title.is_empty() {
            body += &format!("<p class=\"title\">{}</p>\n", escape(&self.title));
        }
        body += &format!("<h1>{}</h1>\n", sentence(if self.verdict.is_empty() { &self.title } else { &self.verdict }));
        if !self.run.is_empty() {
            let lines: Vec<String> = self.run.iter().map(|line| escape(line)).collect();
            body += &format!("<pre><code>{}</code></pre>\n", lines.join("\n"));
        }
        body.extend(self.summary.iter().map(|text| format!("<p>{}</p>\n", sentence(text))));
        body.extend(self.sections.iter().map(|section| section.html(&palette)));
        if !self.made.is_empty() {
            let made = self.made.iter().map(|(name, value)| format!("<dt>{}</dt><dd>{}</dd>\n", escape(name), sentence(value)));
            body += &format!("<footer>\n<dl>\n{}</dl>\n</footer>\n", made.collect::<String>());
        }
        let title = [&self.title, &self.verdict].into_iter().find(|text| !text.is_empty());
        file(title.map_or("Concur", String::as_str), &body)
    }
}

impl Section {
    fn html(&self, palette: &Palette) -> String {
        let note = if self.note.is_empty() { String::new() } else { format!("<p class=\"note\">{}</p>\n", sentence(&self.note)) };
        let (question, answer) = (sentence(&self.picture.question()), sentence(&self.picture.answer()));
        format!(
            "<section>\n<h2>{question}</h2>\n<p>{answer}</p>\n<figure>\n{}</figure>\n{note}</section>\n",
            self.picture.fragment(palette)
        )
    }
}

/// A picture as an HTML file of its own, with its question and answer.
pub fn html(picture: &dyn Picture) -> String {
    let (question, answer) = (picture.question(), picture.answer());
    let figure = picture.fragment(&Palette::new(picture.names()));
    file(&question, &format!("<h1>{}</h1>\n<p>{}</p>\n<figure>\n{figure}</figure>\n", sentence(&question), sentence(&answer)))
}

/// A picture as an SVG file of its own, with its question and answer.
pub fn svg(picture: &dyn Picture) -> String {
    const MARGIN: f64 = 20.0;
    let drawing = picture.draw(WIDE, &Palette::new(picture.names()));
    let (wide, high) = size(&drawing);
    let mut texts = String::new();
    let mut y = MARGIN;
    // Lines are measured for the size of labels; these texts are larger.
    for (class, size, text) in [("q", 19.0, picture.question()), ("a", 14.0, picture.answer())] {
        for line in wrap(&text, Face::Bold, wide * Face::Bold.size() / size, 8) {
            y += size * 1.35;
            texts += &format!("<text x=\"{MARGIN}\" y=\"{:.1}\" class=\"{class}\">{}</text>\n", y - size * 0.35, escape(&line));
        }
        y += 6.0;
    }
    y += 10.0;
    let place = format!("<svg x=\"{MARGIN}\" y=\"{y:.1}\" width=\"{wide}\" height=\"{high}\" ");
    let drawing = drawing.replacen("<svg ", &place, 1);
    let (wide, high) = (wide + 2.0 * MARGIN, (y + high + MARGIN).ceil());
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{wide}\" height=\"{high}\" viewBox=\"0 0 {wide} {high}\">\n<title>{}</title>\n\
         <style>{}</style>\n<rect class=\"paper\" width=\"100%\" height=\"100%\"/>\n{texts}{drawing}</svg>\n",
        escape(&picture.question()),
        style::drawing()
    )
}

/// An HTML file. Its policy keeps browsers from loading anything, whatever stands in it.
fn file(title: &str, body: &str) -> String {
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n<meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <meta http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; style-src 'unsafe-inline'; img-src data:\">\n\
         <title>{}</title>\n<link rel=\"icon\" href=\"data:,\">\n<style>{}</style>\n</head>\n<body>\n<main>\n{body}</main>\n</body>\n</html>\n",
        escape(title),
        style::page()
    )
}

/// The width and height of a drawing, as it says.
fn size(drawing: &str) -> (f64, f64) {
    let numbers = drawing.split_once("viewBox=\"").and_then(|(_, rest)| rest.split_once('"')).map_or("", |(numbers, _)| numbers);
    let numbers: Vec<f64> = numbers.split(' ').filter_map(|number| number.parse().ok()).collect();
    match numbers[..] {
        [_, _, wide, high] => (wide, high),
        _ => (f64::from(WIDE), f64::from(WIDE) / 2.0),
    }
}
