//! Converts between the letters of `notify-keyspace-events` and a bit mask.

/// Publish to `__keyspace@N__:KEY`.
pub const KEYSPACE: i64 = 1;
/// Publish to `__keyevent@N__:EVENT`.
pub const KEYEVENT: i64 = 1 << 1;
/// Publish an event with its fields or members to `__subkeyspace@N__:KEY`.
pub const SUBKEYSPACE: i64 = 1 << 18;
/// Publish a key with its fields or members to `__subkeyevent@N__:EVENT`.
pub const SUBKEYEVENT: i64 = 1 << 19;
/// Publish an event to `__subkeyspaceitem@N__:KEY\nSUBKEY`, for each field or member.
pub const SUBKEYSPACE_ITEM: i64 = 1 << 20;
/// Publish the fields or members to `__subkeyspaceevent@N__:EVENT|KEY`.
pub const SUBKEYSPACE_EVENT: i64 = 1 << 21;
/// The channels that name fields or members.
pub const SUBKEY_CHANNELS: i64 = SUBKEYSPACE | SUBKEYEVENT | SUBKEYSPACE_ITEM | SUBKEYSPACE_EVENT;

/// The class letters that `A` expands to, in display order. Their bits follow the two above.
const ALL: &str = "g$lshzxetd";
/// The classes whose bits `A` does not set. `A` still selects [`ARRAYS`].
const OTHERS: &str = "nmaocb";
/// The class of array events. It is newer than `A`, so a stored `A` lacks its bit.
pub(super) const ARRAYS: u8 = b'a';
/// The classes for overwritten keys and for keys whose type changes.
pub(super) const REPLACED: [u8; 2] = *b"oc";
/// The letters of [`SUBKEY_CHANNELS`], and that of Redis' compressed bitmaps, which selects nothing here.
pub(super) const NEWEST: [u8; 5] = *b"STIVb";

/// The error message for an unknown class letter.
pub const UNKNOWN_CLASS: &str = "Invalid event class character. Use 'Ag$lshzxeKEtmdn'.";

/// The mask of all valid bits.
pub const KNOWN: i64 = (1 << (2 + ALL.len() + OTHERS.len())) - 1 + SUBKEY_CHANNELS;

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
            'S' => SUBKEYSPACE,
            'T' => SUBKEYEVENT,
            'I' => SUBKEYSPACE_ITEM,
            'V' => SUBKEYSPACE_EVENT,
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
        text.extend(ALL.chars().chain(['b', char::from(ARRAYS)]).filter(|letter| bits & class(*letter) != 0));
    }
    for (letter, bit) in [
        ('n', class('n')),
        ('o', class('o')),
        ('c', class('c')),
        ('K', KEYSPACE),
        ('E', KEYEVENT),
        ('m', class('m')),
        ('S', SUBKEYSPACE),
        ('T', SUBKEYEVENT),
        ('I', SUBKEYSPACE_ITEM),
        ('V', SUBKEYSPACE_EVENT),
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
            ("VhISTK", "hKSTIV"),
        ] {
            assert_eq!(parse(given.as_bytes()).map(text).as_deref(), Some(shown), "{given}");
        }
        assert_eq!(parse(b"Kq"), None);
        assert_eq!(parse(b"KEAnmaocbSTIV"), Some(KNOWN));
    }

    #[test]
    fn all_classes_are_those_of_arrays_too() {
        let selects = |text: &[u8]| parse(text).is_some_and(|bits| selects(bits, 'a'));
        assert!(selects(b"KA") && selects(b"Ka") && !selects(b"Kg$"));
    }
}
