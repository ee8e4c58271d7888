//! Implements a galloping search of sorted data, starting from the likely position.

/// Number of positions probed one by one before the steps grow.
const LINEAR_PROBES: usize = 8;

/// The first position from `start` on at which `is_reached` is true. The predicate must stay true at all later
/// positions.
///
/// The time is logarithmic in the distance. That matters because a table that is filled in hash order has all its
/// records in one probe run while it grows.
#[inline]
pub(crate) fn first_from(start: usize, is_reached: impl Fn(usize) -> bool) -> usize {
    if let Some(near) = (start..start + LINEAR_PROBES).find(|at| is_reached(*at)) {
        return near;
    }
    let mut from = start + LINEAR_PROBES;
    let mut step = LINEAR_PROBES;
    while !is_reached(from + step) {
        from += step + 1;
        step *= 2;
    }
    let mut end = from + step;
    while from < end {
        let middle = from.midpoint(end);
        if is_reached(middle) {
            end = middle;
        } else {
            from = middle + 1;
        }
    }
    from
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_finds_the_first_place_at_any_distance() {
        for start in [0, 3] {
            for first in start..start + 300 {
                assert_eq!(first_from(start, |at| at >= first), first);
            }
        }
    }
}
