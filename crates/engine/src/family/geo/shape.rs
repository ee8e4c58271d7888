//! The area of a geospatial search, and the grid cells that cover it.

use std::f64::consts::PI;

use super::grid::{Coordinates, EARTH_RADIUS, GridCell, LATITUDE_MAX, STEP_MAX};

/// Half the length of the equator in the Mercator projection, in metres.
const MERCATOR_MAX: f64 = 20_037_726.37;

/// The form and size of a search area.
#[derive(Clone, Debug)]
pub(super) enum Extent {
    Circle {
        radius: f64,
    },
    Box {
        width: f64,
        height: f64,
    },
    /// At least three vertices. The edges are straight lines in degrees.
    Polygon(Vec<Coordinates>),
}

/// A search area around a center.
#[derive(Clone, Debug)]
pub(super) struct Shape {
    pub(super) center: Coordinates,
    pub(super) extent: Extent,
    /// The length of the extent's unit, in metres.
    pub(super) unit: f64,
}

/// The bounding box of a shape, in degrees.
#[derive(Debug)]
struct BoundingBox {
    west: f64,
    south: f64,
    east: f64,
    north: f64,
}

impl BoundingBox {
    fn around(vertices: &[Coordinates]) -> BoundingBox {
        let longitudes = vertices.iter().map(|vertex| vertex.longitude);
        let latitudes = vertices.iter().map(|vertex| vertex.latitude);
        BoundingBox {
            west: longitudes.clone().fold(f64::INFINITY, f64::min),
            south: latitudes.clone().fold(f64::INFINITY, f64::min),
            east: longitudes.fold(f64::NEG_INFINITY, f64::max),
            north: latitudes.fold(f64::NEG_INFINITY, f64::max),
        }
    }
}

/// The point from which distances in a polygon are measured: the mean direction of its vertices, as in Valkey.
pub(super) fn centroid(vertices: &[Coordinates]) -> Coordinates {
    let [mut x, mut y, mut z] = [0.0; 3];
    for vertex in vertices {
        let [longitude, latitude] = [vertex.longitude, vertex.latitude].map(|degrees| degrees * (PI / 180.0));
        x += libm::cos(latitude) * libm::cos(longitude);
        y += libm::cos(latitude) * libm::sin(longitude);
        z += libm::sin(latitude);
    }
    let [longitude, latitude] =
        [libm::atan2(y, x), libm::atan2(z, (x * x + y * y).sqrt())].map(|radians| radians / (PI / 180.0));
    if latitude.abs() <= LATITUDE_MAX {
        return Coordinates { longitude, latitude };
    }
    let bounds = BoundingBox::around(vertices);
    Coordinates {
        longitude: bounds.west.midpoint(bounds.east),
        latitude: bounds.south.midpoint(bounds.north),
    }
}

/// Whether a ray from `place` to the east crosses an odd number of a polygon's edges.
fn encloses(vertices: &[Coordinates], place: Coordinates) -> bool {
    let earlier = vertices.last().into_iter().chain(vertices);
    let crossed = vertices.iter().zip(earlier).filter(|(one, other)| {
        let longitude = || {
            (other.longitude - one.longitude) * (place.latitude - one.latitude)
                / (other.latitude - one.latitude)
                + one.longitude
        };
        (one.latitude > place.latitude) != (other.latitude > place.latitude) && place.longitude < longitude()
    });
    !crossed.count().is_multiple_of(2)
}

impl Shape {
    /// The number of a polygon's vertices; 0 for other shapes.
    pub(super) fn vertex_count(&self) -> usize {
        if let Extent::Polygon(vertices) = &self.extent { vertices.len() } else { 0 }
    }

