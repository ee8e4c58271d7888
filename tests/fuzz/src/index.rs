//! A small search index, and the way of a request through it.

use std::{cell::Cell, sync::Arc, time::Duration};

use meridian_command::{
    Protocol, ReplyWriter,
    search::{Column, ColumnForm, Datum, DocumentContents, DocumentCopy},
};
use meridian_search::{Budget, Index, Merged, Operation, Receiver, Request, Schema, SearchError, Source};

pub(crate) const SCHEMA: &str = "SCHEMA t TAG INDEXMISSING n NUMERIC SORTABLE w TEXT WEIGHT 2 g GEO \
    v VECTOR HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC COSINE";
/// Each key lists its own fields.
const KEYS: [&str; 3] =
    ["t=red,blue;n=1;w=the running fox;g=13.4,52.5;v=aaaAzzzA", "t=red;n=-2.5;w=größer fox;v=zzzAaaaA", "w="];

struct Keys;

fn fields(key: &[u8], columns: &[Column]) -> Vec<Datum> {
    let words: Vec<&[u8]> = key.split(|byte| b";=".contains(byte)).collect();
    let copy = |column: &Column| match column.form {
        ColumnForm::Fields => Datum::List(words.iter().map(|word| Datum::Text(word.to_vec())).collect()),
        _ => words
            .chunks(2)
            .find(|pair| column.path == pair[0])
            .map_or(Datum::Missing, |pair| Datum::Text(pair[1].to_vec())),
    };
    columns.iter().map(copy).collect()
}

impl Source for Keys {
    fn fetch(
        &self,
        keys: &[&[u8]],
        columns: Vec<Column>,
        _: bool,
        _: &Budget<'_>,
        each: Receiver<'_>,
    ) -> Result<(), SearchError> {
        keys.iter().enumerate().try_for_each(|(at, key)| each(at, fields(key, &columns)))
    }
}

/// Runs a request as if on two equal shards. Spaces separate the words of the schema, and line feeds the arguments.
pub(crate) fn answer(schema: &[u8], operation: Operation, arguments: &[u8]) -> Result<(), SearchError> {
    let args: Vec<&[u8]> =
        std::iter::once(&b"index"[..]).chain(arguments.split(|byte| *byte == b'\n')).collect();
    let request = Request::parse(operation, &args)?;
    let schema = Schema::parse(&schema.split(|byte| *byte == b' ').collect::<Vec<_>>())?;
    let columns = schema.columns();
    let mut index = Index::new(Arc::new(schema));
    for key in KEYS.map(str::as_bytes) {
        index.put(DocumentCopy {
            key: key.into(),
            due_ms: None,
            contents: DocumentContents::Fields(fields(key, &columns)),
        });
    }
    // Steps stand in for the clock, so that an input behaves the same in every run.
    let checks = Cell::new(0);
    let is_late = || checks.replace(checks.get() + 1) > 10_000;
    let budget = Budget::new(16 << 20, &is_late);
    let part = Merged::encode(index.select(&request, &Keys, &budget)?.finish(&request, &Keys, &budget)?);
    let merged = request.merge(vec![part; 2], &budget)?;
    for protocol in [Protocol::Resp2, Protocol::Resp3] {
        let mut reply = Vec::new();
        request.write(&merged, Duration::ZERO, &mut ReplyWriter::new(&mut reply, protocol));
        let length = reply.len();
        let decoded = meridian_resp::decode(&bytes::Bytes::from(reply)).expect("a reply is RESP");
        assert_eq!(decoded.map(|(_, read)| read), Some(length));
    }
    Ok(())
}
