//! `FT.INFO`. Its fields keep RediSearch's order, because some clients read them by position. Those that describe
//! structures which do not exist here have the values of an empty index.

use bytes::Bytes;
use meridian_command::{
    Protocol, ReplyError, ReplyWriter,
    number::shortest,
    search::{Catalog, IndexDefinition},
};
use rust_stemmers::Algorithm;

use crate::{
    Index, Schema, Value,
    index::Structure,
    schema::{ELEMENTS, FLAGS, Field, FieldKind, METRICS, VectorAlgorithm},
    text::LANGUAGES,
    words::name_of,
};
use Item::{Count, Float, List, Map, Text, Unknown, Word};

/// The state of an index on all shards.
#[derive(Debug)]
pub struct IndexInfo {
    definition: IndexDefinition,
    /// The sums of [`Figure`]s, and then of each field's failures.
    sums: Vec<f64>,
    /// The reason, the key and the field of a failure.
    failure: Option<[Value; 3]>,
}

#[derive(Clone, Copy)]
enum Figure {
    Shards,
    Progress,
    Paused,
    Uses,
    Documents,
    Failures,
    Terms,
    Postings,
    Bytes,
    VectorBytes,
    Unlinked,
    FirstField,
}

/// The state of one shard's build of an index. A number is the share of the keys that it has read.
#[derive(Clone, Copy, Debug)]
pub enum BuildState {
    /// The index has all documents.
    Done,
    /// Its first build is in progress, or fields are being added.
    Running(f64),
    /// It waits for memory.
    Paused(f64),
}

impl Index {
    /// This shard's part of an [`IndexInfo`]. `uses` counts its queries.
    pub fn info(&self, definition: &IndexDefinition, build: BuildState, uses: usize) -> Value {
        let mut catalog = Catalog::default();
        catalog.insert(definition.clone());
        let postings = self.fields.iter().map(|field| match &field.structure {
            Structure::Tags(dictionary) | Structure::Text(dictionary) => dictionary.postings,
            _ => field.present.len() as usize,
        });
        let counts = [
            uses,
            self.visible.len() as usize,
            self.failed.len() as usize,
            self.fields.iter().filter_map(|field| field.text()).map(|text| text.all().len()).sum(),
            postings.sum(),
            self.bytes(),
            self.vectors().map(|vectors| vectors.bytes()).sum(),
            self.unlinked(),
        ];
        let counts =
            counts.into_iter().chain(self.fields.iter().map(|field| field.failures)).map(Value::from);
        let failure = self.last_failure.iter().flat_map(|failure| {
            [
                failure.reason.as_bytes().into(),
                self.key(failure.id).into(),
                failure.field.map_or(Value::Null, Value::from),
            ]
        });
        let (progress, paused) = match build {
            BuildState::Done => (1.0, 0.0),
            BuildState::Running(progress) => (progress, 0.0),
            BuildState::Paused(progress) => (progress.min(0.99), 1.0),
        };
        let figures = [1.0, progress, paused].map(Value::Number).into_iter().chain(counts);
        Value::List(vec![Value::Text(catalog.encode().into()), figures.collect(), failure.collect()])
    }
}

