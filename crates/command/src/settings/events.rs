//! The letters of `notify-keyspace-events`, as bits.

/// Publish to `__keyspace@N__:KEY`.
pub const KEYSPACE: i64 = 1;
/// Publish to `__keyevent@N__:EVENT`.
pub const KEYEVENT: i64 = 1 << 1;

/// Letters of classes that `A` stands for, in the order in which they are shown; their bits follow those above.
const ALL: &str = "g$lshzxetd";
/// Those that have no place among its bits. `A` stands for [`ARRAYS`] all the same.
const OTHERS: &str = "nmaoc";
/// The class of arrays. It came later than `A`, so whoever has that in their settings has no bit of this one.
pub(super) const ARRAYS: u8 = b'a';
/// The classes of keys that are overwritten, and that change their type.
pub(super) const REPLACED: [u8; 2] = *b"oc";

/// What is said of a text with a letter that means nothing.
pub const UNKNOWN_CLASS: &str = "Invalid event class character. Use 'Ag$lshzxeKEtmdn'.";

/// All bits that mean something.
pub const KNOWN: i64 = (1 << (2 + ALL.len() + OTHERS.len())) - 1;

/// The bit of a class by its letter; 0 if there is none.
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

/// The bits of a text; `None` if a letter means nothing.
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

/// The text of bits, in Redis' order.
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
