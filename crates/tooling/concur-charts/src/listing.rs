//! A listing of shell commands.

use crate::text::escape;
use crate::{Inputs, Palette, Picture};

/// Commands that a reader can copy.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Listing {
    /// The question that the commands answer.
    pub question: String,
    /// The commands and their comments, one in each line.
    pub text: String,
}

impl Listing {
    /// Creates a listing.
    pub fn new(question: impl Into<String>, text: impl Into<String>) -> Self {
        Self { question: question.into(), text: text.into() }
    }
}

impl Picture for Listing {
    fn question(&self) -> String {
        self.question.clone()
    }

    fn answer(&self) -> String {
        if self.text.is_empty() { "No command is needed." } else { "Run these commands." }.into()
    }

    fn draw(&self, width: u32, palette: &Palette) -> String {
        Inputs { entries: self.text.lines().map(|line| (String::new(), line.into())).collect() }.draw(width, palette)
    }

    fn fragment(&self, _palette: &Palette) -> String {
        format!("<pre><code>{}</code></pre>\n", Vec::from_iter(self.text.lines().map(escape)).join("\n"))
    }
}