/// A part of the reply.
enum Item {
    Unknown,
    Word(&'static str),
    Text(Bytes),
    Count(usize),
    Float(f64),
    List(Vec<Item>),
    Map(Vec<(&'static str, Item)>),
}

fn text(text: &[u8]) -> Item {
    Text(Bytes::copy_from_slice(text))
}

fn texts(texts: &[Vec<u8>]) -> Item {
    List(texts.iter().map(|one| text(one)).collect())
}

fn each(names: &'static str, value: fn() -> Item) -> impl Iterator<Item = (&'static str, Item)> {
    names.split(' ').map(move |name| (name, value()))
}

impl Item {
    fn write(&self, reply: &mut ReplyWriter<'_>) {
        match self {
            Unknown => reply.null(),
            Word(word) => reply.simple(word),
            Text(text) => reply.bulk(text),
            Count(count) => reply.unsigned(*count as u64),
            Float(number) => reply.double_text(&shortest(*number)),
            List(items) => {
                reply.array(items.len());
                for item in items.iter() {
                    item.write(reply);
                }
            }
            Map(pairs) => {
                reply.map(pairs.len());
                for (name, item) in pairs {
                    reply.simple(name);
                    item.write(reply);
                }
            }
        }
    }
}

impl IndexInfo {
    /// Adds up the results of [`Index::info`]. `None` if they are malformed.
    pub fn merge(shards: Vec<Value>) -> Option<IndexInfo> {
        let mut info = IndexInfo { definition: IndexDefinition::default(), sums: Vec::new(), failure: None };
        for shard in shards {
            let [catalog, figures, failure] = shard.into_array()?;
            info.definition = Catalog::decode(&catalog.text()?)?.indexes().first()?.clone();
            let added = figures
                .into_list()
                .into_iter()
                .enumerate()
                .map(|(at, figure)| Some(figure.number()? + info.sum(at)));
            info.sums = added.collect::<Option<_>>()?;
            info.failure = info.failure.or(failure.into_array());
        }
        Some(info)
    }

    fn sum(&self, at: usize) -> f64 {
        self.sums.get(at).copied().unwrap_or(0.0)
    }

    fn is_paused(&self) -> bool {
        self.sum(Figure::Paused as usize) > 0.0
    }

    /// Writes the reply. `cursors` are this process's for the database and for the index, and their limit.
    ///
    /// # Errors
    /// If a later version has written the definition.
    pub fn write(
        &self,
        [all_cursors, cursors, cursors_max]: [usize; 3],
        reply: &mut ReplyWriter<'_>,
    ) -> Result<(), ReplyError> {
        let schema = Schema::of(&self.definition)?;
        let sum = |figure: Figure| self.sum(figure as usize);
        let count = |figure| Count(sum(figure) as usize);
        // Clients number new keys from this count, so one that is too low would make them overwrite documents.
        let documents = || if self.is_paused() { Unknown } else { count(Figure::Documents) };
        let megabytes = |bytes: f64| Float(bytes / f64::from(1 << 20));
        let mut all = vec![
            ("index_name", text(&self.definition.name)),
            ("index_options", List(schema.options.iter().copied().map(Word).collect())),
            ("index_definition", definition(&schema)),
            (
                "attributes",
                List(schema.fields.iter().map(|field| attribute(field, reply.protocol())).collect()),
            ),
            ("num_docs", documents()),
            ("max_doc_id", documents()),
            ("num_terms", count(Figure::Terms)),
            ("num_records", count(Figure::Postings)),
            ("inverted_sz_mb", megabytes(sum(Figure::Bytes) - sum(Figure::VectorBytes))),
            ("vector_index_sz_mb", megabytes(sum(Figure::VectorBytes))),
            ("total_inverted_index_blocks", Count(0)),
        ];
        let zero = || Float(0.0);
        all.extend(each("offset_vectors_sz_mb doc_table_size_mb sortable_values_size_mb", zero));
        all.extend(each("key_table_size_mb tag_overhead_sz_mb text_overhead_sz_mb", zero));
        all.extend([
            ("total_index_memory_sz_mb", megabytes(sum(Figure::Bytes))),
            ("geoshapes_sz_mb", zero()),
            ("records_per_doc_avg", Float(sum(Figure::Postings) / sum(Figure::Documents).max(1.0))),
            ("bytes_per_record_avg", Float(sum(Figure::Bytes) / sum(Figure::Postings).max(1.0))),
        ]);
        all.extend(each("offsets_per_term_avg offset_bits_per_record_avg", zero));
        let collections = "bytes_collected total_ms_run total_cycles average_cycle_time_ms last_run_time_ms \
                           gc_numeric_trees_missed gc_blocks_denied";
        let cursors = [all_cursors, all_cursors, cursors_max, cursors].map(Count);
        all.extend([
            ("hash_indexing_failures", count(Figure::Failures)),
            ("total_indexing_time", zero()),
            ("indexing", Count((sum(Figure::Progress) < sum(Figure::Shards)).into())),
            ("percent_indexed", Float(sum(Figure::Progress) / sum(Figure::Shards))),
            ("number_of_uses", Count((sum(Figure::Uses) / sum(Figure::Shards)) as usize)),
            ("cleaning", Count(0)),
            ("gc_stats", Map(each(collections, zero).collect())),
            (
                "cursor_stats",
                Map("global_idle global_total index_capacity index_total".split(' ').zip(cursors).collect()),
            ),
        ]);
        all.extend(schema.has_own_stop_words.then(|| ("stopwords_list", texts(&schema.stop_words))));
        let statistics = schema
            .fields
            .iter()
            .enumerate()
            .map(|(at, field)| Map(names(field).chain([self.errors(Some(at))]).collect()));
        all.extend([
            ("dialect_stats", Map(each("dialect_1 dialect_2 dialect_3 dialect_4", || Count(0)).collect())),
            self.errors(None),
            ("field statistics", List(statistics.collect())),
            ("unlinked_vectors", count(Figure::Unlinked)),
            ("aliases", texts(&self.definition.aliases)),
            ("create_arguments", texts(&self.definition.arguments)),
        ]);
        Map(all).write(reply);
        Ok(())
    }

    /// The failures of one field, or of all.
    fn errors(&self, field: Option<usize>) -> (&'static str, Item) {
        let count = self.sum(field.map_or(Figure::Failures as usize, |at| Figure::FirstField as usize + at));
        let last = self.failure.as_ref().filter(|[.., own]| field.is_none_or(|at| *own == at.into()));
        let [reason, key] = [0, 1].map(|at| last.and_then(|last| last[at].text()).map_or(Word("N/A"), Text));
        let mut pairs = vec![
            ("indexing failures", Count(count as usize)),
            ("last indexing error", reason),
            ("last indexing error key", key),
        ];
        if field.is_none() {
            pairs.push((
                "background indexing status",
                Word(if self.is_paused() { "OOM failure" } else { "OK" }),
            ));
        }
        ("Index Errors", Map(pairs))
    }
}

fn definition(schema: &Schema) -> Item {
    let mut definition =
        vec![("key_type", Word(schema.document_type.into_str())), ("prefixes", texts(&schema.prefixes))];
    definition.extend(
        (schema.language != Algorithm::English)
            .then(|| ("default_language", Word(name_of(LANGUAGES, &schema.language)))),
    );
    definition.push(("default_score", Float(schema.score)));
    definition.extend(schema.score_field.as_ref().map(|field| ("score_field", text(field))));
    Map(definition)
}

fn names(field: &Field) -> impl Iterator<Item = (&'static str, Item)> {
    [("identifier", text(&field.path)), ("attribute", text(&field.name))].into_iter()
}

fn attribute(field: &Field, protocol: Protocol) -> Item {
    let mut pairs: Vec<_> = names(field).collect();
    match &field.kind {
        FieldKind::Tag { separator } => {
            pairs.extend([("type", Word("TAG")), ("SEPARATOR", text(separator.as_slice()))])
        }
        FieldKind::Text { weight } => pairs.extend([("type", Word("TEXT")), ("WEIGHT", Float(*weight))]),
        FieldKind::Numeric => pairs.push(("type", Word("NUMERIC"))),
        FieldKind::Geo => pairs.push(("type", Word("GEO"))),
        FieldKind::Vector(options) => {
            pairs.extend([
                ("type", Word("VECTOR")),
                ("algorithm", Word(options.algorithm.name())),
                ("data_type", Word(name_of(ELEMENTS, &options.element))),
                ("dim", Count(options.dimensions)),
                ("distance_metric", Word(name_of(METRICS, &options.metric))),
            ]);
            let breadth = Count(options.ef_construction);
            match options.algorithm {
                VectorAlgorithm::Flat => {}
                VectorAlgorithm::Hnsw => {
                    pairs.extend([("M", Count(options.degree)), ("ef_construction", breadth)])
                }
                VectorAlgorithm::Vamana => pairs.extend([
                    ("graph_max_degree", Count(2 * options.degree)),
                    ("construction_window_size", breadth),
                ]),
            }
        }
    }
    let flags = FLAGS.iter().filter(|(_, flag)| field.has(*flag)).map(|(name, _)| Word(name));
    match protocol {
        Protocol::Resp2 => {
            List(pairs.into_iter().flat_map(|(name, item)| [Word(name), item]).chain(flags).collect())
        }
        Protocol::Resp3 => Map(pairs.into_iter().chain([("flags", List(flags.collect()))]).collect()),
    }
}
