//! What a picture is, and the data that several have in common.

use crate::Palette;

/// The width of a drawing on a wide screen and in a file of its own, in pixels.
pub(crate) const WIDE: u32 = 720;
/// The width of a drawing on a telephone.
pub(crate) const NARROW: u32 = 360;

/// Data that answers one question with a sentence and a drawing.
pub trait Picture {
    /// The question, as a heading.
    fn question(&self) -> String;

    /// The answer in a sentence or two, as plain text, computed from the data. It says what is missing where the data has no answer.
    fn answer(&self) -> String;

    /// The names that are drawn in a colour of their own, the recommended one first.
    fn names(&self) -> Vec<String> {
        Vec::new()
    }

    /// The drawing as an `<svg>` element, so many pixels wide. Its text has the same size at every width.
    fn draw(&self, width: u32, palette: &Palette) -> String;

    /// The drawing as part of an HTML page of any width: as it stands, [`draw`](Self::draw) for a wide screen and for a narrow one, of which the page
    /// shows one. Tables are HTML here.
    fn fragment(&self, palette: &Palette) -> String {
        format!(
            "<div class=\"wide\">{}</div>
<div class=\"narrow\">{}</div>
",
            self.draw(WIDE, palette),
            self.draw(NARROW, palette)
        )
    }
}

/// A named line.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Line {
    /// What the line stands for, such as a strategy.
    pub name: String,
    /// Where it runs, from left to right.
    pub points: Vec<(f64, f64)>,
    /// The least and the most at each point, such as over several seeds. Empty if there is none.
    pub band: Vec<(f64, f64)>,
}

impl Line {
    /// A line without a band.
    pub fn new(name: impl Into<String>, points: impl IntoIterator<Item = (f64, f64)>) -> Self {
        Self { name: name.into(), points: points.into_iter().collect(), band: Vec::new() }
    }
}

/// Named numbers.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Row {
    /// What the numbers belong to, such as a strategy.
    pub name: String,
    /// The numbers, in the unit that the picture says.
    pub values: Vec<f64>,
}

impl Row {
    /// A row of these numbers.
    pub fn new(name: impl Into<String>, values: impl IntoIterator<Item = f64>) -> Self {
        Self { name: name.into(), values: values.into_iter().collect() }
    }
}
