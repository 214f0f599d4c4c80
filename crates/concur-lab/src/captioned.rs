//! `Captioned` gives a figure another question and answer.

use concur_viz::{Palette, Picture};

pub(crate) struct Captioned<P> {
    pub(crate) question: String,
    pub(crate) answer: String,
    pub(crate) picture: P,
}

impl<P: Picture> Picture for Captioned<P> {
    fn question(&self) -> String {
        self.question.clone()
    }

    fn answer(&self) -> String {
        self.answer.clone()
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
