//! Matches Redis' glob patterns, for KEYS, SCAN, CONFIG GET, COMMAND LIST and subscriptions.
//!
//! `*` matches any sequence, `?` one byte, `[a-c]` and `[^a-c]` one byte by a set, and `\x` the literal byte.
//! Malformed patterns match as in Redis: an unclosed set extends to the end of the pattern, and a trailing `\` is a
//! literal.
//!
//! Matching backtracks only to the last `*`, so it takes at most pattern length × text length steps. A client may
//! control both, so matching counts its steps and stops at a limit.

/// Redis gives up after this many stars, to guard against patterns that would never finish. A pattern with more
/// therefore matches nothing here either.
const STARS_MAX: usize = 1000;

/// The step budget for the patterns of one command or message outside a shard: about 10 ms.
const STEPS_MAX: u64 = 4_000_000;

/// The remaining step budget for matching. A step examines one byte of a pattern, and takes a few nanoseconds.
#[derive(Clone, Copy, Debug)]
pub struct Steps(pub u64);

impl Default for Steps {
    fn default() -> Steps {
        Steps(STEPS_MAX)
    }
}

impl Steps {
    /// Whether all of `text` matches `pattern`. `nocase` ignores ASCII case. Returns false if the budget runs out.
    pub fn glob(&mut self, pattern: &[u8], text: &[u8], nocase: bool) -> bool {
        // A local counter can stay in a register.
        let mut steps = self.0;
        let is_match = matches(pattern, text, nocase, &mut steps);
        self.0 = steps;
        is_match
    }

    /// Whether two strings are equal, at the cost of one step. Returns false if the budget runs out.
    pub fn equal(&mut self, one: &[u8], other: &[u8]) -> bool {
        self.0 = self.0.saturating_sub(1);
        self.0 > 0 && one == other
    }

    /// The budget for checking a call of `words` words against a user's ACL patterns.
    pub fn for_call(words: usize) -> Steps {
        Steps(STEPS_MAX + 16 * words as u64)
    }

    /// The budget for `count` ordinary matches and a few expensive ones.
    pub fn for_patterns(count: usize) -> Steps {
        Steps(STEPS_MAX + 128 * count as u64)
    }

    /// Whether the budget has run out, so that a match may have been missed.
    pub fn is_exhausted(self) -> bool {
        self.0 == 0
    }
}

/// [`Steps::glob`] for one text, with the default number of steps.
pub fn glob_match(pattern: &[u8], text: &[u8], nocase: bool) -> bool {
    Steps::default().glob(pattern, text, nocase)
}

fn matches(pattern: &[u8], text: &[u8], nocase: bool, steps: &mut u64) -> bool {
    *steps = steps.saturating_sub(1);
    if text.is_empty() {
        // As in Redis, not even `*` matches an empty text. KEYS and SCAN special-case a lone star instead.
        return pattern.is_empty();
    }
    // The offsets in the pattern and in the text.
    let mut element = 0;
    let mut next = 0;
    // The backtracking point: the element after the last star, and the byte at which it was last tried.
    let mut retry_element = 0;
    let mut retry_next = text.len();
    let mut stars = 0;
    while *steps > 1 {
        *steps -= 1;
        // The length of the element, if it matches.
        let length = match (pattern.get(element), text.get(next)) {
            (Some(b'*'), byte) => {
                element += 1;
                // A trailing star matches the rest of the text.
                let Some(following) = pattern.get(element) else { return true };
                // Consecutive stars count as one. A star with no text left does not count.
                stars += usize::from(*following != b'*' && byte.is_some());
                if stars > STARS_MAX {
                    return false;
                }
                (retry_element, retry_next) = (element, next);
                continue;
            }
            (None, None) => return true,
            (None, _) | (_, None) => None,
            (Some(b'?'), _) => Some(1),
            (Some(b'['), Some(byte)) => match_set(&pattern[element + 1..], *byte, nocase, steps)
                .map(|rest| pattern.len() - element - rest.len()),
            (Some(b'\\'), Some(byte)) if element + 1 < pattern.len() => {
                same(pattern[element + 1], *byte, nocase).then_some(2)
            }
            (Some(literal), Some(byte)) => same(*literal, *byte, nocase).then_some(1),
        };
        if let Some(length) = length {
            (element, next) = (element + length, next + 1);
        } else if retry_next < text.len() {
            retry_next += 1;
            (element, next) = (retry_element, retry_next);
        } else {
            return false;
        }
    }
    *steps = 0;
    false
}

