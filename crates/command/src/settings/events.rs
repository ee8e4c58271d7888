//! Converts between the letters of `notify-keyspace-events` and a bit mask.

/// Publish to `__keyspace@N__:KEY`.
pub const KEYSPACE: i64 = 1;
/// Publish to `__keyevent@N__:EVENT`.
pub const KEYEVENT: i64 = 1 << 1;

/// The class letters that `A` expands to, in display order. Their bits follow the two above.
const ALL: &str = "g$lshzxetd";
/// The classes whose bits `A` does not set. `A` still selects [`ARRAYS`].
const OTHERS: &str = "nmaoc";
/// The class of array events. It is newer than `A`, so a stored `A` lacks its bit.
pub(super) const ARRAYS: u8 = b'a';
/// The classes for overwritten keys and for keys whose type changes.
pub(super) const REPLACED: [u8; 2] = *b"oc";

/// The error message for an unknown class letter.
pub const UNKNOWN_CLASS: &str = "Invalid event class character. Use 'Ag$lshzxeKEtmdn'.";

/// The mask of all valid bits.
pub const KNOWN: i64 = (1 << (2 + ALL.len() + OTHERS.len())) - 1;

/// The bit of a class letter; 0 if the letter is unknown.
pub fn class(letter: char) -> i64 {
    let mut classes = ALL.chars().chain(OTHERS.chars());
    classes.position(|known| known == letter).map_or(0, |place| 1 << (place + 2))
}

/// Whether these bits select a class.
pub fn selects(bits: i64, letter: char) -> bool {
    bits & class(letter) != 0 || letter == char::from(ARRAYS) && bits & all() == all()
}

fn all() -> i64 {
    ALL.chars().map(class).sum()
}

/// Parses letters into bits. Returns `None` if a letter is unknown.
pub(super) fn parse(text: &[u8]) -> Option<i64> {
    text.iter().try_fold(0, |bits, letter| {
        let next = match char::from(*letter) {
            'K' => KEYSPACE,
            'E' => KEYEVENT,
            'A' => all(),
            letter => class(letter),
        };
        (next != 0).then_some(bits | next)
    })
}

/// Formats bits as letters, in Redis' order.
pub(super) fn text(bits: i64) -> String {
    let mut text = String::new();
    if bits & all() == all() {
        text.push('A');
    } else {
        text.extend(ALL.chars().chain([char::from(ARRAYS)]).filter(|letter| bits & class(*letter) != 0));
    }
    for (letter, bit) in [
        ('n', class('n')),
        ('o', class('o')),
        ('c', class('c')),
        ('K', KEYSPACE),
        ('E', KEYEVENT),
        ('m', class('m')),
    ] {
        if bits & bit != 0 {
            text.push(letter);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_shown_as_redis_shows_them() {
        for (given, shown) in [
            ("", ""),
            ("KEA", "AKE"),
            ("Eg", "gE"),
            ("g$lshzxetdK", "AK"),
            ("mKEl$", "$lKEm"),
            ("An", "An"),
            ("aKg", "gaK"),
            ("AaE", "AE"),
        ] {
            assert_eq!(parse(given.as_bytes()).map(text).as_deref(), Some(shown), "{given}");
        }
        assert_eq!(parse(b"Kq"), None);
        assert_eq!(parse(b"KEAnmaoc"), Some(KNOWN));
    }

    #[test]
    fn all_classes_are_those_of_arrays_too() {
        let selects = |text: &[u8]| parse(text).is_some_and(|bits| selects(bits, 'a'));
        assert!(selects(b"KA") && selects(b"Ka") && !selects(b"Kg$"));
    }
}
