//! Searching what is in order from where it probably is.

/// So many places are looked at one by one before the steps grow.
const LINEAR_PROBES: usize = 8;

/// The first place from `start` on at which `is_reached` holds, which then holds at all behind it.
///
/// It takes the logarithm of the distance: a table that is filled in the order of its hashes has all it holds in one run
/// while it grows.
#[inline]
pub(crate) fn first_from(start: usize, is_reached: impl Fn(usize) -> bool) -> usize {
    if let Some(near) = (start..start + LINEAR_PROBES).find(|at| is_reached(*at)) {
        return near;
    }
    let (mut from, mut step) = (start + LINEAR_PROBES, LINEAR_PROBES);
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
