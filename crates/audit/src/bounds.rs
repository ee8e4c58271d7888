//! Bounds the size of a record, and removes the credentials in its URLs. The writer applies this to every record.

use crate::{AuditOutcome, Event};

/// The most bytes that each field takes in a record, with its JSON escapes.
const USER_BYTES: usize = 128;
const WORD_BYTES: usize = 80;
const ERROR_BYTES: usize = 256;
const NAME_BYTES: usize = 256;
const ALL_NAMES_BYTES: usize = 576;
/// An upper bound of the size of a record without its variable strings, in bytes.
const FIXED_BYTES: usize = 272;
/// The size of the field `uncertain`. It shortens the error.
const UNCERTAIN_BYTES: usize = r#","uncertain":true"#.len();
/// Ends a text that was cut.
const CUT: char = '…';

impl Event {
    /// Cuts the texts to their limits. The names that do not fit are replaced by their number.
    pub(crate) fn bound(&mut self) {
        cut(&mut self.user, USER_BYTES);
        for word in [&mut self.from, &mut self.database, &mut self.command] {
            cut(word, WORD_BYTES);
        }
        if let AuditOutcome::Failed(error) = &mut self.result {
            hide_userinfo(error);
            cut(error, ERROR_BYTES - usize::from(self.uncertain) * UNCERTAIN_BYTES);
        }
        let mut bytes = 0;
        let is_too_much = |name: &mut String| {
            hide_userinfo(name);
            cut(name, NAME_BYTES);
            bytes += listed_bytes(name);
            bytes > ALL_NAMES_BYTES
        };
        if let Some(kept) = self.names.iter_mut().position(is_too_much) {
            let more = self.names.drain(kept..).count();
            self.names.push(format!("({more} more)"));
        }
    }

    /// An upper bound of the size of this event's plain record in bytes, if its texts are within their limits.
    pub(crate) fn size(&self) -> usize {
        let error = if let AuditOutcome::Failed(error) = &self.result { escaped_bytes(error) } else { 0 };
        let words = [&self.user, &self.from, &self.database, &self.command].map(|word| escaped_bytes(word));
        let names: usize = self.names.iter().map(|name| listed_bytes(name)).sum();
        FIXED_BYTES
            + words.iter().sum::<usize>()
            + names
            + error
            + usize::from(self.uncertain) * UNCERTAIN_BYTES
    }
}

fn escaped_char_bytes(character: char) -> usize {
    match character {
        '\0'..' ' => 6,
        '"' | '\\' => 2,
        other => other.len_utf8(),
    }
}

fn escaped_bytes(text: &str) -> usize {
    text.chars().map(escaped_char_bytes).sum()
}

/// The size of a name with its quotes and its comma.
fn listed_bytes(name: &str) -> usize {
    escaped_bytes(name) + 3
}

fn cut(text: &mut String, limit: usize) {
    if escaped_bytes(text) <= limit {
        return;
    }
    let mut bytes = CUT.len_utf8();
    let fits = |character: &char| {
        bytes += escaped_char_bytes(*character);
        bytes <= limit
    };
    *text = text.chars().take_while(fits).chain([CUT]).collect();
}

/// Hides the text between `://` and the last `@` of each word. A secret may contain slashes, so they end nothing.
fn hide_userinfo(text: &mut String) {
    if !text.contains('@') {
        return;
    }
    let hidden = |word: &str| {
        let (scheme, rest) = word.split_once("://")?;
        Some(format!("{scheme}://(hidden)@{}", rest.rsplit_once('@')?.1))
    };
    *text = text.split_inclusive(' ').map(|word| hidden(word).unwrap_or_else(|| word.to_owned())).collect();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chain::{ChainLink, LineKind};

    #[test]
    fn a_record_has_at_most_1500_bytes() {
        for (letter, length) in [("\x01", 5000), ("\"", 5000), ("ß", 5000), ("a", 196), ("a", 0)] {
            let text = letter.repeat(length);
            let mut event = Event {
                user: text.clone(),
                from: text.clone(),
                via: "signal",
                database: text.clone(),
                command: text.clone(),
                names: vec![text.clone(); 1000],
                allowed: false,
                result: AuditOutcome::Failed(text),
                uncertain: letter == "a",
            };
            event.bound();
            assert_eq!(event.names.last().unwrap(), &format!("({} more)", 1001 - event.names.len()));
            let size = event.size();
            let mut link = ChainLink::default();
            link.number = u64::MAX - 1;
            let mut line = Vec::new();
            link.append(0, &LineKind::Event(event), None, &mut line).unwrap();
            assert!(line.len() <= size && size <= 1500, "{} of {size} bytes", line.len());
        }
    }

    #[test]
    fn credentials_in_urls_are_hidden() {
        let names = vec!["s3://KEY:SE/CR@ET@bucket/a".to_owned(), "ann@example.org".to_owned()];
        let mut event =
            Event { names, ..Event::default() }.ended(Some("\"s3://K:S@b\" is no URL".to_owned()));
        event.bound();
        assert_eq!(event.names, ["s3://(hidden)@bucket/a", "ann@example.org"]);
        assert_eq!(event.result, AuditOutcome::Failed("\"s3://(hidden)@b\" is no URL".to_owned()));
    }
}
