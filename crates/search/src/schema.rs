//! Parses the arguments of `FT.CREATE`.

mod vector;

use meridian_command::{
    ReplyError,
    search::{Column, ColumnForm, DocumentType, IndexDefinition},
};
use rust_stemmers::Algorithm;

use crate::{
    text::{LANGUAGES, STOP_WORDS, folded},
    words::{Words, keyword, quoted, refusal, unknown, unsupported},
};
pub(crate) use vector::{ELEMENTS, Element, METRICS, Metric, VectorAlgorithm, VectorOptions};

pub(crate) const FIELDS_MAX: usize = 1024;
/// These only save memory in RediSearch.
const ACCEPTED_OPTIONS: [&str; 5] = ["NOFREQS", "NOFIELDS", "NOOFFSETS", "NOHL", "MAXTEXTFIELDS"];

/// The definition of an index, interpreted.
#[derive(Clone, Debug)]
pub struct Schema {
    pub(crate) document_type: DocumentType,
    pub(crate) prefixes: Vec<Vec<u8>>,
    pub(crate) language: Algorithm,
    pub(crate) score: f64,
    /// The name or path of the field that replaces `score` for a document.
    pub(crate) score_field: Option<Vec<u8>>,
    /// Sorted, and in lower case.
    pub(crate) stop_words: Vec<Vec<u8>>,
    pub(crate) has_own_stop_words: bool,
    pub(crate) options: Vec<&'static str>,
    pub(crate) fields: Vec<Field>,
    /// It was to leave out the keys from before its creation. It has them, so `DD` must not delete its documents.
    pub(crate) skips_initial_scan: bool,
    /// The definition has `TEMPORARY`, which has no effect.
    pub(crate) is_temporary: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Field {
    /// The name of a hash field, or a JSON path.
    pub(crate) path: Vec<u8>,
    /// Its name in queries.
    pub(crate) name: Vec<u8>,
    pub(crate) kind: FieldKind,
    flags: u8,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum FieldKind {
    Tag { separator: Option<u8> },
    Text { weight: f64 },
    Numeric,
    Geo,
    Vector(VectorOptions),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flag {
    CaseSensitive,
    Sortable,
    Unnormalized,
    NoStem,
    NoIndex,
    SuffixTrie,
    IndexEmpty,
    IndexMissing,
}

/// In the order of `FT.INFO`.
pub(crate) const FLAGS: [(&str, Flag); 8] = [
    ("CASESENSITIVE", Flag::CaseSensitive),
    ("SORTABLE", Flag::Sortable),
    ("UNF", Flag::Unnormalized),
    ("NOSTEM", Flag::NoStem),
    ("NOINDEX", Flag::NoIndex),
    ("WITHSUFFIXTRIE", Flag::SuffixTrie),
    ("INDEXEMPTY", Flag::IndexEmpty),
    ("INDEXMISSING", Flag::IndexMissing),
];

impl Field {
    pub(crate) fn has(&self, flag: Flag) -> bool {
        self.flags >> flag as u8 & 1 == 1
    }

    /// How many words each of its words counts as. Like RediSearch, it rounds a share of the weight down, but not to 0.
    pub(crate) fn frequency(&self, share: f64) -> f64 {
        if let FieldKind::Text { weight } = self.kind { (weight * share).floor().max(1.0) } else { 0.0 }
    }

    fn takes(&self, flag: Flag) -> bool {
        let is_tag = matches!(self.kind, FieldKind::Tag { .. });
        let is_text = matches!(self.kind, FieldKind::Text { .. });
        match flag {
            Flag::CaseSensitive => is_tag,
            Flag::NoStem => is_text,
            Flag::SuffixTrie | Flag::IndexEmpty => is_tag || is_text,
            Flag::Sortable | Flag::NoIndex => !matches!(self.kind, FieldKind::Vector(_)),
            Flag::Unnormalized => self.has(Flag::Sortable),
            Flag::IndexMissing => true,
        }
    }

    fn parse(path: &[u8], words: &mut Words<'_>, document_type: DocumentType) -> Result<Field, ReplyError> {
        let name = words.optional("AS")?.unwrap_or(path);
        let kind = match keyword(words.pop().unwrap_or_default()).as_str() {
            "TAG" => FieldKind::Tag { separator: (document_type == DocumentType::Hash).then_some(b',') },
            "TEXT" => FieldKind::Text { weight: 1.0 },
            "NUMERIC" => FieldKind::Numeric,
            "GEO" => FieldKind::Geo,
            "VECTOR" => FieldKind::Vector(VectorOptions::parse(words)?),
            "GEOSHAPE" => return Err(unsupported("GEOSHAPE")),
            _ => return Err(refusal!("Invalid field type for field `{}`", quoted(name))),
        };
        let mut field = Field { path: path.to_vec(), name: name.to_vec(), kind, flags: 0 };
        while field.parse_option(words)? {}
        let is_literal = document_type == DocumentType::Json
            || matches!(field.kind, FieldKind::Numeric)
            || field.has(Flag::CaseSensitive);
        if field.has(Flag::Sortable) && is_literal {
            field.flags |= 1 << Flag::Unnormalized as u8;
        }
        Ok(field)
    }

    fn parse_option(&mut self, words: &mut Words<'_>) -> Result<bool, ReplyError> {
        // The next field may be called `weight`.
        let is_type = |word: &&[u8]| {
            matches!(keyword(word).as_str(), "TAG" | "TEXT" | "NUMERIC" | "GEO" | "VECTOR" | "AS")
        };
        if let Some((_, flag)) = FLAGS.iter().find(|(name, flag)| self.takes(*flag) && words.eat(name)) {
            self.flags |= 1 << *flag as u8;
            return Ok(true);
        }
        match &mut self.kind {
            _ if words.0.get(1).is_some_and(is_type) => return Ok(false),
            FieldKind::Text { weight } if words.eat("WEIGHT") => {
                *weight = words.within("WEIGHT", 0.0, 1e9)?
            }
            FieldKind::Text { .. } if words.eat("PHONETIC") => return Err(unsupported("PHONETIC")),
            FieldKind::Tag { separator } if words.eat("SEPARATOR") => match words.text("SEPARATOR")? {
                text @ ([] | [_]) => *separator = text.first().copied(),
                text => {
                    return Err(refusal!("Tag separator must be a single character. Got `{}`", quoted(text)));
                }
            },
            _ => return Ok(false),
        }
        Ok(true)
    }
}

impl Schema {
    /// # Errors
    /// If a later version has written the definition.
    pub fn of(definition: &IndexDefinition) -> Result<Schema, ReplyError> {
        Schema::parse(&definition.arguments.iter().map(Vec::as_slice).collect::<Vec<_>>())
    }

    /// Parses the arguments after the index's name.
    ///
    /// # Errors
    /// The reply to such an `FT.CREATE`.
    pub fn parse(arguments: &[&[u8]]) -> Result<Schema, ReplyError> {
        let mut schema = Schema {
            document_type: DocumentType::Hash,
            prefixes: Vec::new(),
            language: Algorithm::English,
            score: 1.0,
            score_field: None,
            stop_words: STOP_WORDS.split(' ').map(Vec::from).collect(),
            has_own_stop_words: false,
            options: Vec::new(),
            fields: Vec::new(),
            skips_initial_scan: false,
            is_temporary: false,
        };
        let words = &mut Words(arguments);
        while !words.eat("SCHEMA") {
            schema.parse_option(words)?;
        }
        while let Some(path) = words.pop() {
            let field = Field::parse(path, words, schema.document_type)?;
            if schema.position(&field.name).is_some() {
                return Err(refusal!("Duplicate field in schema - {}", quoted(&field.name)));
            } else if schema.fields.len() == FIELDS_MAX {
                return Err(refusal!("Schema is limited to {FIELDS_MAX} fields"));
            }
            schema.fields.push(field);
        }
        if schema.prefixes.is_empty() {
            schema.prefixes.push(Vec::new());
        }
        schema.stop_words.sort();
        if schema.fields.is_empty() {
            Err(ReplyError::new("Fields arguments are missing"))
        } else {
            Ok(schema)
        }
    }

    fn parse_option(&mut self, words: &mut Words<'_>) -> Result<(), ReplyError> {
        let word = words.pop().ok_or(ReplyError::new("No schema found"))?;
        match keyword(word).as_str() {
            "ON" => {
                self.document_type =
                    words.choice("ON", &[("HASH", DocumentType::Hash), ("JSON", DocumentType::Json)])?
            }
            "PREFIX" => {
                self.prefixes = words.counted("PREFIX")?.0.iter().map(|prefix| prefix.to_vec()).collect()
            }
            "LANGUAGE" => {
                self.language = words.choice("LANGUAGE", LANGUAGES)?;
            }
            "SCORE" => self.score = words.within("SCORE", 0.0, 1.0)?,
            "STOPWORDS" => {
                self.stop_words = words.counted("STOPWORDS")?.0.iter().map(|word| folded(word)).collect();
                self.has_own_stop_words = true;
            }
            name @ ("FILTER" | "LANGUAGE_FIELD") => return Err(unsupported(name)),
            // No timer deletes documents here, so the index stays until it is dropped.
            name @ "TEMPORARY" => {
                words.within(name, 1, i64::MAX)?;
                self.is_temporary = true;
            }
            name if let Some(option) = ACCEPTED_OPTIONS.iter().find(|one| **one == name) => {
                self.options.push(option)
            }
            _ => self.parse_later_option(word, words)?,
        }
        Ok(())
    }

    fn parse_later_option(&mut self, word: &[u8], words: &mut Words<'_>) -> Result<(), ReplyError> {
        match keyword(word).as_str() {
            name @ "SCORE_FIELD" => self.score_field = Some(words.text(name)?.to_vec()),
            "NOSTOPWORDS" => (self.stop_words, self.has_own_stop_words) = (Vec::new(), true),
            // No query can ask for a payload.
            name @ "PAYLOAD_FIELD" => _ = words.text(name)?,
            name @ "INDEXALL" => words.choice(name, &[("ENABLE", ()), ("DISABLE", ())])?,
            // A replica builds its indexes from all keys, since it cannot tell which of them are older.
            "SKIPINITIALSCAN" => self.skips_initial_scan = true,
            "ASYNC" | "WITHOFFSETS" => {}
            _ => return Err(unknown(word)),
        }
        Ok(())
    }

    /// The number of the field that queries call `name`.
    pub(crate) fn position(&self, name: &[u8]) -> Option<usize> {
        self.fields.iter().position(|field| field.name == name)
    }

    pub(crate) fn is_stop_word(&self, word: &[u8]) -> bool {
        self.stop_words.binary_search_by(|one| one[..].cmp(word)).is_ok()
    }

    /// The parts of a document that the index needs: its fields, and then its own score.
    pub fn columns(&self) -> Vec<Column> {
        let paths = self.fields.iter().map(|field| &field.path).chain(&self.score_field);
        paths.map(|path| Column { path: path.clone(), form: ColumnForm::Values }).collect()
    }
}
