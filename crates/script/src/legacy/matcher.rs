//! A port of Lua 5.1's matcher (`lstrlib.c`) that counts its steps, and produces no results. Without
//! [`Feature::ScriptBounds`] it prices every search, because Lua's own matcher then counts nothing.

use meridian_command::Limit;
use meridian_topology::Feature;

use super::prices;
use crate::{budget::Budget, work};

/// The matcher's recursion limit, as in later versions of Lua.
const NESTED_MAX: usize = 200;

const CAPTURES_MAX: usize = 32;

/// The cost of one step of the port in a bounded run, in instructions.
const PORT_STEP: u64 = 3;

/// The port checks the kill flag once in this many steps.
const KILL_CHECK_STEPS: u64 = 1 << 16;

/// Whether the pattern is well-formed and simple enough.
pub(crate) fn is_valid(text: &[u8], pattern: &[u8], search: PatternSearch) -> bool {
    Matching::new(text, pattern, search, 0).is_valid()
}

/// Runs a search, and charges its steps.
///
/// # Errors
/// If they exceed the budget, or the error that `malformed` makes of Lua's message for the pattern.
pub(crate) fn charge(
    budget: &Budget,
    text: &[u8],
    pattern: &[u8],
    search: PatternSearch,
    malformed: impl FnOnce(&str) -> mlua::Error,
) -> mlua::Result<()> {
    // Every step is executed twice: here, and by Lua, which counts its own if the run is bounded.
    let (price, whole_price) =
        match (work::format().has(Feature::ScriptBounds), work::format().has(Feature::ScriptFullPrices)) {
            (true, _) => (PORT_STEP, PORT_STEP + 2),
            (false, true) => (2, 2),
            (false, false) => (1, 1),
        };
    let steps_max = budget.left() / whole_price;
    let counted = steps(text, pattern, search, steps_max.min(work::LONG)).or_else(|refusal| {
        if refusal != Refusal::Steps {
            return Err(refusal);
        }
        work::report_long();
        steps(text, pattern, search, steps_max)
    });
    match counted {
        Ok(steps) => budget.charge(steps * price),
        Err(Refusal::Steps) if work::is_killed() => Err(work::Over.into()),
        Err(Refusal::Steps) if work::format().has(Feature::ScriptBounds) => budget.charge(budget.left() + 1),
        // The counters overflow, so the command is charged almost nothing. Released entries depend on that.
        Err(Refusal::Steps) => budget.charge(u64::MAX),
        Err(Refusal::Pattern(text)) => Err(malformed(text)),
    }
}

/// The kind of search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PatternSearch {
    /// The first match from an offset on: `find` and `match`.
    First(usize),
    /// Every match, up to this many: `gsub`.
    Every(usize),
    /// Every match, with `^` as a literal instead of an anchor: `gmatch`.
    EveryPlain,
}

/// The reason why a search is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Refusal {
    /// The pattern is invalid or too complex, with Lua's error message.
    Pattern(&'static str),
    /// The search needs more steps than the script has left, or the script was killed.
    Steps,
}

/// Counts the steps of a search. A step is roughly one character comparison.
fn steps(text: &[u8], pattern: &[u8], search: PatternSearch, steps_max: u64) -> Result<u64, Refusal> {
    let mut matching = Matching::new(text, pattern, search, steps_max);
    let outcome = matching.search(search);
    if matches!(outcome, Err(Refusal::Pattern(_))) {
        prices::add_if_bounded((matching.steps * PORT_STEP) as usize);
    }
    outcome.map(|()| matching.steps)
}

#[derive(Clone, Copy)]
enum Capture {
    Open(usize),
    Closed(usize, usize),
    Position,
}

struct Matching<'t> {
    text: &'t [u8],
    /// The pattern ends at its first zero byte, as in Lua 5.1.
    pattern: &'t [u8],
    anchored: bool,
    captures: Vec<Capture>,
    nested: usize,
    steps: u64,
    steps_max: u64,
}

