//! The arguments of `FT.CREATE`, whose index is then filled and asked.

use meridian_search::Operation;

use crate::{
    index::{SCHEMA, answer},
    samples::texts,
};

pub(crate) fn run(arguments: &[u8]) {
    drop(answer(arguments, Operation::Search, b"(fox|@t:{red})=>[KNN 2 @v $q]\nPARAMS\n2\nq\nmmmAmmmA"));
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    texts(&[SCHEMA, "ON JSON PREFIX 1 a LANGUAGE german STOPWORDS 1 x SCHEMA $.t AS t TAG SEPARATOR ;"])
}