    /// Returns a position's distance from the center in metres, or `None` if it is outside the shape.
    pub(super) fn distance(&self, place: Coordinates) -> Option<f64> {
        match self.extent {
            Extent::Polygon(ref vertices) => encloses(vertices, place).then(|| self.center.distance(place)),
            Extent::Circle { radius } => {
                let distance = self.center.distance(place);
                (distance <= radius * self.unit).then_some(distance)
            }
            Extent::Box { width, height } => {
                let east = place.distance(Coordinates { longitude: self.center.longitude, ..place });
                let north = place.distance(Coordinates { latitude: self.center.latitude, ..place });
                let outside = north > height * self.unit / 2.0 || east > width * self.unit / 2.0;
                (!outside).then(|| self.center.distance(place))
            }
        }
    }

    fn bounds(&self) -> BoundingBox {
        let Coordinates { longitude, latitude } = self.center;
        let (width, height) = match self.extent {
            Extent::Polygon(ref vertices) => return BoundingBox::around(vertices),
            Extent::Circle { radius } => (radius, radius),
            Extent::Box { width, height } => (width / 2.0, height / 2.0),
        };
        let width = self.unit * width;
        let height = self.unit * height;
        let degrees = |radians: f64| radians / (PI / 180.0);
        let rows = degrees(height / EARTH_RADIUS);
        // Towards the pole a degree of longitude is shorter.
        let nearer_pole = if latitude < 0.0 { latitude - rows } else { latitude + rows };
        let columns = degrees(width / EARTH_RADIUS / libm::cos(nearer_pole * (PI / 180.0)));
        BoundingBox {
            west: longitude - columns,
            south: latitude - rows,
            east: longitude + columns,
            north: latitude + rows,
        }
    }

    /// Estimates the grid step at which one cell and its neighbours cover the area.
    fn step(&self) -> u32 {
        let mut metres = self.unit
            * match self.extent {
                Extent::Polygon(_) => {
                    let BoundingBox { west, south, east, north } = self.bounds();
                    let corners = [(west, north), (east, north), (west, south), (east, south)];
                    let distances = corners.map(|(longitude, latitude)| {
                        self.center.distance(Coordinates { longitude, latitude })
                    });
                    distances.into_iter().fold(0.0, f64::max)
                }
                Extent::Circle { radius } => radius,
                Extent::Box { width, height } => ((width / 2.0).powi(2) + (height / 2.0).powi(2)).sqrt(),
            };
        if metres == 0.0 {
            return STEP_MAX;
        }
        let mut step = 1;
        while metres < MERCATOR_MAX {
            metres *= 2.0;
            step += 1;
        }
        step -= 2;
        let latitude = self.center.latitude.abs();
        step -= i32::from(latitude > 66.0) + i32::from(latitude > 80.0);
        step.clamp(1, STEP_MAX as i32) as u32
    }

    /// Returns the cells to search, in the same order as Redis, because that order is visible in unsorted results.
    pub(super) fn cells(&self) -> Vec<GridCell> {
        let bounds = self.bounds();
        let mut step = self.step();
        let mut cell = GridCell::of(self.center, step);
        let covers = |cell: GridCell| {
            cell.neighbour(0, 1).edges().north >= bounds.north
                && cell.neighbour(0, -1).edges().south <= bounds.south
                && cell.neighbour(1, 0).edges().east >= bounds.east
                && cell.neighbour(-1, 0).edges().west <= bounds.west
        };
        if step > 1 && !covers(cell) {
            step -= 1;
            cell = GridCell::of(self.center, step);
        }
        let edges = cell.edges();
        let needless = |east: i32, north: i32| {
            step >= 2
                && (north < 0 && edges.south < bounds.south
                    || north > 0 && edges.north > bounds.north
                    || east < 0 && edges.west < bounds.west
                    || east > 0 && edges.east > bounds.east)
        };
        let around = [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];
        let kept = around.into_iter().filter(|(east, north)| !needless(*east, *north));
        let mut cells: Vec<GridCell> = Vec::new();
        for (east, north) in kept {
            let neighbour = cell.neighbour(east, north);
            // On a coarse grid, several neighbours wrap around to the same cell.
            if !cells.contains(&neighbour) {
                cells.push(neighbour);
            }
        }
        cells
    }
}