type CaptureEnd = Result<Option<usize>, Refusal>;

impl<'t> Matching<'t> {
    fn new(text: &'t [u8], pattern: &'t [u8], search: PatternSearch, steps_max: u64) -> Matching<'t> {
        let anchored = pattern.first() == Some(&b'^') && search != PatternSearch::EveryPlain;
        let pattern = &pattern[usize::from(anchored)..];
        Matching { text, pattern, anchored, captures: Vec::new(), nested: 0, steps: 0, steps_max }
    }

    /// Whether the pattern raises no error, whatever the text. Every match passes the items in the same order, so one
    /// pass over them decides that.
    fn is_valid(&self) -> bool {
        // Bit n is set while capture n is open.
        let mut open = 0_u64;
        let mut item = 0;
        let mut captures = 0;
        let mut nested = 1;
        while nested <= NESTED_MAX && captures <= CAPTURES_MAX {
            item = match (self.item(item), self.item(item + 1)) {
                (0, _) => return open == 0,
                (b'(', next) => {
                    open |= u64::from(next != b')') << captures;
                    (captures, nested) = (captures + 1, nested + 1);
                    item + 1 + usize::from(next == b')')
                }
                (b')', _) => {
                    let Some(innermost) = open.checked_ilog2() else { return false };
                    (open, nested) = (open ^ (1 << innermost), nested + 1);
                    item + 1
                }
                (b'%', b'b') if self.item(item + 2) != 0 && self.item(item + 3) != 0 => item + 4,
                (b'%', b'f') if self.item(item + 2) == b'[' => {
                    let Ok(behind) = self.class_end(item + 2) else { return false };
                    behind
                }
                (b'%', digit @ b'1'..=b'9')
                    if usize::from(digit - b'1') < captures && open & (1 << (digit - b'1')) == 0 =>
                {
                    item + 2
                }
                (b'%', b'b' | b'f' | b'0'..=b'9') => return false,
                _ => {
                    let Ok(behind) = self.class_end(item) else { return false };
                    let repeats = usize::from(matches!(self.item(behind), b'?' | b'*' | b'+' | b'-'));
                    nested += repeats;
                    behind + repeats
                }
            };
        }
        false
    }

    fn search(&mut self, search: PatternSearch) -> Result<(), Refusal> {
        let (mut at, most) = match search {
            PatternSearch::First(offset) => (offset.min(self.text.len()), 1),
            PatternSearch::Every(most) => (0, most),
            PatternSearch::EveryPlain => (0, usize::MAX),
        };
        let mut found = 0;
        while found < most {
            self.captures.clear();
            let end = self.matches(at, 0)?;
            let is_open = self.captures.iter().any(|capture| matches!(capture, Capture::Open(_)));
            if end.is_some() && is_open && !matches!(search, PatternSearch::Every(_)) {
                return Err(Refusal::Pattern("unfinished capture"));
            }
            found += usize::from(end.is_some());
            at = end.unwrap_or(at).max(at + usize::from(end.is_none_or(|end| end == at)));
            if at > self.text.len() || self.anchored {
                break;
            }
        }
        Ok(())
    }

    fn item(&self, at: usize) -> u8 {
        self.pattern.get(at).copied().unwrap_or(0)
    }

    fn step(&mut self, count: usize) -> Result<(), Refusal> {
        self.steps += count as u64;
        let is_killed = self.steps % KILL_CHECK_STEPS < count as u64 && work::is_killed();
        if self.steps > self.steps_max || is_killed { Err(Refusal::Steps) } else { Ok(()) }
    }

    /// Matches the pattern from offset `item` against the text from offset `at`. Returns the end of the match, if
    /// there is one.
    fn matches(&mut self, at: usize, item: usize) -> CaptureEnd {
        self.nested += 1;
        if self.nested > NESTED_MAX {
            work::exceed(Limit::Values);
            return Err(Refusal::Pattern("pattern too complex"));
        }
        let end = self.matches_here(at, item);
        self.nested -= 1;
        end
    }

    fn matches_here(&mut self, mut at: usize, mut item: usize) -> CaptureEnd {
        loop {
            self.step(1)?;
            match (self.item(item), self.item(item + 1)) {
                (0, _) => return Ok(Some(at)),
                (b'(', b')') => return self.capture(Capture::Position, at, item + 2),
                (b'(', _) => return self.capture(Capture::Open(at), at, item + 1),
                (b')', _) => return self.close(at, item + 1),
                (b'$', 0) => return Ok((at == self.text.len()).then_some(at)),
                (b'%', b'b') => {
                    let Some(end) = self.balanced(at, item + 2)? else { return Ok(None) };
                    (at, item) = (end, item + 4);
                }
                (b'%', b'f') => {
                    let Some(behind) = self.frontier(at, item + 2)? else { return Ok(None) };
                    item = behind;
                }
                (b'%', digit @ b'0'..=b'9') => {
                    let Some(end) = self.captured(at, digit)? else { return Ok(None) };
                    (at, item) = (end, item + 2);
                }
                _ => {
                    let behind = self.class_end(item)?;
                    let fits = self.fits(at, item, behind);
                    match self.item(behind) {
                        b'?' => {
                            if fits && let Some(end) = self.matches(at + 1, behind + 1)? {
                                return Ok(Some(end));
                            }
                            item = behind + 1;
                        }
                        b'*' => return self.most(at, item, behind),
                        b'+' => return if fits { self.most(at + 1, item, behind) } else { Ok(None) },
                        b'-' => return self.least(at, item, behind),
                        _ if fits => (at, item) = (at + 1, behind),
                        _ => return Ok(None),
                    }
                }
            }
        }
    }

    fn most(&mut self, at: usize, item: usize, behind: usize) -> CaptureEnd {
        let mut end = at;
        while self.fits(end, item, behind) {
            look_at_set(item, behind)?;
            self.step(1)?;
            end += 1;
        }
        for end in (at..=end).rev() {
            if let Some(end) = self.matches(end, behind + 1)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    fn least(&mut self, mut at: usize, item: usize, behind: usize) -> CaptureEnd {
        loop {
            if let Some(end) = self.matches(at, behind + 1)? {
                return Ok(Some(end));
            }
            if !self.fits(at, item, behind) {
                return Ok(None);
            }
            look_at_set(item, behind)?;
            at += 1;
        }
    }

    fn capture(&mut self, capture: Capture, at: usize, item: usize) -> CaptureEnd {
        if self.captures.len() >= CAPTURES_MAX {
            return Err(Refusal::Pattern("too many captures"));
        }
        self.captures.push(capture);
        let end = self.matches(at, item)?;
        if end.is_none() {
            self.captures.pop();
        }
        Ok(end)
    }

    fn close(&mut self, at: usize, item: usize) -> CaptureEnd {
        let open = self.captures.iter().rposition(|capture| matches!(capture, Capture::Open(_)));
        let open = open.ok_or(Refusal::Pattern("invalid pattern capture"))?;
        let before = self.captures[open];
        if let Capture::Open(start) = before {
            self.captures[open] = Capture::Closed(start, at);
        }
        let end = self.matches(at, item)?;
        if end.is_none() {
            self.captures[open] = before;
        }
        Ok(end)
    }

    fn captured(&mut self, at: usize, digit: u8) -> CaptureEnd {
        let capture = usize::from(digit).checked_sub(usize::from(b'1')).and_then(|n| self.captures.get(n));
        match capture {
            None | Some(Capture::Open(_)) => Err(Refusal::Pattern("invalid capture index")),
            Some(Capture::Position) => Ok(None),
            Some(&Capture::Closed(start, end)) => {
                self.step((end - start) / 16)?;
                Ok(self.text[at..].starts_with(&self.text[start..end]).then_some(at + end - start))
            }
        }
    }

    fn balanced(&mut self, at: usize, item: usize) -> CaptureEnd {
        let open = self.item(item);
        let close = self.item(item + 1);
        if open == 0 || close == 0 {
            return Err(Refusal::Pattern("unbalanced pattern"));
        }
        if self.text.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut depth = 1;
        for end in at + 1..self.text.len() {
            self.step(1)?;
            if self.text[end] == close {
                depth -= 1;
                if depth == 0 {
                    return Ok(Some(end + 1));
                }
            } else if self.text[end] == open {
                depth += 1;
            }
        }
        Ok(None)
    }

    /// Matches a frontier (`%f[set]`) at `at`. Returns the pattern offset after the set if it matches.
    fn frontier(&mut self, at: usize, item: usize) -> CaptureEnd {
        if self.item(item) != b'[' {
            return Err(Refusal::Pattern("missing '[' after '%f' in pattern"));
        }
        let behind = self.class_end(item)?;
        let byte = |at: Option<usize>| at.and_then(|at| self.text.get(at)).copied().unwrap_or(0);
        let before = byte(at.checked_sub(1));
        let here = byte(Some(at));
        let is_here = !self.in_set(before, item, behind - 1) && self.in_set(here, item, behind - 1);
        Ok(is_here.then_some(behind))
    }

    /// The pattern offset after the character class that starts at `item`.
    fn class_end(&self, item: usize) -> Result<usize, Refusal> {
        match self.item(item) {
            b'%' if self.item(item + 1) == 0 => Err(Refusal::Pattern("malformed pattern (ends with '%')")),
            b'%' => Ok(item + 2),
            b'[' => {
                let mut at = item + 1 + usize::from(self.item(item + 1) == b'^');
                loop {
                    let here = self.item(at);
                    if here == 0 {
                        return Err(Refusal::Pattern("malformed pattern (missing ']')"));
                    }
                    at += 1 + usize::from(here == b'%' && self.item(at + 1) != 0);
                    if self.item(at) == b']' {
                        look_at_set(item, at)?;
                        return Ok(at + 1);
                    }
                }
            }
            _ => Ok(item + 1),
        }
    }

    /// Whether the character at `at` belongs to the class at the pattern offsets `item..behind`.
    fn fits(&self, at: usize, item: usize, behind: usize) -> bool {
        let Some(&byte) = self.text.get(at) else { return false };
        match self.item(item) {
            b'.' => true,
            b'%' => is_of(byte, self.item(item + 1)),
            b'[' => self.in_set(byte, item, behind - 1),
            other => other == byte,
        }
    }

    /// Whether the set that starts at `item` contains `byte`. `last` is the offset of its closing bracket.
    fn in_set(&self, byte: u8, item: usize, last: usize) -> bool {
        let inverted = self.item(item + 1) == b'^';
        let mut at = item + 1 + usize::from(inverted);
        while at < last {
            if self.item(at) == b'%' {
                at += 1;
                if is_of(byte, self.item(at)) {
                    return !inverted;
                }
            } else if self.item(at + 1) == b'-' && at + 2 < last {
                at += 2;
                if (self.item(at - 2)..=self.item(at)).contains(&byte) {
                    return !inverted;
                }
            } else if self.item(at) == byte {
                return !inverted;
            }
            at += 1;
        }
        inverted
    }
}

/// Charges for scanning a long character set, whose length the step count ignores.
fn look_at_set(item: usize, behind: usize) -> Result<(), Refusal> {
    let length = behind - item;
    if length > 8 { work::spend(length / 2).map_err(|_| Refusal::Steps) } else { Ok(()) }
}

/// Whether a character belongs to a class such as `%a`.
fn is_of(byte: u8, class: u8) -> bool {
    let is = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b'\t'..=b'\r' | b' '),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    is != class.is_ascii_uppercase()
}

