//! A map of clients, replicas, the leader and each region's nearest quorum.

use crate::canvas::{Anchor, Canvas, Rect, draw_placeholder};
use crate::projection::{Point, Projection, is_valid_position};
use crate::text::{self, TextStyle, inline_name, join_with_and, wrap};
use crate::{Palette, Picture, Unit};

/// A map of the clients, the replicas and their quorums.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Map {
    /// The strategy, which determines the replicas' colour.
    pub strategy: String,
    /// The regions. If any lacks a position, all are drawn on a ring instead of a map.
    pub sites: Vec<Site>,
}

/// A region on the map. It refers to other sites by their index in [`Map::sites`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Site {
    /// Its name.
    pub name: String,
    /// Its latitude and longitude, in degrees.
    pub position: Option<(f64, f64)>,
    /// Its share of the clients, 0 to 1.
    pub client_share: f64,
    /// Its number of replicas.
    pub replica_count: usize,
    /// Whether it has an observer, which does not count as a replica.
    pub has_observer: bool,
    /// Whether it hosts the leader.
    pub is_leader: bool,
    /// The site that coordinates its clients' writes: the leader's, or the nearest replica's.
    pub coordinator: Option<usize>,
    /// The sites of the quorum that commits those writes first, the coordinator's included.
    pub quorum: Vec<usize>,
}

/// The maximum number of sites drawn.
const SITES_MAX: usize = 40;

impl Picture for Map {
    fn question(&self) -> String {
        "Where are the clients, the replicas and their quorums?".into()
    }

    fn answer(&self) -> String {
        if self.sites.iter().all(|site| site.replica_count == 0) {
            return "No replicas were placed.".into();
        }
        let mut answer = format!("The replicas are {}.{}", self.placement_phrase(), self.observers_sentence());
        let remote_client_sites = self.names_where(|site| site.replica_count == 0 && !site.has_observer && site.client_share > 0.0);
        match remote_client_sites.len() {
            0 => {}
            1..=4 => answer += &format!(" Clients in {} connect to another region.", join_with_and(&remote_client_sites)),
            count => answer += &format!(" Clients in {count} regions connect to another one."),
        }
        answer
    }

    fn names(&self) -> Vec<String> {
        if self.strategy.is_empty() { Vec::new() } else { vec![self.strategy.clone()] }
    }

    fn footnotes(&self) -> Vec<String> {
        vec![legend(&Vec::from_iter(&self.sites))]
    }

    fn draw(&self, width: u32, palette: &Palette) -> String {
        self.draw_labelled(width, palette, "", &[], self)
    }
}

impl Map {
    /// Returns a phrase such as "in ohio and tokyo, with the leader in ohio".
    pub(crate) fn placement_phrase(&self) -> String {
        let leaders = self.names_where(|site| site.is_leader);
        let leader = leaders.first().map_or("without a leader".into(), |leader| format!("with the leader in {leader}"));
        format!("in {}, {leader}", join_with_and(&self.names_where(|site| site.replica_count > 0)))
    }

    /// Returns a sentence with a leading space, or nothing if there is no observer.
    pub(crate) fn observers_sentence(&self) -> String {
        let observers = self.names_where(|site| site.has_observer);
        if observers.is_empty() { String::new() } else { format!(" Observers are in {}.", join_with_and(&observers)) }
    }

    fn names_where(&self, predicate: fn(&Site) -> bool) -> Vec<String> {
        self.sites.iter().filter(|site| predicate(site)).map(|site| inline_name(&site.name)).collect()
    }

    /// Draws the map with a title in its corner, and a phrase on the latency of each site's clients.
    pub(crate) fn draw_labelled(&self, width: u32, palette: &Palette, title: &str, latencies: &[String], picture: &dyn Picture) -> String {
        let sites = &self.sites[..self.sites.len().min(SITES_MAX)];
        if sites.is_empty() {
            return draw_placeholder(width, picture);
        }
        let mut canvas = Canvas::new(width);
        let height = (canvas.width * 0.46).max(220.0).round();
        let positions: Option<Vec<Point>> = sites.iter().map(|site| site.position.filter(is_valid_position)).collect();
        canvas.rect("chosen", Rect(0.0, 0.0, canvas.width, height), "");
        let points: Vec<Point> = match positions {
            Some(positions) => {
                let projection = Projection::fit(&positions, (canvas.width, height));
                projection.draw_land(&mut canvas);
                positions.into_iter().map(|position| projection.project_site(position)).collect()
            }
            None => ring_layout(sites.len(), (canvas.width, height)),
        };
        let class = palette.class(&self.strategy);
        draw_routes(&mut canvas, sites, &points, &class);
        canvas.name_with_detail(10.0, 20.0, title, if title.is_empty() { "" } else { &self.strategy }, canvas.width - 20.0);
        draw_sites(&mut canvas, sites, &points, &class);
        let bottom = self.draw_clients(&mut canvas, sites, latencies, height);
        canvas.finish(bottom, picture)
    }

