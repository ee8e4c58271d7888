//! Splits text into words, and reduces them to lower case and to their stems.

use std::panic::catch_unwind;

use rust_stemmers::{Algorithm, Stemmer};

/// A longer word is its own stem.
const STEMMED_BYTES_MAX: usize = 128;

pub(crate) const STOP_WORDS: &str = "a an and are as at be but by for if in into is it no not of on or such that the their \
                                     then there these they this to was will with";

/// Without Greek, whose stemmer panics on ordinary words such as αντιθετε.
pub(crate) const LANGUAGES: &[(&str, Algorithm)] = &[
    ("arabic", Algorithm::Arabic),
    ("danish", Algorithm::Danish),
    ("dutch", Algorithm::Dutch),
    ("english", Algorithm::English),
    ("finnish", Algorithm::Finnish),
    ("french", Algorithm::French),
    ("german", Algorithm::German),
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

/// Whether a byte belongs to a word without a backslash before it.
pub(crate) fn is_letter(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

/// Converts a text to lower case, letter by letter, so that a prefix stays one.
pub(crate) fn fold(text: &mut Vec<u8>) {
    text.make_ascii_lowercase();
    if !text.is_ascii()
        && let Ok(valid) = str::from_utf8(text)
    {
        *text = valid.chars().flat_map(char::to_lowercase).collect::<String>().into_bytes();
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
    let mut bytes = text.iter().copied();
    loop {
        match bytes.next() {
            Some(b'\\') => word.extend(bytes.next()),
            Some(byte) if is_letter(byte) => word.push(byte),
            _ if !word.is_empty() => {
                fold(&mut word);
                each(&word);
                word.clear();
            }
            Some(_) => {}
            None => return,
        }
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
    fn a_word_that_breaks_its_stemmer_is_its_own_stem() {
        let word = "αντιθετε".as_bytes();
        assert_eq!(stem(word, Algorithm::Greek), word);
    }
}
