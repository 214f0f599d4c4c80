//! A table of a few systems side by side.

use crate::table::{Cell, Table};
use crate::text::{inline_name, join_with_and};
use crate::{Palette, Picture};

/// A table with a column for each system, of which the first is highlighted.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct SystemTable {
    /// The systems' headers.
    pub systems: Vec<String>,
    /// Each property, such as "leader", with its value in each system.
    pub properties: Vec<(String, Vec<String>)>,
    /// An explanation of the values.
    pub caption: String,
}

impl SystemTable {
    /// Creates a table.
    pub fn new(systems: Vec<String>, properties: Vec<(String, Vec<String>)>, caption: impl Into<String>) -> Self {
        Self { systems, properties, caption: caption.into() }
    }

    fn table(&self) -> Table {
        let cell = |(index, text): (usize, &String)| {
            let shade = if index == 0 { "h0" } else { "h1" };
            Cell { text: text.clone(), shade, tooltip: String::new() }
        };
        let row = |(name, values): &(String, Vec<String>)| (name.clone(), values.iter().enumerate().map(cell).collect());
        let rows = self.properties.iter().map(row).collect();
        Table { corner_header: String::new(), columns: self.systems.clone(), rows, caption: self.caption.clone() }
    }
}

impl Picture for SystemTable {
    fn question(&self) -> String {
        "How do the systems compare?".into()
    }

    fn answer(&self) -> String {
        match Vec::from_iter(self.systems.iter().map(|name| inline_name(name))) {
            names if names.is_empty() => "No system was compared.".into(),
            names => format!("The table shows {}.", join_with_and(&names)),
        }
    }

    fn draw(&self, width: u32, _palette: &Palette) -> String {
        self.table().draw(width, self)
    }

    fn fragment(&self, palette: &Palette) -> String {
        self.table().html(palette, self)
    }
}