    /// Lists the latency and the quorum of each region's clients below the map. Returns the bottom edge of the text.
    fn draw_clients(&self, canvas: &mut Canvas, sites: &[Site], latencies: &[String], top: f64) -> f64 {
        let name = |index: &usize| self.sites.get(*index).map(|site| inline_name(&site.name));
        let mut y = top + 2.0;
        for (index, site) in sites.iter().enumerate().filter(|(_, site)| site.client_share > 0.0) {
            let quorum: Vec<String> = site.quorum.iter().filter_map(name).collect();
            let mut facts = Vec::from_iter(latencies.get(index).filter(|phrase| !phrase.is_empty()).cloned());
            facts.extend((!quorum.is_empty()).then(|| format!("quorum in {}", join_with_and(&quorum))));
            let text = format!("{} ({}): {}", inline_name(&site.name), Unit::Share.text(site.client_share), facts.join("; "));
            for line in wrap(&text, TextStyle::Plain, canvas.width, 8) {
                y += 18.0;
                canvas.text(0.0, y, Anchor::Start, TextStyle::Plain, &line);
            }
        }
        y + 14.0
    }
}

/// Explains the symbols that these sites have.
pub(crate) fn legend(sites: &[&Site]) -> String {
    let observers = if sites.iter().any(|site| site.has_observer) { " Hollow dots: observers." } else { "" };
    let leader = if sites.iter().any(|site| site.is_leader) { " Ring: leader." } else { "" };
    format!("Dots: replicas.{observers}{leader} Discs: clients. Dotted lines: their writes. Solid lines: the fastest quorum.")
}

fn draw_routes(canvas: &mut Canvas, sites: &[Site], points: &[Point], class: &str) {
    let mut drawn_pairs = Vec::new();
    let routes = || sites.iter().enumerate().filter_map(|(index, site)| Some((index, site.coordinator?, &site.quorum)));
    let quorums =
        routes().flat_map(|(_, coordinator, quorum)| quorum.iter().map(move |&voter| (coordinator, voter, format!("quorum {class}"))));
    for (from, to, class) in quorums.chain(routes().map(|(index, coordinator, _)| (index, coordinator, "route ink".into()))) {
        let pair = (from.min(to), from.max(to));
        if from != to && pair.1 < points.len() && !drawn_pairs.contains(&pair) {
            drawn_pairs.push(pair);
            canvas.line(&class, points[from], points[to]);
        }
    }
}

fn draw_sites(canvas: &mut Canvas, sites: &[Site], points: &[Point], class: &str) {
    for (site, &(x, y)) in sites.iter().zip(points) {
        if site.client_share > 0.0 {
            let tooltip = format!("{}: {} of the clients", site.name, Unit::Share.text(site.client_share));
            canvas.circle("clients ink", (x, y), 4.0 + 16.0 * site.client_share.min(1.0).sqrt(), &tooltip);
        }
        if site.has_observer {
            canvas.circle(&format!("ring {class}"), (x, y), 4.0, &format!("{}: an observer", site.name));
        }
        canvas.reserve(Rect(x - 6.0, y - 6.0, x + 6.0, y + 6.0));
    }
    for (site, &point) in sites.iter().zip(points).filter(|(site, _)| site.replica_count > 0) {
        if site.is_leader {
            canvas.circle(&format!("ring {class}"), point, 8.5, "");
        }
        let tooltip = format!("{}: {}", site.name, Unit::Of("replicas".into()).text(site.replica_count as f64));
        canvas.circle(&format!("dot {class}"), point, 5.5, &tooltip);
    }
    // Label replicas first. A label that does not fit is omitted; the legend names every region.
    let mut order: Vec<usize> = (0..sites.len()).collect();
    order.sort_by_key(|&index| (sites[index].replica_count == 0, sites[index].coordinator.is_none()));
    for index in order {
        let site = &sites[index];
        let style = match site.replica_count {
            0 if site.client_share > 0.0 || site.has_observer => TextStyle::Plain,
            0 => TextStyle::Muted,
            _ => TextStyle::Bold,
        };
        let label = text::truncate_to_width(&site.name, style, 130.0)
            + &if site.replica_count > 1 { format!(" ×{}", site.replica_count) } else { String::new() };
        canvas.label_point(points[index], style, &label);
    }
}

/// Evenly spaced points on an ellipse.
fn ring_layout(count: usize, (width, height): Point) -> Vec<Point> {
    let radius = if count == 1 { 0.0 } else { 0.33 };
    let angles = (0..count).map(|index| std::f64::consts::TAU * index as f64 / count as f64);
    angles.map(|angle| (width * (0.5 + radius * angle.sin()), height * (0.5 - radius * angle.cos()))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answer_names_the_leader_and_the_remote_clients() {
        let site = |name: &str, replica_count, is_leader| Site {
            name: name.into(),
            replica_count,
            is_leader,
            client_share: 0.5,
            ..Site::default()
        };
        let map = Map { strategy: "raft".into(), sites: vec![site("ohio", 3, true), site("tokyo", 0, false)] };
        assert_eq!(map.answer(), "The replicas are in ohio, with the leader in ohio. Clients in tokyo connect to another region.");
    }
}
