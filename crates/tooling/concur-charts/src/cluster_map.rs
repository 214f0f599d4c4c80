//! A map of a running cluster: its nodes, their leaders, and the round trips between its sites.

use crate::canvas::{Anchor, Canvas, Rect, draw_placeholder, vector_length};
use crate::projection::{Point, Projection, is_valid_position};
use crate::text::{TextStyle, truncate_to_width};
use crate::{Palette, Picture, Unit};
use std::f64::consts::TAU;

/// With more sites, only the link from each to its nearest neighbour is drawn.
const FULLY_LINKED_SITES_MAX: usize = 5;
const NODE_SPACING_PX: f64 = 17.0;

/// A map of a running cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClusterMap {
    /// The sites. If any lacks a position, all are drawn on a ring or a grid instead of a map.
    pub sites: Vec<ClusterSite>,
    /// Pairs of indexes into `sites`, each with its round trip in milliseconds.
    pub round_trips: Vec<(usize, usize, f64)>,
}

/// A region, or a node without one.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClusterSite {
    /// Its name.
    pub name: String,
    /// Its latitude and longitude, in degrees.
    pub position: Option<(f64, f64)>,
    /// Its nodes, by name.
    pub nodes: Vec<(String, NodeMarker)>,
}

/// How a node is drawn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeMarker {
    /// A dot.
    Follower,
    /// A dot in a ring.
    Leader,
    /// A cross.
    Unreachable,
}

impl Picture for ClusterMap {
    fn question(&self) -> String {
        "Where are the nodes and the leaders?".into()
    }

    fn answer(&self) -> String {
        let nodes = || self.sites.iter().flat_map(|site| &site.nodes);
        let unreachable_count = nodes().filter(|(_, marker)| *marker == NodeMarker::Unreachable).count();
        format!("{}, {unreachable_count} unreachable.", Unit::Of("nodes".into()).text(nodes().count() as f64))
    }

    fn draw(&self, width: u32, _palette: &Palette) -> String {
        if self.sites.is_empty() {
            return draw_placeholder(width, self);
        }
        let mut canvas = Canvas::new(width);
        let radii: Vec<f64> = self.sites.iter().map(|site| spiral_radius(site.nodes.len()) + 11.0).collect();
        let (points, size) = self.lay_out(&mut canvas, &radii);
        let mut links = self.drawn_links();
        // A line that passes behind a third site would seem to end there.
        let passes = |from: usize, to: usize, site: usize| distance_to_segment(points[site], points[from], points[to]) < radii[site];
        links.retain(|&(from, to, _)| !(0..points.len()).any(|site| site != from && site != to && passes(from, to, site)));
        links.iter().for_each(|&(from, to, _)| canvas.line("link", points[from], points[to]));
        for ((site, &(x, y)), &radius) in self.sites.iter().zip(&points).zip(&radii) {
            canvas.circle("site", (x, y), radius + 1.0, &site.name);
            canvas.reserve(Rect(x - radius, y - radius, x + radius, y + radius));
            draw_nodes(&mut canvas, site, (x, y));
        }
        for ((site, &(x, y)), &radius) in self.sites.iter().zip(&points).zip(&radii) {
            let (label, gap) = (truncate_to_width(&site.name, TextStyle::Bold, 140.0), radius + 6.0);
            let sides =
                [(0.0, -gap, Anchor::Middle), (0.0, gap + 11.0, Anchor::Middle), (gap, 4.0, Anchor::Start), (-gap, 4.0, Anchor::End)];
            let mut sides = sides.into_iter().filter(|(_, dy, _)| (12.0..size.1 - 3.0).contains(&(y + dy)));
            let _ = sides.any(|(dx, dy, anchor)| canvas.text_if_free(x + dx, y + dy, anchor, TextStyle::Bold, &label));
        }
        for (from, to, ms) in links {
            let ((x1, y1), (x2, y2), label) = (points[from], points[to], Unit::Milliseconds.text(ms));
            // The label stands beside its line.
            let angle = ((y2 - y1) / (x2 - x1 + 0.001)).atan();
            let (dx, dy) = (28.0 * angle.sin(), -9.0 * angle.cos());
            let spot = |(share, side): (f64, f64)| (x1 + (x2 - x1) * share + side * dx, y1 + (y2 - y1) * share + side * dy + 4.0);
            let mut spots = [(0.5, 1.0), (0.5, -1.0), (0.35, 1.0), (0.65, -1.0)].into_iter().map(spot);
            let _ = spots.any(|(x, y)| canvas.text_if_free(x, y, Anchor::Middle, TextStyle::Plain, &label));
        }
        canvas.finish(size.1, self)
    }
}

