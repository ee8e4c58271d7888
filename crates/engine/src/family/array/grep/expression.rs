//! Translates Redis' regular expression syntax (POSIX extended, plus the extensions of the TRE library) for the
//! `regex` crate, which matches in time linear in the text for any expression.
//!
//! Callers only test whether a text matches, so longest-match semantics and group numbering need not be preserved.

use std::fmt::Write as _;

use meridian_command::ReplyError;
use regex::bytes::{Regex, RegexBuilder};

use super::bracket::{self, Set, is_space, set_of};

/// The error message for an invalid expression, worded as in TRE.
pub(super) type Fault = &'static str;

pub(super) const MISSING_BRACKET: Fault = "Missing ']'";
pub(super) const UNKNOWN_CLASS: Fault = "Unknown character class name";
pub(super) const UNKNOWN_ELEMENT: Fault = "Unknown collating element";
pub(super) const WRONG_RANGE: Fault = "Invalid character range";
const MALFORMED: Fault = "Invalid regexp";
const MISSING_PARENTHESIS: Fault = "Missing ')'";
const MISSING_BRACE: Fault = "Missing '}'";
const NOTHING_ESCAPED: Fault = "Trailing backslash";
const NO_SUCH_GROUP: Fault = "Invalid back reference";
const WRONG_COUNT: Fault = "Invalid contents of {}";
const LARGE_COUNT: Fault = "Maximum repetition in {} larger than 255";
const REPEATED_OPERATOR: Fault = "Invalid use of repetition operators";
const TOO_LARGE: Fault = "Out of memory";

/// The maximum repetition count in `{}`.
const COUNT_MAX: u32 = 255;
/// The maximum nesting depth of groups.
const DEPTH_MAX: usize = 100;
/// The memory limit of a compiled expression, and separately of its DFA cache, in bytes.
const BYTES_MAX: usize = 2 << 20;
/// A character class that never matches, not even the empty string.
const NOTHING: &str = r"[^\x00-\xFF]";

/// Compiles a regular expression written in Redis' syntax.
///
/// # Errors
/// Fails if the expression is invalid or too large, or has a back reference, which cannot be matched in linear time.
pub(super) fn compile(text: &[u8], ignores_case: bool) -> Result<Regex, ReplyError> {
    let refuse = |fault: Fault| ReplyError::regular_expression(fault);
    let flags = Flags { ignores_case, by_line: false };
    let mut parser =
        Parser { text, at: 0, flags, open: 0, depth: 0, groups: 0, reference: None, out: String::new() };
    parser.alternatives().map_err(refuse)?;
    match parser.reference {
        Some(group) if group > parser.groups => return Err(refuse(NO_SUCH_GROUP)),
        Some(_) => return Err(ReplyError::GREP_BACK_REFERENCE),
        None => {}
    }
    let mut builder = RegexBuilder::new(&parser.out);
    builder.unicode(false).size_limit(BYTES_MAX).dfa_size_limit(BYTES_MAX);
    builder.build().map_err(|_| refuse(TOO_LARGE))
}

#[derive(Clone, Copy, Debug)]
struct Flags {
    ignores_case: bool,
    /// Multi-line mode: `^` and `$` match at line boundaries, and `.` does not match a newline.
    by_line: bool,
}

struct Parser<'t> {
    text: &'t [u8],
    at: usize,
    flags: Flags,
    /// The number of open parentheses.
    open: usize,
    /// The current nesting depth, including the implicit groups that an inline flag such as `(?i)` opens.
    depth: usize,
    groups: usize,
    /// The highest group number that a back reference names.
    reference: Option<usize>,
    out: String,
}

