//! The geohash grid: converts between coordinates, cells and scores, and measures distances. A cell's number
//! interleaves the bits of its column (longitude) and row (latitude).
//!
//! The grid of step n has 4^n cells. A score is the number of a cell of step 26, so a cell of a coarser step is a
//! range of scores.

/// The largest longitude.
pub(super) const LONGITUDE_MAX: f64 = 180.0;
/// The largest latitude that the Mercator projection covers.
pub(super) const LATITUDE_MAX: f64 = 85.051_128_78;
/// The grid step of scores, in bits per coordinate.
pub(super) const STEP_MAX: u32 = 26;
/// The Earth's radius in metres, with the value that Redis uses.
pub(super) const EARTH_RADIUS: f64 = 6_372_797.560_856;
/// The largest latitude of a standard geohash.
const LATITUDE_TEXTBOOK: f64 = 90.0;

/// A position in degrees.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Coordinates {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

/// A cell, given by its column and row in a grid of 2^step by 2^step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct GridCell {
    column: u32,
    row: u32,
    step: u32,
}

/// The edges of a cell in degrees.
#[derive(Clone, Copy, Debug)]
pub(super) struct Edges {
    pub(super) west: f64,
    pub(super) east: f64,
    pub(super) south: f64,
    pub(super) north: f64,
}

/// Spreads 32 bits to the even bits of 64.
fn spread(bits: u32) -> u64 {
    let mut bits = u64::from(bits);
    for (shift, mask) in [
        (16, 0x0000_FFFF_0000_FFFF),
        (8, 0x00FF_00FF_00FF_00FF),
        (4, 0x0F0F_0F0F_0F0F_0F0F),
        (2, 0x3333_3333_3333_3333),
        (1, 0x5555_5555_5555_5555),
    ] {
        bits = (bits | bits << shift) & mask;
    }
    bits
}

/// Gathers the even bits.
fn gather(bits: u64) -> u32 {
    let mut bits = bits & 0x5555_5555_5555_5555;
    for (shift, mask) in [
        (1, 0x3333_3333_3333_3333),
        (2, 0x0F0F_0F0F_0F0F_0F0F),
        (4, 0x00FF_00FF_00FF_00FF),
        (8, 0x0000_FFFF_0000_FFFF),
        (16, 0x0000_0000_FFFF_FFFF_u64),
    ] {
        bits = (bits | bits >> shift) & mask;
    }
    bits as u32
}

/// Casts a score to an unsigned integer. Scores that are not geohashes (negative, or beyond 2^64) give the same result
/// as in Redis on x86-64.
fn bits_of(score: f64) -> u64 {
    const HALF: f64 = 9_223_372_036_854_775_808.0;
    let cast = |number: f64| if (-HALF..HALF).contains(&number) { number as i64 } else { i64::MIN };
    if score < HALF { cast(score) as u64 } else { cast(score - HALF) as u64 ^ 1 << 63 }
}

impl GridCell {
    /// Returns the cell of the given step that contains a position.
    pub(super) fn of(place: Coordinates, step: u32) -> GridCell {
        GridCell::within(place, step, LATITUDE_MAX)
    }

    fn within(place: Coordinates, step: u32, latitude_max: f64) -> GridCell {
        let part = |degrees: f64, max: f64| ((degrees + max) / (max + max) * (1_u64 << step) as f64) as u32;
        GridCell {
            column: part(place.longitude, LONGITUDE_MAX),
            row: part(place.latitude, latitude_max),
            step,
        }
    }

    /// The cell of a score.
    fn of_score(score: f64) -> GridCell {
        let bits = bits_of(score);
        GridCell { column: gather(bits >> 1), row: gather(bits), step: STEP_MAX }
    }

    pub(super) fn number(self) -> u64 {
        spread(self.row) | spread(self.column) << 1
    }

    /// Returns the half-open range of the scores in this cell.
    pub(super) fn scores(self) -> (f64, f64) {
        let shift = 2 * (STEP_MAX - self.step);
        ((self.number() << shift) as f64, ((self.number() + 1) << shift) as f64)
    }

    /// Returns the cell `east` columns to the east and `north` rows to the north. The grid wraps around in both
    /// directions.
    ///
    /// Positions exactly on the upper edge fall into an extra column or row past the last. A zero offset preserves
    /// that column or row instead of wrapping it.
    pub(super) fn neighbour(self, east: i32, north: i32) -> GridCell {
        let side = 1_u32 << self.step;
        let moved = |at: u32, by: i32| if by == 0 { at } else { at.wrapping_add_signed(by) & (side - 1) };
        GridCell { column: moved(self.column, east), row: moved(self.row, north), step: self.step }
    }

    pub(super) fn edges(self) -> Edges {
        let side = (1_u64 << self.step) as f64;
        let edge = |at: u32, max: f64| -max + (f64::from(at) / side) * (max + max);
        Edges {
            west: edge(self.column, LONGITUDE_MAX),
            // A score that is not a geohash may decode to column `u32::MAX`, so the addition must wrap.
            east: edge(self.column.wrapping_add(1), LONGITUDE_MAX),
            south: edge(self.row, LATITUDE_MAX),
            north: edge(self.row.wrapping_add(1), LATITUDE_MAX),
        }
    }
}

impl Coordinates {
    /// Decodes a score to the center of its cell.
    pub(super) fn of_score(score: f64) -> Coordinates {
        let Edges { west, east, south, north } = GridCell::of_score(score).edges();
        Coordinates {
            longitude: ((west + east) / 2.0).clamp(-LONGITUDE_MAX, LONGITUDE_MAX),
            latitude: ((south + north) / 2.0).clamp(-LATITUDE_MAX, LATITUDE_MAX),
        }
    }

    pub(super) fn score(self) -> f64 {
        GridCell::of(self, STEP_MAX).number() as f64
    }

    /// Returns the standard geohash string, whose latitudes extend to the poles. Its last character carries no bits.
    pub(super) fn text(self) -> [u8; 11] {
        const LETTERS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let number = GridCell::within(self, STEP_MAX, LATITUDE_TEXTBOOK).number();
        let mut text = [b'0'; 11];
        for (at, letter) in text.iter_mut().take(10).enumerate() {
            *letter = LETTERS[(number >> (52 - (at + 1) * 5)) as usize & 0x1F];
        }
        text
    }

    /// Returns the great-circle distance in metres.
    pub(super) fn distance(self, other: Coordinates) -> f64 {
        let radians = |degrees: f64| degrees * (std::f64::consts::PI / 180.0);
        let from = radians(self.latitude);
        let to = radians(other.latitude);
        let u = libm::sin((to - from) / 2.0);
        let v = libm::sin((radians(other.longitude) - radians(self.longitude)) / 2.0);
        // Use `libm`: the platform's functions may differ between replicas in the last digit.
        2.0 * EARTH_RADIUS * libm::asin((u * u + libm::cos(from) * libm::cos(to) * v * v).sqrt())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scores_are_those_of_redis() {
        let palermo = Coordinates { longitude: 13.361389, latitude: 38.115556 };
        let catania = Coordinates { longitude: 15.087269, latitude: 37.502669 };
        assert_eq!(palermo.score(), 3_479_099_956_230_698.0);
        assert_eq!(catania.score(), 3_479_447_370_796_909.0);
        let palermo = Coordinates::of_score(palermo.score());
        let catania = Coordinates::of_score(catania.score());
        assert_eq!(&palermo.text(), b"sqc8b49rny0");
        assert_eq!(format!("{:.4}", palermo.distance(catania)), "166274.1516");
    }
}