impl ClusterMap {
    /// Draws the background, and returns the sites' centres and the drawing's size. Sites that would crowd a map or a ring form a grid.
    fn lay_out(&self, canvas: &mut Canvas, radii: &[f64]) -> (Vec<Point>, Point) {
        let positions: Option<Vec<Point>> = self.sites.iter().map(|site| site.position.filter(is_valid_position)).collect();
        let (count, size) = (self.sites.len(), (canvas.width, (canvas.width * 0.3).max(240.0).round()));
        let is_crowded = radii.iter().map(|radius| (2.0 * radius + 24.0).powi(2)).sum::<f64>() > 0.4 * size.0 * size.1;
        if is_crowded || (positions.is_none() && count > FULLY_LINKED_SITES_MAX) {
            let diameter = 2.0 * radii.iter().copied().fold(0.0, f64::max);
            let row_count = count.div_ceil(((size.0 / (diameter + 20.0).max(120.0)) as usize).max(1));
            let column_count = count.div_ceil(row_count);
            let cell = (size.0 / column_count as f64, diameter + 44.0);
            canvas.rect("chosen", Rect(0.0, 0.0, size.0, cell.1 * row_count as f64), "");
            let centre =
                |index: usize| (((index % column_count) as f64 + 0.5) * cell.0, ((index / column_count) as f64 + 0.5) * cell.1 + 8.0);
            return ((0..count).map(centre).collect(), (size.0, cell.1 * row_count as f64));
        }
        canvas.rect("chosen", Rect(0.0, 0.0, size.0, size.1), "");
        let mut points = match positions {
            Some(positions) => {
                // A margin leaves room for the nodes around the outermost sites.
                let projection = Projection::fit(&with_margin(&positions), size);
                projection.draw_land(canvas);
                positions.into_iter().map(|position| projection.project_site(position)).collect()
            }
            None => ring(count, (size.0 / 2.0, size.1 / 2.0), (size.0 * 0.34, size.1 * 0.33)),
        };
        separate(&mut points, radii, size);
        (points, size)
    }

    fn drawn_links(&self) -> Vec<(usize, usize, f64)> {
        let links = || self.round_trips.iter().filter(|(from, to, _)| from != to && *from.max(to) < self.sites.len());
        let is_nearest = |site: usize, ms: f64| links().all(|&(from, to, other_ms)| (from != site && to != site) || other_ms >= ms);
        let is_small = self.sites.len() <= FULLY_LINKED_SITES_MAX;
        links().filter(|&&(from, to, ms)| is_small || is_nearest(from, ms) || is_nearest(to, ms)).copied().collect()
    }
}

fn distance_to_segment((x, y): Point, (x1, y1): Point, (x2, y2): Point) -> f64 {
    let (dx, dy) = (x2 - x1, y2 - y1);
    let share = (((x - x1) * dx + (y - y1) * dy) / (dx * dx + dy * dy).max(1.0)).clamp(0.0, 1.0);
    vector_length(x - x1 - share * dx, y - y1 - share * dy)
}

fn with_margin(positions: &[Point]) -> Vec<Point> {
    positions.iter().flat_map(|&(latitude, longitude)| [(latitude - 2.0, longitude - 4.0), (latitude + 2.0, longitude + 4.0)]).collect()
}

fn draw_nodes(canvas: &mut Canvas, site: &ClusterSite, centre: Point) {
    let (count, radius) = (site.nodes.len(), spiral_radius(site.nodes.len()));
    let spiral = |index: usize| {
        let (distance, angle) = (radius * ((index as f64 + 0.5) / count as f64).sqrt(), index as f64 * 2.399_963);
        (centre.0 + distance * angle.sin(), centre.1 - distance * angle.cos())
    };
    let points = if count <= 6 { ring(count, centre, (radius, radius)) } else { (0..count).map(spiral).collect() };
    for ((name, marker), (x, y)) in site.nodes.iter().zip(points) {
        match marker {
            NodeMarker::Follower => canvas.circle("dot p0", (x, y), 5.0, name),
            NodeMarker::Leader => {
                canvas.circle("ring p0", (x, y), 7.0, "");
                canvas.circle("dot p0", (x, y), 4.5, &format!("{name}: leader"));
            }
            NodeMarker::Unreachable => {
                canvas.open_group("cross", &format!("{name}: unreachable"));
                canvas.line("", (x - 5.0, y - 5.0), (x + 5.0, y + 5.0));
                canvas.line("", (x - 5.0, y + 5.0), (x + 5.0, y - 5.0));
                canvas.close_group();
            }
        }
    }
}

/// The distance of a site's outermost node from its centre.
fn spiral_radius(node_count: usize) -> f64 {
    match node_count {
        0 | 1 => 0.0,
        2..=6 => NODE_SPACING_PX / 2.0 / (TAU / 2.0 / node_count as f64).sin(),
        _ => NODE_SPACING_PX * 0.6 * (node_count as f64).sqrt(),
    }
}

fn ring(count: usize, centre: Point, radii: Point) -> Vec<Point> {
    let scale = if count == 1 { 0.0 } else { 1.0 };
    let angles = (0..count).map(|index| TAU * (index as f64 + 0.5) / count as f64 + TAU / 2.0);
    angles.map(|angle| (centre.0 + scale * radii.0 * angle.sin(), centre.1 - scale * radii.1 * angle.cos())).collect()
}

/// Pushes overlapping sites apart, within the drawing.
fn separate(points: &mut [Point], radii: &[f64], size: Point) {
    for _ in 0..40 {
        for (a, b) in (0..radii.len()).flat_map(|a| (0..a).map(move |b| (a, b))) {
            let (dx, dy) = (points[a].0 - points[b].0 + 0.01, points[a].1 - points[b].1 + 0.01);
            let push = (radii[a] + radii[b] + 6.0 - vector_length(dx, dy)).max(0.0) / 2.0 / vector_length(dx, dy).max(0.001);
            points[a] = (points[a].0 + dx * push, points[a].1 + dy * push);
            points[b] = (points[b].0 - dx * push, points[b].1 - dy * push);
        }
        for ((x, y), radius) in points.iter_mut().zip(radii) {
            (*x, *y) = (x.max(radius + 2.0).min(size.0 - radius - 2.0), y.max(radius + 2.0).min(size.1 - radius - 2.0));
        }
    }
}
