//! The projection of maps, and their outlines of land.

use crate::canvas::Canvas;

/// A position in pixels, or a latitude and a longitude.
pub(crate) type Point = (f64, f64);

pub(crate) fn is_valid_position((latitude, longitude): &Point) -> bool {
    latitude.abs() <= 90.0 && longitude.abs() <= 180.0
}

/// An equirectangular projection of the area that contains the sites.
pub(crate) struct Projection {
    /// Latitude and longitude.
    centre: Point,
    /// Pixels per degree of latitude and of longitude.
    scale: Point,
    size: Point,
}

impl Projection {
    pub(crate) fn fit(positions: &[Point], size: Point) -> Self {
        // Cut the map at the widest gap between the sites' longitudes.
        let mut longitudes: Vec<f64> = positions.iter().map(|position| position.1).collect();
        longitudes.sort_by(f64::total_cmp);
        let previous_longitudes = longitudes.last().map(|last| last - 360.0).into_iter().chain(longitudes.iter().copied());
        let gaps = longitudes.iter().zip(previous_longitudes).map(|(&west, previous_longitudes)| (west - previous_longitudes, west));
        let (gap, west) = gaps.max_by(|a, b| a.0.total_cmp(&b.0)).unwrap_or((360.0, 0.0));
        let (south, north) = positions.iter().fold((90.0, -90.0), |(south, north), site| (site.0.min(south), site.0.max(north)));
        let centre = ((south + north) / 2.0, west + (360.0 - gap) / 2.0);
        let longitude_factor = centre.0.to_radians().cos().max(0.6);
        let scale = ((size.0 - 80.0) / ((360.0 - gap).max(30.0) * longitude_factor)).min((size.1 - 80.0) / (north - south).max(18.0));
        Self { centre, scale: (scale, scale * longitude_factor), size }
    }

    fn project(&self, (latitude, longitude): Point) -> Point {
        (self.size.0 / 2.0 + (longitude - self.centre.1) * self.scale.1, self.size.1 / 2.0 - (latitude - self.centre.0) * self.scale.0)
    }

    pub(crate) fn project_site(&self, (latitude, longitude): Point) -> Point {
        self.project((latitude, longitude - 360.0 * ((longitude - self.centre.1) / 360.0).round()))
    }

    pub(crate) fn draw_land(&self, canvas: &mut Canvas) {
        let degrees = |tenths: &str| tenths.parse::<f64>().ok().map(|tenths| tenths / 10.0);
        let position = |pair: &str| pair.split_once(',').and_then(|(longitude, latitude)| Some((degrees(latitude)?, degrees(longitude)?)));
        let clamp = |(x, y): Point| (x.clamp(0.0, self.size.0).round(), y.clamp(0.0, self.size.1).round());
        let is_inside = |&(x, y): &Point| 0.0 < x && x < self.size.0 && 0.0 < y && y < self.size.1;
        for outline in include_str!("../data/land.txt").lines().filter(|line| !line.starts_with('#')) {
            for longitude_offset in [-360.0, 0.0, 360.0, 720.0] {
                let project = |(latitude, longitude): Point| clamp(self.project((latitude, longitude + longitude_offset)));
                let mut points: Vec<Point> = outline.split(' ').filter_map(position).map(project).collect();
                points.dedup();
                if points.len() > 3 && points.iter().any(is_inside) {
                    canvas.path("land", &points, "");
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn projection_fits_sites_across_the_date_line() {
        let (tokyo, oregon, sydney) = ((35.7, 139.7), (45.8, -119.7), (-33.9, 151.2));
        let projection = Projection::fit(&[tokyo, oregon, sydney], (720.0, 330.0));
        let [tokyo, oregon, sydney] = [tokyo, oregon, sydney].map(|position| projection.project_site(position));
        assert!(tokyo.0 < sydney.0 && sydney.0 < oregon.0 && oregon.1 < tokyo.1 && tokyo.1 < sydney.1);
        assert!([tokyo, oregon, sydney].iter().all(|(x, y)| (39.0..681.0).contains(x) && (39.0..291.0).contains(y)));
    }
}
