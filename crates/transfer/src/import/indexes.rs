//! Reads the definitions of search indexes from a server, and creates them at another.

use meridian_client::{RoutedRequest, ServerClient, Words, bytes_of, field_of};
use meridian_command::search::{Catalog, IndexDefinition};
use meridian_resp::Value;
use meridian_topology::Format;

use crate::TransferError;

/// The options in `index_definition`: the field, the word of FT.CREATE, and the value that stands for none.
const OPTIONS: [(&str, &str, &str); 8] = [
    ("key_type", "ON", ""),
    ("filter", "FILTER", ""),
    ("default_language", "LANGUAGE", ""),
    ("default_score", "SCORE", "1"),
    ("language_field", "LANGUAGE_FIELD", "__language"),
    ("score_field", "SCORE_FIELD", "__score"),
    ("payload_field", "PAYLOAD_FIELD", "__payload"),
    ("indexes_all", "INDEXALL", "false"),
];

/// The search indexes of a file or a server.
#[derive(Debug, Default)]
pub struct SearchIndexes {
    /// The definitions that meridian accepts.
    pub catalog: Catalog,
    /// Names the others, and those that cannot be read, each with the reason.
    pub omitted: Vec<String>,
    /// Whether the server has refused to list or describe an index.
    pub is_incomplete: bool,
    /// Whether a definition was derived from a description that omits some options.
    is_derived: bool,
}

impl SearchIndexes {
    /// Reads a server's indexes; `None` if it has no search.
    ///
    /// # Errors
    /// If the server stays unavailable.
    pub fn read(server: &mut ServerClient) -> Result<Option<SearchIndexes>, TransferError> {
        let mut indexes = SearchIndexes::default();
        let listed = call(server, &[b"FT._LIST"])?;
        let Some(names) = words_of(&listed) else {
            let reason = listed.as_str().unwrap_or("the reply to FT._LIST is not understood");
            indexes.omitted.push(format!("search indexes, if the source has any: {reason}"));
            indexes.is_incomplete = true;
            let has_search = server.info.as_ref().is_ok_and(|info| info.contains("module:name=search"));
            return Ok(has_search.then_some(indexes));
        };
        for name in names {
            let info = call(server, &[b"FT.INFO", &name])?;
            indexes.is_incomplete |= matches!(info, Value::Error(_));
            match definition(&name, &info).and_then(|index| indexes.add(index)) {
                Ok(()) => indexes.is_derived |= field_of(&info, "create_arguments").is_none(),
                Err(reason) => indexes.omitted.push(omission(&name, &reason)),
            }
        }
        Ok(Some(indexes))
    }

    /// A warning about the options that the source does not show.
    pub fn caveat(&self) -> Option<String> {
        let hidden = "aliases, EF_RUNTIME, EPSILON, PHONETIC, SKIPINITIALSCAN and TEMPORARY";
        self.is_derived
            .then(|| format!("search indexes come without {hidden}, unless the source's FT.INFO shows them"))
    }

    /// Adds a definition, unless the catalog would exceed a limit.
    pub(crate) fn add(&mut self, index: IndexDefinition) -> Result<(), String> {
        let name = index.name.clone();
        self.catalog.insert(index);
        self.catalog.check(Format::NEWEST).map_err(|error| {
            self.catalog.remove(&name);
            error.text().into_owned()
        })
    }
}

/// Validates the arguments of FT.CREATE.
pub(crate) fn define(name: &[u8], arguments: &[Vec<u8>], aliases: Words) -> Result<IndexDefinition, String> {
    let arguments: Vec<&[u8]> = arguments.iter().map(Vec::as_slice).collect();
    let index = meridian_search::edit::define(name, &arguments).map_err(|error| error.text().into_owned())?;
    Ok(IndexDefinition { aliases, ..index })
}

/// Creates an index with its aliases, unless the target has them. Returns the omission if the target refuses.
pub(super) fn create(
    target: &mut ServerClient,
    index: &IndexDefinition,
    replace: bool,
) -> Result<Option<String>, TransferError> {
    let name = &index.name[..];
    let info = call(target, &[b"FT.INFO", name])?;
    // The name may be an alias of another index, which must stay.
    let exists = field_of(&info, "index_name").and_then(bytes_of) == Some(name);
    let equal = definition(name, &info).ok().filter(|there| exists && there.arguments == index.arguments);
    let mut commands: Vec<Vec<&[u8]>> = Vec::new();
    if equal.is_none() {
        if exists && replace {
            commands.push(vec![&b"FT.DROPINDEX"[..], name]);
        }
        commands.push(
            [&b"FT.CREATE"[..], name].into_iter().chain(index.arguments.iter().map(Vec::as_slice)).collect(),
        );
    }
    let add_alias: &[u8] = if replace { b"FT.ALIASUPDATE" } else { b"FT.ALIASADD" };
    let missing =
        index.aliases.iter().filter(|alias| equal.as_ref().is_none_or(|there| !there.is_called(alias)));
    commands.extend(missing.map(|alias| vec![add_alias, &alias[..], name]));
    for words in commands {
        if let Value::Error(refusal) = call(target, &words)? {
            return Ok(Some(omission(name, &refusal)));
        }
    }
    Ok(None)
}

