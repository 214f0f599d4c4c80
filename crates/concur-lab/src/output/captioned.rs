//! `Captioned` gives a figure other texts, and its place in a page.

use concur_charts::{Palette, Picture};

pub(crate) struct Captioned {
    pub(crate) question: String,
    pub(crate) answer: String,
    pub(crate) footnotes: Vec<String>,
    pub(crate) overview: Vec<(String, String)>,
    pub(crate) names: Vec<String>,
    /// The protocol behind each name, which decides its colour.
    pub(crate) protocols: Vec<(String, &'static str)>,
    pub(crate) chapter: Option<String>,
    pub(crate) is_collapsed: bool,
    pub(crate) picture: Box<dyn Picture>,
}

impl Captioned {
    /// A picture with its own texts.
    pub(crate) fn new(picture: impl Picture + 'static) -> Self {
        Self::from_box(Box::new(picture))
    }

    pub(crate) fn from_box(picture: Box<dyn Picture>) -> Self {
        Self {
            question: picture.question(),
            answer: picture.answer(),
            footnotes: picture.footnotes(),
            overview: picture.overview(),
            names: picture.names(),
            protocols: Vec::new(),
            chapter: picture.chapter(),
            is_collapsed: picture.is_collapsed(),
            picture,
        }
    }
}

impl Picture for Captioned {
    fn question(&self) -> String {
        self.question.clone()
    }

    fn answer(&self) -> String {
        self.answer.clone()
    }

    fn names(&self) -> Vec<String> {
        self.names.clone()
    }

    fn footnotes(&self) -> Vec<String> {
        self.footnotes.clone()
    }

    fn overview(&self) -> Vec<(String, String)> {
        self.overview.clone()
    }

    fn chapter(&self) -> Option<String> {
        self.chapter.clone()
    }

    fn is_collapsed(&self) -> bool {
        self.is_collapsed
    }

    fn draw(&self, width: u32, palette: &Palette) -> String {
        self.picture.draw(width, &palette.with_protocols(&self.protocols))
    }

    fn fragment(&self, palette: &Palette) -> String {
        self.picture.fragment(&palette.with_protocols(&self.protocols))
    }
}
