//! Runs queries on indexes over plain maps, and compares the results with those of naive evaluation.

mod live;
mod naive;
mod vectors;

use std::{collections::BTreeMap, sync::Arc};

use meridian_command::{
    ProxyCommand, ReplyError,
    search::{Catalog, Column, ColumnForm, Datum, DocumentContents, DocumentCopy},
};
use meridian_topology::Format;

use crate::*;

type Hash = BTreeMap<String, Vec<u8>>;

/// Hashes, and an index of them on each of some shards.
struct Database {
    hashes: BTreeMap<Vec<u8>, Hash>,
    shards: Vec<Index>,
    bytes_max: usize,
    is_late: bool,
}

fn project(hash: &Hash, columns: &[Column]) -> Vec<Datum> {
    let copy = |column: &Column| match column.form {
        ColumnForm::Fields => Datum::List(
            hash.iter()
                .flat_map(|(name, value)| [name.clone().into(), value.clone()])
                .map(Datum::Text)
                .collect(),
        ),
        _ => hash.get(str::from_utf8(&column.path).unwrap()).cloned().map_or(Datum::Missing, Datum::Text),
    };
    columns.iter().map(copy).collect()
}

impl Source for Database {
    fn fetch(
        &self,
        keys: &[&[u8]],
        columns: Vec<Column>,
        _: bool,
        _: &Budget<'_>,
        each: Receiver<'_>,
    ) -> Result<(), SearchError> {
        keys.iter().enumerate().try_for_each(|(at, key)| each(at, project(&self.hashes[*key], &columns)))
    }
}

fn words(line: &str) -> Vec<&[u8]> {
    line.split_whitespace().map(str::as_bytes).collect()
}

fn shown(value: &Value) -> String {
    match value {
        Value::List(list) => format!("[{}]", list.iter().map(shown).collect::<Vec<_>>().join(" ")),
        _ => value.text().map_or("null".to_owned(), |text| String::from_utf8_lossy(&text).into_owned()),
    }
}

impl Database {
    fn new(fields: &str, shards: usize) -> Database {
        let schema = Arc::new(Schema::parse(&words(&format!("SCHEMA {fields}"))).unwrap());
        let shards = (0..shards).map(|_| Index::new(Arc::clone(&schema))).collect();
        Database { hashes: BTreeMap::new(), shards, bytes_max: usize::MAX, is_late: false }
    }

    /// The keys are `a`, `b` and so on, and a document is `field=value;…`.
    fn of(fields: &str, shards: usize, documents: &[&str]) -> Database {
        let mut database = Database::new(fields, shards);
        for (key, document) in ('a'..).zip(documents) {
            let pairs = document.split(';').filter_map(|pair| pair.split_once('='));
            database.set(
                &key.to_string(),
                Some(pairs.map(|(name, value)| (name.into(), value.into())).collect()),
            );
        }
        database
    }

    fn set(&mut self, key: &str, hash: Option<Hash>) {
        let shard = key.bytes().map(usize::from).sum::<usize>() % self.shards.len();
        let index = &mut self.shards[shard];
        let contents =
            hash.as_ref().map(|hash| DocumentContents::Fields(project(hash, &index.schema.columns())));
        let copy = DocumentCopy {
            key: key.as_bytes().into(),
            due_ms: None,
            contents: contents.unwrap_or(DocumentContents::Absent),
        };
        index.put(copy.clone());
        assert!(!index.put(copy), "an audit would report {key}");
        self.hashes.remove(key.as_bytes());
        self.hashes.extend(hash.map(|hash| (key.into(), hash)));
    }

    fn run(&self, operation: Operation, args: &[&[u8]]) -> Result<Merged, ReplyError> {
        let args = [&[&b"index"[..]], args].concat();
        self.answer(&Request::parse(operation, &args)?)
    }

    fn answer(&self, request: &Request<'_>) -> Result<Merged, ReplyError> {
        let is_late = || self.is_late;
        let budget = || Budget::new(self.bytes_max, &is_late);
        let parts = self.shards.iter().map(|index| {
            let part = index.select(request, self, &budget())?.finish(request, self, &budget())?;
            let reply = ShardReply::Done(Merged::encode(part), (0, 0));
            let (.., ShardReply::Done(value, _)) =
                ShardReply::decode(&reply.encode([0; 16], IndexPoint::default()))?
            else {
                panic!("another kind")
            };
            Ok(value)
        });
        Ok(request.merge(parts.collect::<Result<_, ReplyError>>()?, &budget())?)
    }

