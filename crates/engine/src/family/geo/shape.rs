//! The area of a geospatial search, and the grid cells that cover it.

use std::f64::consts::PI;

use super::grid::{Coordinates, EARTH_RADIUS, GridCell, STEP_MAX};

/// Half the length of the equator in the Mercator projection, in metres.
const MERCATOR_MAX: f64 = 20_037_726.37;

/// The form and size of a search area.
#[derive(Clone, Copy, Debug)]
pub(super) enum Extent {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

/// A search area around a center.
#[derive(Clone, Copy, Debug)]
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

impl Shape {
    /// Returns a position's distance from the center in metres, or `None` if it is outside the shape.
    pub(super) fn distance(&self, place: Coordinates) -> Option<f64> {
        match self.extent {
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