#[cfg(test)]
mod tests {
    use mlua::{Function, Lua, Value};

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn steps_and_depth_have_limits() {
        let text = vec![b'a'; 3000];
        assert_eq!(steps(&text, b"a*a*a*a*b", PatternSearch::First(0), 1_000_000), Err(Refusal::Steps));
        let nested = Err(Refusal::Pattern("pattern too complex"));
        assert_eq!(steps(&text, &b"a?".repeat(1000), PatternSearch::First(0), 1_000_000), nested);
        assert!(steps(&text, b"^a+$", PatternSearch::First(0), 1_000_000).is_ok_and(|steps| steps < 7000));
    }

    #[test]
    fn a_pattern_is_valid_unless_a_search_can_reach_a_fault_in_it() {
        let is_valid =
            |pattern: &str| Matching::new(b"", pattern.as_bytes(), PatternSearch::First(0), 0).is_valid();
        let deepest = "a?".repeat(NESTED_MAX - 1);
        let most_captures = "()".repeat(CAPTURES_MAX);
        for valid in ["", "^(a(b))%2%1$", "%b()%f[%w]", "[]%]]-", "()%1", "a\0(", &deepest, &most_captures] {
            assert!(is_valid(valid), "{valid}");
        }
        let too_deep = deepest.clone() + "a?";
        let too_many = most_captures.clone() + "()";
        for invalid in
            ["x%", "x[a", "x(", "x)", "x%b(", "x%fa", "x%f[", "(x%1)", "x%1", "x%0", &too_deep, &too_many]
        {
            assert!(!is_valid(invalid), "{invalid}");
        }
        let search = |pattern: &str| steps(&[b'a'; 300], pattern.as_bytes(), PatternSearch::First(0), 10_000);
        assert!(search(&deepest).is_ok() && search(&too_deep).is_err());
    }

