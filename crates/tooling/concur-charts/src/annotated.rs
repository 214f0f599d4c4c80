//! `Annotated` adds a note to a picture's answer.

use crate::{Palette, Picture};

/// A picture whose answer ends with a note. Unlike a section's note, it also appears in a standalone file.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Annotated<P> {
    /// The picture.
    pub picture: P,
    /// Context that the reader needs to interpret the picture.
    pub note: String,
}

impl<P: Picture> Picture for Annotated<P> {
    fn question(&self) -> String {
        self.picture.question()
    }

    fn answer(&self) -> String {
        format!("{} {}", self.picture.answer(), self.note).trim_end().into()
    }

    fn names(&self) -> Vec<String> {
        self.picture.names()
    }

    fn footnotes(&self) -> Vec<String> {
        self.picture.footnotes()
    }

    fn overview(&self) -> Vec<(String, String)> {
        self.picture.overview()
    }

    fn chapter(&self) -> Option<String> {
        self.picture.chapter()
    }

    fn is_collapsed(&self) -> bool {
        self.picture.is_collapsed()
    }

    fn draw(&self, width: u32, palette: &Palette) -> String {
        self.picture.draw(width, palette)
    }

    fn fragment(&self, palette: &Palette) -> String {
        self.picture.fragment(palette)
    }
}