/// Matches `byte` against the set that starts after a `[`. Returns the rest of the pattern on a match.
fn match_set<'p>(set: &'p [u8], byte: u8, nocase: bool, steps: &mut u64) -> Option<&'p [u8]> {
    let (negated, mut rest) = match set {
        [b'^', rest @ ..] => (true, rest),
        rest => (false, rest),
    };
    let mut found = false;
    loop {
        *steps = steps.checked_sub(1)?;
        rest = match rest {
            [b'\\', literal, after @ ..] => {
                // In Redis, an escaped byte in a set is always compared case-sensitively.
                found |= *literal == byte;
                after
            }
            [b']', after @ ..] => {
                rest = after;
                break;
            }
            [] => break,
            [from, b'-', to, after @ ..] => {
                found |= in_range(*from, *to, byte, nocase);
                after
            }
            [literal, after @ ..] => {
                found |= same(*literal, byte, nocase);
                after
            }
        };
    }
    (found != negated).then_some(rest)
}

fn in_range(from: u8, to: u8, byte: u8, nocase: bool) -> bool {
    let fold = |byte: u8| if nocase { byte.to_ascii_lowercase() } else { byte };
    let (from, to) = if from > to { (to, from) } else { (from, to) };
    (fold(from)..=fold(to)).contains(&fold(byte))
}

fn same(one: u8, other: u8, nocase: bool) -> bool {
    one == other || nocase && one.eq_ignore_ascii_case(&other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quadratic_match_stops_at_the_limit() {
        let pattern = format!("*{}b", "a".repeat(200_000));
        let text = "a".repeat(400_000);
        let mut steps = Steps::default();
        assert!(!steps.glob(pattern.as_bytes(), text.as_bytes(), false) && steps.is_exhausted());
        let mut steps = Steps(10);
        assert!(steps.glob(b"aa*", text.as_bytes(), false) && !steps.is_exhausted());
    }

    #[test]
    fn the_steps_are_those_that_replicas_of_earlier_releases_count() {
        for (pattern, text, expected) in [
            ("a", "", 1),
            ("abc", "abc", 5),
            ("abc", "axc", 3),
            ("a*", "abc", 3),
            ("**?c", "abc", 8),
            ("*aab", "aaaaa", 17),
            ("*[^a-c\\x]d", "axyd", 16),
            ("a\\*\\", "a*\\", 5),
            ("a*b*c", "a-b-b", 9),
        ] {
            let mut steps = Steps(1000);
            steps.glob(pattern.as_bytes(), text.as_bytes(), false);
            assert_eq!(1000 - steps.0, expected, "{pattern} {text}");
        }
    }

    fn matches(pattern: &str, text: &str) -> bool {
        glob_match(pattern.as_bytes(), text.as_bytes(), false)
    }

    #[test]
    fn every_element_matches() {
        for (pattern, text) in [
            ("", ""),
            ("**", "abc"),
            ("h?llo", "hello"),
            ("h*llo", "heeeello"),
            ("h[ae]llo", "hallo"),
            ("h[^e]llo", "hallo"),
            ("h[a-c]llo", "hbllo"),
            ("h[c-a]llo", "hbllo"),
            ("a\\*b", "a*b"),
            ("[\\]]", "]"),
            ("a*b*c", "a-b-b-c"),
            ("[abc", "b"),
            ("\\", "\\"),
            ("[a-", "-"),
            // This is a range from `a` to `]` in an unclosed set.
            ("[a-]", "_"),
        ] {
            assert!(matches(pattern, text), "{pattern} {text}");
        }
        for (pattern, text) in [
            ("", "a"),
            ("?", ""),
            ("*", ""),
            ("h[^e]llo", "hello"),
            ("a\\*b", "axb"),
            ("a*b", "abc"),
            ("[]", "a"),
            ("abc", "ab"),
        ] {
            assert!(!matches(pattern, text), "{pattern} {text}");
        }
        assert!(glob_match(b"HEL[L-M]O*", b"hello", true));
    }

    #[test]
    fn behind_a_thousand_stars_nothing_matches() {
        let text = "a".repeat(2000);
        assert!(matches(&"*?".repeat(1000), &text));
        assert!(!matches(&"*?".repeat(1001), &text));
        assert!(matches(&("*?".repeat(1000) + "**"), &text));
        assert!(matches(&("*".repeat(5000) + "?"), &text));
        assert!(matches(&"?".repeat(2000), &text));
        assert!(!matches(&"?*".repeat(1002), &text));
    }

    #[test]
    fn many_stars_take_no_exponential_time() {
        let pattern = "a*".repeat(200) + "b";
        assert!(!matches(&pattern, &"a".repeat(10_000)));
    }
}