    #[test]
    fn lua_and_the_port_have_the_same_classes() {
        let lua = Lua::new();
        let code = "return function(byte, class) return string.char(byte):find('[%' .. string.char(class) .. ']') ~= nil end";
        let in_lua: Function = lua.load(code).eval().unwrap();
        for (byte, class) in (0..=255).flat_map(|byte| (1..=255).map(move |class| (byte, class))) {
            assert_eq!(in_lua.call::<bool>((byte, class)).unwrap(), is_of(byte, class), "{byte} in {class}");
        }
    }

    proptest! {
        /// The port finds the same matches as Lua, and rejects the same patterns.
        #[test]
        fn matches_as_lua_does(
            text in "[ab(1. ]{0,12}", pattern in "([ab.1]|%[ab1dfswW%]|[*+?-]|[()^$]|\\[[a^]?[b1-]{1,3}\\]){0,8}",
        ) {
            let lua = Lua::new();
            let find: Function = lua.load("return function(s, p) return pcall(string.match, s, '()' .. p .. '()') end").eval().unwrap();
            let (done, start, end): (bool, Value, Value) = find.call((text.as_str(), pattern.as_str())).unwrap();
            let whole = format!("(){pattern}()");
            let mut matching = Matching::new(text.as_bytes(), whole.as_bytes(), PatternSearch::First(0), 10_000_000);
            prop_assert!(done || !matching.is_valid());
            let found = (0..=text.len()).find_map(|at| {
                matching.captures.clear();
                matching.matches(at, 0).map(|end| end.map(|end| (at, end))).transpose()
            });
            match found {
                None => prop_assert!(done && start.is_nil()),
                Some(Err(refusal)) => prop_assert!(!done, "{refusal:?}"),
                // Lua reports an unfinished capture only after the match.
                Some(Ok(_)) if matching.captures.iter().any(|capture| matches!(capture, Capture::Open(_))) => {
                    prop_assert!(!done);
                }
                Some(Ok((at, _))) => prop_assert!(done && start.as_integer() == Some(at as i64 + 1), "{end:?}"),
            }
        }
    }
}
