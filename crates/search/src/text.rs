//! Splits text into words, and reduces them to lower case and to their stems.

use std::panic::catch_unwind;

use icu_properties::{
    CodePointMapData,
    props::{GeneralCategory, GeneralCategoryGroup},
};
use rust_stemmers::{Algorithm, Stemmer};

/// A longer word is its own stem.
const STEMMED_BYTES_MAX: usize = 128;

pub(crate) const STOP_WORDS: &str = "a an and are as at be but by for if in into is it no not of on or such that the their \
                                     then there these they this to was will with";

pub(crate) const LANGUAGES: &[(&str, Algorithm)] = &[
    ("arabic", Algorithm::Arabic),
    ("danish", Algorithm::Danish),
    ("dutch", Algorithm::Dutch),
    ("english", Algorithm::English),
    ("finnish", Algorithm::Finnish),
    ("french", Algorithm::French),
    ("german", Algorithm::German),
    ("greek", Algorithm::Greek),
    ("hungarian", Algorithm::Hungarian),
    ("italian", Algorithm::Italian),
    ("norwegian", Algorithm::Norwegian),
    ("portuguese", Algorithm::Portuguese),
    ("romanian", Algorithm::Romanian),
    ("russian", Algorithm::Russian),
    ("spanish", Algorithm::Spanish),
    ("swedish", Algorithm::Swedish),
    ("tamil", Algorithm::Tamil),
    ("turkish", Algorithm::Turkish),
];

/// Whether a byte belongs to a word without a backslash before it, unless it is part of a [separator](separator_bytes).
pub(crate) fn is_letter(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

/// The length of the character that begins a text, if it is punctuation or a space outside of ASCII.
#[inline]
fn separator_bytes(text: &[u8]) -> Option<usize> {
    const SEPARATORS: GeneralCategoryGroup = GeneralCategoryGroup::Punctuation
        .union(GeneralCategoryGroup::Separator)
        .union(GeneralCategoryGroup::Control);
    let length = Some(text.first()?.leading_ones() as usize).filter(|length| *length > 1)?;
    let character = str::from_utf8(text.get(..length)?).ok()?.chars().next()?;
    // Unicode files the two spaces without a width under formatting.
    let separates = matches!(character, '\u{200B}' | '\u{FEFF}')
        || SEPARATORS.contains(CodePointMapData::<GeneralCategory>::new().get(character));
    separates.then_some(length)
}

/// The parts of a query's word between its separators outside of ASCII, including empty ones.
pub(crate) fn pieces(word: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = Some(word);
    std::iter::from_fn(move || {
        let text = rest?;
        let found = (0..text.len()).find_map(|at| Some((at, separator_bytes(&text[at..])?)));
        rest = found.map(|(at, length)| &text[at + length..]);
        Some(found.map_or(text, |(at, _)| &text[..at]))
    })
}

/// Converts a text to lower case, letter by letter, so that a prefix stays one.
pub(crate) fn fold(text: &mut Vec<u8>) {
    text.make_ascii_lowercase();
    if !text.is_ascii()
        && let Ok(valid) = str::from_utf8(text)
    {
        // Both lower-case forms of sigma have one capital.
        let lower =
            valid.chars().flat_map(char::to_lowercase).map(|letter| if letter == 'ς' { 'σ' } else { letter });
        *text = lower.collect::<String>().into_bytes();
    }
}

pub(crate) fn folded(text: &[u8]) -> Vec<u8> {
    let mut text = text.to_vec();
    fold(&mut text);
    text
}

/// Calls `each` with the words of a text, in lower case.
pub(crate) fn split(text: &[u8], mut each: impl FnMut(&[u8])) {
    let mut word = Vec::new();
    let mut rest = text;
    loop {
        let skipped = match (separator_bytes(rest), rest) {
            (Some(length), _) => length,
            (None, [b'\\', byte, later @ ..]) if byte.is_ascii() => {
                word.push(*byte);
                rest = later;
                continue;
            }
            (None, [byte, later @ ..]) if is_letter(*byte) || *byte == b'\\' => {
                word.extend(is_letter(*byte).then_some(*byte));
                rest = later;
                continue;
            }
            (None, _) => 1,
        };
        if !word.is_empty() {
            fold(&mut word);
            each(&word);
            word.clear();
        }
        let Some(later) = rest.get(skipped..) else { return };
        rest = later;
    }
}

/// A word on which the library panics is its own stem, or one document would fail every build of its index.
pub(crate) fn stem(word: &[u8], language: Algorithm) -> Vec<u8> {
    let text = str::from_utf8(word).ok().filter(|text| text.len() <= STEMMED_BYTES_MAX);
    let stem = text.and_then(|text| catch_unwind(|| Stemmer::create(language).stem(text)).ok());
    stem.map_or_else(|| word.to_vec(), |stem| stem.into_owned().into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_final_sigma_equals_its_capital() {
        assert_eq!(folded("ΟΔΟΣ".as_bytes()), folded("οδος".as_bytes()));
    }

    #[test]
    fn words_end_at_the_punctuation_and_the_spaces_of_unicode() {
        let mut words = Vec::new();
        let text = "“Refund” l’école—20\u{a0}€ ¿dónde…\u{200b}«книга» كتاب، हिन्दी। a\\.b\\’c 好。🙂";
        split(text.as_bytes(), |word| words.push(String::from_utf8_lossy(word).into_owned()));
        assert_eq!(words.join(" "), "refund l école 20 € dónde книга كتاب हिन्दी a.b c 好 🙂");
    }

    #[test]
    fn a_greek_word_with_a_short_suffix_has_a_stem() {
        assert_eq!(stem("αντιθετε".as_bytes(), Algorithm::Greek), "αντιθετ".as_bytes());
    }
}
