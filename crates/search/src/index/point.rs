//! Places on the earth, with the limits and the radius of Redis' geo commands.

use crate::words::number;

const EARTH_RADIUS_METRES: f64 = 6_372_797.560_856;
const LATITUDE_MAX: f64 = 85.051_128_78;

/// In degrees.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Point {
    longitude: f64,
    pub(crate) latitude: f64,
}

impl Point {
    pub(crate) fn new(longitude: f64, latitude: f64) -> Option<Point> {
        (longitude.abs() <= 180.0 && latitude.abs() <= LATITUDE_MAX).then_some(Point { longitude, latitude })
    }

    /// Parses `longitude,latitude`, also with a space for the comma.
    pub(super) fn parse(text: &[u8]) -> Option<Point> {
        let mut parts = text.split(|byte| b", ".contains(byte)).filter(|part| !part.is_empty());
        let point = Point::new(number(parts.next()?)?, number(parts.next()?)?)?;
        parts.next().is_none().then_some(point)
    }

    /// The latitudes that a circle around it may reach.
    pub(crate) fn latitudes(self, metres: f64) -> (f64, f64) {
        let degrees = (metres / EARTH_RADIUS_METRES).to_degrees() + 1e-6;
        (self.latitude - degrees, self.latitude + degrees)
    }

    pub(crate) fn metres_to(self, other: Point) -> f64 {
        let haversine = |degrees: f64| (degrees.to_radians() / 2.0).sin().powi(2);
        let shrink = self.latitude.to_radians().cos() * other.latitude.to_radians().cos();
        let sum =
            haversine(other.latitude - self.latitude) + shrink * haversine(other.longitude - self.longitude);
        2.0 * EARTH_RADIUS_METRES * sum.sqrt().min(1.0).asin()
    }
}
