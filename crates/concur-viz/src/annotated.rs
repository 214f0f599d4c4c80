//! `Annotated` adds a note to a picture's answer.

use crate::{Palette, Picture};

/// A picture whose answer ends with a note, also in a file of its own.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Annotated<P> {
    /// The picture.
    pub picture: P,
    /// What a reader must know to understand it.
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

    fn draw(&self, width: u32, palette: &Palette) -> String {
        self.picture.draw(width, palette)
    }

    fn fragment(&self, palette: &Palette) -> String {
        self.picture.fragment(palette)
    }
}