impl Parser<'_> {
    fn peek(&self) -> Option<u8> {
        self.text.get(self.at).copied()
    }

    fn take(&mut self) -> Option<u8> {
        let byte = self.peek()?;
        self.at += 1;
        Some(byte)
    }

    /// Consumes the next byte if it is `wanted`, and returns whether it was.
    fn takes(&mut self, wanted: u8) -> bool {
        let is_next = self.peek() == Some(wanted);
        self.at += usize::from(is_next);
        is_next
    }

    /// Translates alternatives up to the end of the text or the parenthesis that closes the current group.
    fn alternatives(&mut self) -> Result<(), Fault> {
        loop {
            while let Some(byte) = self.peek().filter(|byte| *byte != b'|') {
                if byte == b')' && self.open > 0 {
                    return Ok(());
                }
                let start = self.out.len();
                self.atom()?;
                self.repetitions(start)?;
            }
            if !self.takes(b'|') {
                return Ok(());
            }
            self.out.push('|');
        }
    }

    fn atom(&mut self) -> Result<(), Fault> {
        let Some(byte) = self.take() else { return Ok(()) };
        match byte {
            b'*' | b'+' | b'?' | b'{' => {
                // A repetition operator without an operand repeats the empty string.
                self.at -= 1;
                self.out.push_str("(?:)");
            }
            b'(' if self.takes(b'?') => return self.extension(),
            b'(' => {
                self.groups += 1;
                return self.group(true, self.flags);
            }
            b'[' => {
                let (set, length) = bracket::read(&self.text[self.at..], self.flags.ignores_case)?;
                self.at += length;
                self.set(&set);
            }
            b'\\' => return self.escape(),
            b'.' => self.out.push_str(if self.flags.by_line { r"[^\n]" } else { r"[\x00-\xFF]" }),
            b'^' => self.out.push_str(if self.flags.by_line { "(?m:^)" } else { r"(?:\A)" }),
            b'$' => self.out.push_str(if self.flags.by_line { "(?m:$)" } else { r"(?:\z)" }),
            byte => self.literal(byte),
        }
        Ok(())
    }

    /// Translates the contents of a group with the given flags. Without `has_parenthesis`, translates the rest of the
    /// enclosing group.
    fn group(&mut self, has_parenthesis: bool, flags: Flags) -> Result<(), Fault> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(TOO_LARGE);
        }
        let before = std::mem::replace(&mut self.flags, flags);
        self.open += usize::from(has_parenthesis);
        self.out.push_str("(?:");
        self.alternatives()?;
        if has_parenthesis && !self.takes(b')') {
            return Err(MISSING_PARENTHESIS);
        }
        self.out.push(')');
        self.open -= usize::from(has_parenthesis);
        self.flags = before;
        self.depth -= 1;
        Ok(())
    }

    /// Translates the text after `(?`: a group with flags `(?i-n:…)`, inline flags `(?i)` that apply to the rest of
    /// the enclosing group, or a comment `(?#…)`.
    fn extension(&mut self) -> Result<(), Fault> {
        let mut flags = self.flags;
        let mut on = true;
        loop {
            match self.take() {
                Some(b'i') => flags.ignores_case = on,
                Some(b'n') => flags.by_line = on,
                // These flags only select the preferred match, which does not affect whether the text matches.
                Some(b'r' | b'U') => {}
                Some(b'-') => on = false,
                Some(b':') => return self.group(true, flags),
                Some(b')') => return self.group(false, flags),
                Some(b'#') => {
                    let length =
                        self.text[self.at..].iter().position(|byte| *byte == b')').ok_or(MALFORMED)?;
                    self.at += length;
                }
                _ => return Err(MALFORMED),
            }
        }
    }

    /// Translates the escape sequence after a backslash.
    fn escape(&mut self) -> Result<(), Fault> {
        let is_word = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
        match self.take().ok_or(NOTHING_ESCAPED)? {
            b't' => self.exact(b'\t'),
            b'n' => self.exact(b'\n'),
            b'r' => self.exact(b'\r'),
            b'f' => self.exact(0x0c),
            b'a' => self.exact(0x07),
            b'e' => self.exact(0x1b),
            b'w' => self.set(&set_of(is_word)),
            b'W' => self.set(&set_of(|byte| !is_word(byte))),
            b's' => self.set(&set_of(is_space)),
            b'S' => self.set(&set_of(|byte| !is_space(byte))),
            b'd' => self.set(&set_of(|byte| byte.is_ascii_digit())),
            b'D' => self.set(&set_of(|byte| !byte.is_ascii_digit())),
            b'b' => self.out.push_str(r"(?:\b)"),
            b'B' => self.out.push_str(r"(?:\B)"),
            b'<' => self.out.push_str(r"(?:\b{start})"),
            b'>' => self.out.push_str(r"(?:\b{end})"),
            b'Q' => self.quoted(),
            b'x' => return self.hexadecimal(),
            digit @ b'0'..=b'9' => {
                self.reference = self.reference.max(Some(usize::from(digit - b'0')));
            }
            byte => self.exact(byte),
        }
        Ok(())
    }

    /// Translates `\Q…\E` as literal text. A repetition operator after it applies to the empty string.
    fn quoted(&mut self) {
        while let Some(byte) = self.take() {
            if byte == b'\\' && self.takes(b'E') {
                break;
            }
            self.literal(byte);
        }
        self.out.push_str("(?:)");
    }

    /// Translates a hexadecimal escape: `\x4f` or `\x{4f}`.
    fn hexadecimal(&mut self) -> Result<(), Fault> {
        let in_braces = self.takes(b'{');
        let digits_max = if in_braces { 8 } else { 2 };
        let mut value = 0_u32;
        for _ in 0..digits_max {
            let Some(digit) = self.peek().and_then(|byte| char::from(byte).to_digit(16)) else { break };
            value = value << 4 | digit;
            self.at += 1;
        }
        if in_braces && !self.takes(b'}') {
            return Err(MISSING_BRACE);
        }
        match u8::try_from(value) {
            Ok(byte) => self.exact(byte),
            Err(_) => self.out.push_str(NOTHING),
        }
        Ok(())
    }

    /// Translates the repetition operators after an atom, whose translation begins at offset `start` of the output.
    fn repetitions(&mut self, start: usize) -> Result<(), Fault> {
        let start = if self.out[start..].ends_with("(?:)") { self.out.len() - 4 } else { start };
        let mut is_repeated = false;
        while let Some(byte) = self.peek() {
            let operator = match byte {
                b'*' | b'+' | b'?' => {
                    self.at += 1;
                    char::from(byte).to_string()
                }
                b'{' => self.count()?,
                _ => break,
            };
            match self.peek() {
                // A lazy quantifier only prefers the shortest match, so it can be dropped.
                Some(b'?') => self.at += 1,
                Some(b'*' | b'+') => return Err(REPEATED_OPERATOR),
                _ => {}
            }
            if is_repeated {
                self.out.insert_str(start, "(?:");
                self.out.push(')');
            }
            self.out.push_str(&operator);
            is_repeated = true;
        }
        Ok(())
    }

    /// Translates a counted repetition: `{2}`, `{2,}`, `{,3}` or `{2,3}`.
    fn count(&mut self) -> Result<String, Fault> {
        self.at += 1;
        let start = self.at;
        let least = self.number();
        let has_comma = self.takes(b',');
        let most = if has_comma { self.number() } else { least };
        if most.is_some_and(|most| least.unwrap_or(0) > most) {
            return Err(WRONG_COUNT);
        }
        if least.max(most) > Some(COUNT_MAX) {
            return Err(LARGE_COUNT);
        }
        let is_empty = self.at == start;
        match self.take() {
            None => return Err(MISSING_BRACE),
            Some(b'}') if !is_empty => {}
            Some(_) => return Err(WRONG_COUNT),
        }
        let most = most.map_or_else(String::new, |most| most.to_string());
        Ok(format!("{{{},{most}}}", least.unwrap_or(0)))
    }

    fn number(&mut self) -> Option<u32> {
        let mut number = None;
        while let Some(digit) = self.peek().and_then(|byte| char::from(byte).to_digit(10)) {
            number = Some(number.unwrap_or(0_u32).saturating_mul(10).saturating_add(digit));
            self.at += 1;
        }
        number
    }

    /// Emits a literal byte. In case-insensitive mode, a letter matches both cases.
    fn literal(&mut self, byte: u8) {
        if self.flags.ignores_case && byte.is_ascii_alphabetic() {
            let letter = char::from(byte);
            self.out.extend(['[', letter.to_ascii_lowercase(), letter.to_ascii_uppercase(), ']']);
        } else {
            self.exact(byte);
        }
    }

    fn exact(&mut self, byte: u8) {
        if byte.is_ascii_alphanumeric() {
            self.out.push(char::from(byte));
        } else {
            write!(self.out, r"\x{byte:02X}").expect("a string takes everything");
        }
    }

    fn set(&mut self, set: &Set) {
        if !set.contains(&true) {
            self.out.push_str(NOTHING);
            return;
        }
        self.out.push('[');
        let mut at = 0;
        while let Some(first) = (at..set.len()).find(|byte| set[*byte]) {
            let end = (first..set.len()).find(|byte| !set[*byte]).unwrap_or(set.len());
            write!(self.out, r"\x{first:02X}-\x{:02X}", end - 1).expect("a string takes everything");
            at = end;
        }
        self.out.push(']');
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(expression: &str, ignores_case: bool, text: &str) -> bool {
        compile(expression.as_bytes(), ignores_case).expect(expression).is_match(text.as_bytes())
    }

    fn fault(expression: &str) -> String {
        compile(expression.as_bytes(), false).expect_err(expression).text().into_owned()
    }

    #[test]
    fn expressions_match_as_in_redis() {
        for (expression, yes, no) in [
            ("^.*[0-9]{3}$", &["foo123", "123"][..], &["foo12", "123a"][..]),
            ("^(foo|bar)$", &["foo", "bar"], &["foobar", "Foo"]),
            ("(foo|bar)$", &["xfoo"], &["foox"]),
            ("a|", &["", "b"], &[]),
            ("a{2,3}b", &["aab", "aaab"], &["ab"]),
            ("^a{,1}$", &["", "a"], &["aa"]),
            ("^a{2}{2}$", &["aaaa"], &["aa", "aaa"]),
            ("^(?:ab)+?c", &["ababc"], &["c"]),
            ("*a", &["a"], &["b"]),
            ("a)b", &["a)b"], &["ab"]),
            ("[]a]", &["]", "a"], &["b"]),
            ("^[^]a]$", &["b", "\n"], &["]", "a"]),
            (r"[\d]", &["\\", "d"], &["1"]),
            ("[[:alpha:]_-]", &["a", "_", "-"], &["1"]),
            (r"^\w+\s\S\d\D$", &["ab_ x1x"], &["ab x11"]),
            (r"\<new\>", &["a new day"], &["anew", "news"]),
            (r"\bnew\B", &["newest"], &["new"]),
            (r"^\x41\x{42}\t$", &["AB\t"], &["AB"]),
            (r"\x{100}", &[], &["A"]),
            (r"^\Qa.b*\E*$", &["a.b*"], &["axb*", "a.b**"]),
            ("^a(?i)b|c$", &["aB", "aC"], &["Ab", "c"]),
            ("(?i:a)b", &["Ab"], &["aB"]),
            ("a(?#comment)b", &["ab"], &["a"]),
            ("(?n)^b.$", &["a\nbc\nd"], &["a\nb\nd"]),
            ("^b", &[], &["a\nb"]),
            ("a.c", &["a\nc"], &["ac"]),
        ] {
            for text in yes {
                assert!(matches(expression, false, text), "{expression} and {text:?}");
            }
            for text in no {
                assert!(!matches(expression, false, text), "{expression} and {text:?}");
            }
        }
        assert!(matches("^foo[b-c][^x]$", true, "FOOBa") && !matches("^foo[b-c][^x]$", true, "FOOBX"));
        assert!(matches("é", false, "café") && compile(&[0xff], false).unwrap().is_match(&[1, 0xff]));
        assert!(matches(&"a".repeat(2048), false, &"a".repeat(2048)));
    }

    #[test]
    fn faults_are_those_of_redis() {
        for (expression, wanted) in [
            ("(", MISSING_PARENTHESIS),
            ("(a|b", MISSING_PARENTHESIS),
            ("[a", MISSING_BRACKET),
            ("[[:nope:]]", UNKNOWN_CLASS),
            ("[[.a.]]", UNKNOWN_ELEMENT),
            ("[b-a]", WRONG_RANGE),
            ("a{", MISSING_BRACE),
            ("a{2", MISSING_BRACE),
            ("a{}", WRONG_COUNT),
            ("a{3,2}", WRONG_COUNT),
            ("a{256}", LARGE_COUNT),
            ("a**", REPEATED_OPERATOR),
            ("a\\", NOTHING_ESCAPED),
            (r"a\1", NO_SUCH_GROUP),
            (r"\x{1", MISSING_BRACE),
            ("(?x)", MALFORMED),
            ("((((a{255}){255}){255}){255})", TOO_LARGE),
        ] {
            assert_eq!(
                fault(expression),
                format!("ERR invalid regular expression: {wanted}"),
                "{expression}"
            );
        }
        assert_eq!(fault(r"(a)\1"), ReplyError::GREP_BACK_REFERENCE.text());
        assert!(fault(&"(".repeat(2048)).ends_with(TOO_LARGE));
    }
}