pub(super) fn omission(name: &[u8], reason: &str) -> String {
    format!("the search index \"{}\": {reason}", name.escape_ascii())
}

fn call(server: &mut ServerClient, words: &[&[u8]]) -> Result<Value, TransferError> {
    Ok(server.call(0, RoutedRequest::at(&server.entry, words))?)
}

fn word_of(value: &Value) -> Option<Vec<u8>> {
    bytes_of(value).map(<[u8]>::to_vec).or_else(|| Some(value.as_integer()?.to_string().into_bytes()))
}

fn words_of(value: &Value) -> Option<Words> {
    value.as_array()?.iter().map(word_of).collect()
}

fn counted(word: &[u8], items: Words) -> impl Iterator<Item = Vec<u8>> {
    [word.to_vec(), items.len().to_string().into_bytes()].into_iter().chain(items)
}

/// The definition in a reply to FT.INFO. Only meridian's has the original arguments and the aliases.
fn definition(name: &[u8], info: &Value) -> Result<IndexDefinition, String> {
    let arguments = field_of(info, "create_arguments").map_or_else(|| derived_arguments(info), words_of);
    let arguments = arguments.ok_or(info.as_str().unwrap_or("the reply to FT.INFO is not understood"))?;
    define(name, &arguments, field_of(info, "aliases").and_then(words_of).unwrap_or_default())
}

fn derived_arguments(info: &Value) -> Option<Words> {
    let described = field_of(info, "index_definition")?;
    let mut words = Words::new();
    for (field, word, none) in OPTIONS {
        if let Some(value) =
            field_of(described, field).and_then(word_of).filter(|value| value != none.as_bytes())
        {
            words.extend([word.as_bytes().to_vec(), value]);
        }
    }
    words.extend(counted(b"PREFIX", words_of(field_of(described, "prefixes")?)?));
    words.extend(field_of(info, "index_options").and_then(words_of).unwrap_or_default());
    if let Some(list) = field_of(info, "stopwords_list") {
        words.extend(counted(b"STOPWORDS", words_of(list)?));
    }
    words.push(b"SCHEMA".to_vec());
    for attribute in field_of(info, "attributes")?.as_array()? {
        words.extend(field_arguments(&words_of(attribute)?)?);
    }
    Some(words)
}

/// Converts `identifier path attribute name type kind option…`.
fn field_arguments(attribute: &[Vec<u8>]) -> Option<Words> {
    let [_, path, _, name, _, kind, options @ ..] = attribute else { return None };
    let mut words = vec![path.clone(), b"AS".to_vec(), name.clone(), kind.clone()];
    let mut options = options.to_vec();
    if kind == b"VECTOR" {
        let flag = options.pop_if(|last| last[..] == *b"INDEXMISSING");
        let [_, algorithm, parameters @ ..] = &options[..] else { return None };
        let keyword =
            |word: &Vec<u8>| if word == b"data_type" { b"TYPE".to_vec() } else { word.to_ascii_uppercase() };
        words.extend(counted(algorithm, parameters.iter().map(keyword).collect()).chain(flag));
    } else {
        // RediSearch takes no empty separator, and these flags only at the end.
        if options.starts_with(&[b"SEPARATOR".to_vec(), Vec::new()]) {
            options.drain(..2);
        }
        options.sort_by_key(|word| matches!(&word[..], b"SORTABLE" | b"UNF" | b"NOINDEX"));
        words.extend(options);
    }
    Some(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(word: &str) -> Value {
        Value::Bulk(word.to_owned().into())
    }

    fn texts(line: &str) -> Vec<Value> {
        line.split(' ').map(text).collect()
    }

    fn derived(options: &str, field: &str) -> Result<String, String> {
        let described = [texts(options), vec![text("prefixes"), Value::Array(texts("p:"))]].concat();
        let attribute = Value::Array(texts(&format!("identifier f attribute g type {field}")));
        let info = vec![
            text("index_definition"),
            Value::Array(described),
            text("attributes"),
            Value::Array(vec![attribute]),
        ];
        definition(b"index", &Value::Array(info))
            .map(|index| String::from_utf8(index.arguments.join(&b' ')).unwrap())
    }

    #[test]
    fn definitions_are_derived_from_descriptions() {
        for (described, wanted) in [
            ("TEXT WEIGHT 2 SORTABLE NOSTEM", "TEXT WEIGHT 2 NOSTEM SORTABLE"),
            ("TAG SEPARATOR  CASESENSITIVE", "TAG CASESENSITIVE"),
            (
                "VECTOR algorithm HNSW data_type FLOAT32 dim 2 distance_metric L2 M 16 INDEXMISSING",
                "VECTOR HNSW 8 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2 M 16 INDEXMISSING",
            ),
        ] {
            assert_eq!(
                derived("key_type HASH default_score 1", described),
                Ok(format!("ON HASH PREFIX 1 p: SCHEMA f AS g {wanted}"))
            );
        }
        assert!(derived("filter @g>1", "NUMERIC").unwrap_err().contains("FILTER"));
        assert!(derived("key_type HASH", "VECTOR").unwrap_err().contains("not understood"));
    }
}