    /// The keys of a search, the values of any other query, or the error.
    fn show(&self, operation: Operation, query: &str, options: &str) -> String {
        let row = |row: &Row| match operation {
            Operation::Search => String::from_utf8_lossy(&row.key).into_owned(),
            _ => row.fields.iter().map(|(_, value)| shown(value)).collect::<Vec<_>>().join(","),
        };
        match self.run(operation, &[vec![query.as_bytes()], words(options)].concat()) {
            Ok(merged) => merged.rows.iter().map(row).collect::<Vec<_>>().join(" "),
            Err(error) => error.text().into_owned(),
        }
    }
}

#[test]
fn a_slop_does_not_depend_on_the_words_of_other_documents() {
    for shards in [1, 2] {
        let database = Database::of("t TEXT g TAG", shards, &["t=red rare", "t=red blue;g=x"]);
        assert_eq!(database.show(Operation::Search, "red (rare|@g:{x})", "SLOP 0 DIALECT 2 SORTBY t"), "b a");
    }
}

#[test]
fn queries_find_and_rank_their_documents() {
    let documents = [
        "t=Running with the red foxes;g=Dark Blue, x-y;p=13.40,52.52",
        r"t=fox fox app\.users ÄPFEL;u=walked red;g=;p=2.35 48.86",
        "t=red old fast car;u=fox;p=-179.99,0",
        "t=fox;p=nowhere",
    ];
    let database =
        Database::of("t TEXT u TEXT NOSTEM WEIGHT 9 g TAG INDEXEMPTY INDEXMISSING p GEO", 1, &documents);
    for (query, options, wanted) in [
        ("fox", "", "a c b"),
        ("fox", "VERBATIM INFIELDS 1 t", "b"),
        ("fox", "SCORER DOCSCORE INKEYS 3 c a z", "a c"),
        ("fox ~run=>{$weight: 50}", "LIMIT 0 1", "a"),
        ("the", "", ""),
        ("@u:fox", "INFIELDS 1 t", ""),
        ("@t:(@u:fox)", "", ""),
        ("@u:walk", "", ""),
        (r#""running red" | "app\.users äpfel" | "old red""#, "SORTBY t DESC", "b a"),
        ("car red", "SLOP 2", "c"),
        ("car red", "SLOP 1", ""),
        ("car red", "INORDER", ""),
        ("(red (car|bus))=>{$slop: 2; $inorder: true}", "", "c"),
        ("%cat% *ast *l* w'r?d' ol*", "", "c"),
        ("@t:car fox", "", ""),
        ("@t:car fox", "DIALECT 2", "c"),
        ("-car fox", "", "a b"),
        (r#"@g:{dark blue} @g:{x\-y} @g:{"x-"*} @g:{$g}"#, "PARAMS 2 g X-Y", "a"),
        (r#"@g:{""} | ismissing(@g)"#, "", "b c"),
        ("@p:[13 52 100 km] | @p:[180 0 2 km]", "", "a c"),
        ("*", "GEOFILTER p 13 52 600 mi", "a b"),
        ("@g:{a", "", "Syntax error at offset 5 near "),
        ("*", "HIGHLIGHT", "ERR HIGHLIGHT is not supported"),
    ] {
        assert_eq!(database.show(Operation::Search, query, options), wanted, "{query} {options}");
    }
}

/// The scores are those of the formula of RediSearch 8, for a word, the words with its stem, and the stem itself.
#[test]
fn each_form_of_a_word_scores_by_its_own_rarity() {
    let database = Database::of("t TEXT", 1, &["t=run far", "t=runs far", "t=running far", "t=walk far"]);
    assert_eq!(database.show(Operation::Search, "running", ""), "c a b");
    assert_eq!(database.show(Operation::Search, "run", ""), "a b c");
    let rarity = |count: f64| (1.0 + (4.0 - count + 0.5) / (count + 0.5)).ln();
    let rows = database.run(Operation::Search, &words("running")).unwrap().rows;
    for (row, wanted) in rows.iter().zip([rarity(1.0) + rarity(2.0), rarity(1.0), rarity(2.0)]) {
        assert!((row.score - wanted).abs() < 1e-12, "{row:?}, not {wanted}");
    }
}

#[test]
fn a_query_is_split_like_a_text() {
    let database = Database::of("t TEXT", 1, &["t=the customer’s “refund”", "t=customer refunds"]);
    for (query, wanted) in [
        ("customer’s", "a"),
        ("“refu*", "a b"),
        ("customer — refund…", "a b"),
        ("\"customer’s refund\"", "a"),
    ] {
        assert_eq!(database.show(Operation::Search, query, "SORTBY t DESC"), wanted, "{query}");
    }
}

#[test]
fn a_temporary_index_needs_positive_seconds() {
    let parse = |seconds| Schema::parse(&words(&format!("ON JSON TEMPORARY {seconds} SCHEMA $.t AS t TAG")));
    assert!(parse("31536000").is_ok());
    assert!(["0", "-1", "soon", ""].into_iter().all(|seconds| parse(seconds).is_err()));
}

#[test]
fn the_options_of_a_definition_apply() {
    let options = "LANGUAGE greek SCORE_FIELD s NOSTOPWORDS SKIPINITIALSCAN PAYLOAD_FIELD p INDEXALL ENABLE SCHEMA t TEXT";
    let mut database = Database::of("t TEXT", 1, &[]);
    database.shards = vec![Index::new(Arc::new(Schema::parse(&words(options)).unwrap()))];
    for (key, text, score) in
        [("a", "the ΑΝΘΡΩΠΟΣ", "0.2"), ("b", "the άνθρωποι", "0.9"), ("c", "the αντιθετε", "none")]
    {
        database.set(key, Some([("t".into(), text.into()), ("s".into(), score.into())].into()));
    }
    assert_eq!(database.show(Operation::Search, "the", ""), "c b a");
    assert_eq!(database.show(Operation::Search, "ανθρώπων", ""), "b a");
    assert_eq!(database.show(Operation::Search, "αντιθετε", ""), "c");
}

#[test]
fn a_cluster_with_older_nodes_gets_no_definition_that_they_cannot_read() {
    let create = |catalog: &Catalog, line: &str, format| {
        edit::apply(catalog.clone(), ProxyCommand::FtCreate, &words(line), &[Vec::new()], format)
    };
    let mut catalog = Catalog::default();
    let line = "i TEMPORARY 60 SCHEMA t TEXT";
    assert!(create(&catalog, line, Format::PREVIOUS).is_err());
    assert!(create(&catalog, line, Format::NEWEST).is_ok());
    for number in 0..256 {
        catalog = create(&catalog, &format!("i{number} SCHEMA t TAG"), Format::from(6)).unwrap();
    }
    assert!(create(&catalog, "more SCHEMA t TAG", Format::from(6)).is_err());
    assert!(create(&catalog, "more SCHEMA t TAG", Format::NEWEST).is_ok());
}

#[test]
fn an_index_that_was_to_skip_keys_deletes_none() {
    let edit = |catalog: &Catalog, command, line: &str| {
        edit::apply(catalog.clone(), command, &words(line), &[Vec::new()], Format::from(7))
    };
    let mut catalog = Catalog::default();
    for (command, line) in [
        (ProxyCommand::FtCreate, "fresh skipinitialscan SCHEMA t TAG"),
        (ProxyCommand::FtAlter, "fresh SCHEMA ADD u TAG"),
        (ProxyCommand::FtAliasadd, "alias fresh"),
        (ProxyCommand::FtCreate, "whole PREFIX 1 SKIPINITIALSCAN SCHEMA SKIPINITIALSCAN TAG"),
        (ProxyCommand::FtAlter, "whole SKIPINITIALSCAN SCHEMA ADD u TAG"),
    ] {
        catalog = edit(&catalog, command, line).unwrap();
    }
    for (line, drops) in [("fresh DD", false), ("alias dd", false), ("fresh", true), ("whole DD", true)] {
        assert_eq!(edit(&catalog, ProxyCommand::FtDropindex, line).is_ok(), drops, "{line}");
    }
}

#[test]
fn aggregations_are_the_same_on_any_number_of_shards() {
    let documents = ["g=x;n=1;o=p,q", "g=y;n=10;o=q", "g=x;n=3", "g=x;n=8", "g=y"];
    for (steps, wanted) in [
        (
            "GROUPBY 1 @g REDUCE COUNT 0 REDUCE AVG 1 @n REDUCE MIN 1 n REDUCE MAX 1 n",
            "x,3,4,1,8 y,2,10,10,10",
        ),
        ("GROUPBY 0 REDUCE STDDEV 1 n REDUCE QUANTILE 2 n 0.5 REDUCE TOLIST 1 g", "4.20317340431,3,[x y]"),
        ("GROUPBY 1 g REDUCE FIRST_VALUE 4 __key BY n DESC REDUCE FIRST_VALUE 1 n", "x,d,1 y,b,10"),
        ("SORTBY 2 n DESC GROUPBY 1 g REDUCE FIRST_VALUE 1 n", "x,8 y,10"),
        ("LOAD 1 o APPLY split(@o) AS o GROUPBY 1 o REDUCE SUM 1 n AS s FILTER @s>1", "q,11 null,11"),
        ("SORTBY 4 @g DESC @n ASC LIMIT 1 2", "y x,1"),
        ("FILTER @n>1&&!(@g=='y') APPLY 1+@n*2^2-6/4 AS m LIMIT 1 5", "8,x,31.5"),
        ("APPLY format('%s:%s',upper(@g),substr('hello',1,-2)) AS f LIMIT 0 1", "x,X:el"),
        ("GROUPBY 1 g LOAD 1 o", "LOAD cannot be applied after projectors or reducers"),
        (
            "SORTBY 1 n MAX 2 SORTBY 1 g",
            "Multiple SORTBY steps are not allowed. Sort multiple fields in a single step",
        ),
        ("GROUPBY 1 g SORTBY 1 n", "Property `n` not loaded nor in schema"),
        ("APPLY day(@n) AS d", "ERR The function day is not supported"),
    ] {
        for shards in 1..4 {
            assert_eq!(
                Database::of("g TAG n NUMERIC", shards, &documents).show(Operation::Aggregate, "*", steps),
                wanted,
                "{steps}"
            );
        }
    }
}

#[test]
fn a_hybrid_query_fuses_two_rankings() {
    let fields = "t TEXT v VECTOR FLAT 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2";
    let database = Database::of(fields, 2, &["t=red red;v=9", "t=red;v=1", "v=0"]);
    let show = |fusion| {
        database.show(
            Operation::Hybrid,
            "SEARCH",
            &format!("red SCORER DISMAX VSIM @v $q KNN 2 K 2 {fusion} PARAMS 2 q 0"),
        )
    };
    assert_eq!(show("COMBINE RRF 2 CONSTANT 3"), "b,0.4 a,0.25 c,0.25");
    assert_eq!(show("COMBINE LINEAR 4 ALPHA 1 BETA 4"), "c,4 b,3 a,2");
    assert_eq!(show("COMBINE RRF 2 CONSTANT 3 LOAD 1 __key ADDSCORES"), "0.4,b 0.25,a 0.25,c");
    let distances = "red VSIM @v $q KNN 4 K 2 YIELD_DISTANCE_AS d LOAD 1 __key LIMIT 0 1 PARAMS 2 q 0";
    assert_eq!(database.show(Operation::Hybrid, "SEARCH", distances), "b,1");
}

#[test]
fn tags_add_nothing_to_the_score_of_a_hybrid_query() {
    let fields = "c TAG v VECTOR FLAT 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2";
    let database = Database::of(fields, 1, &["c=red;v=1", "c=blue;v=0"]);
    let query = "@c:{red} VSIM @v $q KNN 2 K 2 COMBINE LINEAR 4 ALPHA 1 BETA 1 PARAMS 2 q 0";
    assert_eq!(database.show(Operation::Hybrid, "SEARCH", query), "b,1 a,0.5");
}

#[test]
fn a_loaded_text_keeps_its_case() {
    let database = Database::of("s TAG SORTABLE", 1, &["s=Foo"]);
    assert_eq!(database.show(Operation::Aggregate, "*", "LOAD * FILTER @s=='Foo'"), "Foo");
}

#[test]
fn a_query_beyond_a_limit_fails() {
    let mut database = Database::of("t TEXT", 1, &["t=word"; 20]);
    for open in ["(", "-", "~", "@t:"] {
        assert!(database.show(Operation::Search, &open.repeat(100_000), "").contains("nesting"), "{open}");
    }
    database.bytes_max = 1 << 20;
    let doubling = "APPLY format('%s%s',@t,@t) AS t ".repeat(60);
    assert_eq!(
        database.show(Operation::Aggregate, "*", &doubling),
        ReplyError::too_much_memory(1 << 20).text()
    );
    database.is_late = true;
    assert_eq!(database.show(Operation::Search, "word", ""), Budget::TIMED_OUT.text());
}
