//! The [`Picture`] trait and the data types that several pictures share.

use crate::Palette;

/// The width of a drawing on a wide screen and in a standalone file, in pixels.
pub(crate) const WIDE_WIDTH_PX: u32 = 720;
/// The width of a drawing on a phone, in pixels.
pub(crate) const NARROW_WIDTH_PX: u32 = 360;

/// Data that answers one question with a sentence and a drawing.
///
/// ```
/// # use concur_charts as concur_viz;
/// use concur_viz::{Picture, RegionLatencies, Row};
///
/// let picture = RegionLatencies {
///     regions: vec!["virginia".into(), "tokyo".into()],
///     rows: vec![Row::new("epaxos", [72.0, 152.0]), Row::new("multipaxos", [72.0, 225.0])],
/// };
/// assert_eq!(picture.question(), "What latency does each region see?");
/// println!("{}", picture.answer());
/// assert!(concur_viz::svg(&picture).contains("<svg"));
/// ```
pub trait Picture {
    /// Returns the question, for use as a heading.
    fn question(&self) -> String;

    /// Returns a sentence of plain text that reads values of the first series off the data. It compares nothing and concludes nothing. If
    /// the data is insufficient, it says what is missing.
    fn answer(&self) -> String;

    /// Returns the names that need their own colour, the recommended one first.
    fn names(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the lines of small print below the drawing, such as the meaning of each name.
    fn footnotes(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the main questions of a [`Page`](crate::Page), each with its answer. If the page's first picture has any, the page
    /// opens with its drawing and with them.
    fn overview(&self) -> Vec<(String, String)> {
        Vec::new()
    }

    /// Returns the title of the chapter that begins with this picture. A [`Page`](crate::Page) links to its chapters from its top.
    fn chapter(&self) -> Option<String> {
        None
    }

    /// Returns whether a [`Page`](crate::Page) shows only the question, until the reader expands it.
    fn is_collapsed(&self) -> bool {
        false
    }

    /// Renders an `<svg>` element that is `width` pixels wide. The font size is the same at every width.
    fn draw(&self, width: u32, palette: &Palette) -> String;

    /// Renders a responsive HTML fragment. By default it contains a wide and a narrow [`draw`](Self::draw), of which the page shows one.
    /// Tables render as HTML instead.
    fn fragment(&self, palette: &Palette) -> String {
        format!(
            "<div class=\"wide\">{}</div>
<div class=\"narrow\">{}</div>
",
            self.draw(WIDE_WIDTH_PX, palette),
            self.draw(NARROW_WIDTH_PX, palette)
        )
    }
}

/// A named line.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Line {
    /// The line's label, such as a strategy.
    pub name: String,
    /// The `(x, y)` points, from left to right.
    pub points: Vec<(f64, f64)>,
    /// The minimum and maximum at each point, such as over several seeds. Empty if there is no band.
    pub band: Vec<(f64, f64)>,
}

impl Line {
    /// Creates a line without a band.
    pub fn new(name: impl Into<String>, points: impl IntoIterator<Item = (f64, f64)>) -> Self {
        Self { name: name.into(), points: points.into_iter().collect(), band: Vec::new() }
    }
}

/// A named series of numbers.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Row {
    /// The row's label, such as a strategy.
    pub name: String,
    /// The values, in the unit that the picture documents.
    pub values: Vec<f64>,
}

impl Row {
    /// Creates a row.
    pub fn new(name: impl Into<String>, values: impl IntoIterator<Item = f64>) -> Self {
        Self { name: name.into(), values: values.into_iter().collect() }
    }
}
