//! A map for each namespace, with the latency of its clients.

use crate::canvas::draw_placeholder;
use crate::page::{position_drawing, view_box_size};
use crate::text::{escape, inline_name};
use crate::{Map, Palette, Picture, Unit};

/// The maximum number of maps drawn.
const MAPS_MAX: usize = 6;

/// The maps of a cluster's namespaces, one below the other.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct NamespaceMaps {
    /// The maps, most important first.
    pub maps: Vec<NamespaceMap>,
}

/// The map of one namespace.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct NamespaceMap {
    /// The namespace's name.
    pub namespace: String,
    /// Its clients, replicas and quorums.
    pub map: Map,
    /// For each of the map's sites, the median latency of its clients' writes in ms.
    pub write_ms: Vec<Option<f64>>,
    /// The same for reads.
    pub read_ms: Vec<Option<f64>>,
}

impl NamespaceMaps {
    /// Creates the picture.
    pub fn new(maps: Vec<NamespaceMap>) -> Self {
        Self { maps }
    }

    fn shown_maps(&self) -> &[NamespaceMap] {
        &self.maps[..self.maps.len().min(MAPS_MAX)]
    }
}

impl NamespaceMap {
    /// Creates a map without latencies.
    pub fn new(namespace: impl Into<String>, map: Map) -> Self {
        Self { namespace: namespace.into(), map, ..Self::default() }
    }

    /// Returns a phrase such as "writes 93 ms, reads 9 ms".
    fn latency_phrase(&self, site: usize) -> String {
        let phrase = |(kind, latencies): (&str, &Vec<Option<f64>>)| {
            let median_ms = (*latencies.get(site)?)?;
            Some(format!("{kind} {}", Unit::Milliseconds.text(median_ms)))
        };
        Vec::from_iter([("writes", &self.write_ms), ("reads", &self.read_ms)].into_iter().filter_map(phrase)).join(", ")
    }
}

impl Picture for NamespaceMap {
    fn question(&self) -> String {
        format!("Where is the namespace {}?", inline_name(&self.namespace))
    }

    fn answer(&self) -> String {
        self.map.answer()
    }

    fn names(&self) -> Vec<String> {
        self.map.names()
    }

    fn draw(&self, width: u32, palette: &Palette) -> String {
        let latencies = Vec::from_iter((0..self.map.sites.len()).map(|site| self.latency_phrase(site)));
        self.map.draw_labelled(width, palette, &self.namespace, &latencies, self)
    }
}

impl Picture for NamespaceMaps {
    fn question(&self) -> String {
        Map::default().question()
    }

    fn answer(&self) -> String {
        match &self.maps[..] {
            [] => Map::default().answer(),
            [only] => only.answer(),
            [.., last] => {
                format!("`{}` is {}.{}", inline_name(&last.namespace), last.map.placement_phrase(), last.map.observers_sentence())
            }
        }
    }

    fn names(&self) -> Vec<String> {
        self.shown_maps().iter().flat_map(Picture::names).collect()
    }

    fn footnotes(&self) -> Vec<String> {
        let sites = self.shown_maps().iter().flat_map(|it| &it.map.sites);
        let mut footnotes = vec![format!("{} Latencies are medians.", crate::map::legend(&Vec::from_iter(sites)))];
        if self.maps.len() > MAPS_MAX {
            footnotes.push(format!("Only {MAPS_MAX} of {} namespaces are drawn.", self.maps.len()));
        }
        footnotes
    }

    fn draw(&self, width: u32, palette: &Palette) -> String {
        if self.maps.is_empty() {
            return draw_placeholder(width, self);
        }
        let mut body = String::new();
        let mut size = (0.0, 0.0);
        for map in self.shown_maps() {
            let drawing = map.draw(width, palette);
            let (map_width, map_height) = view_box_size(&drawing);
            body += &position_drawing(&drawing, 0.0, size.1);
            size = (map_width, size.1 + map_height);
        }
        format!("<svg viewBox=\"0 0 {} {}\" role=\"img\" aria-label=\"{}\">\n{body}</svg>\n", size.0, size.1, escape(&self.question()))
    }

    fn fragment(&self, palette: &Palette) -> String {
        self.shown_maps().iter().map(|map| map.fragment(palette)).collect()
    }
}
