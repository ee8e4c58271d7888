//! A query with the options of `FT.SEARCH`.

use meridian_search::Operation;

use crate::{
    index::{SCHEMA, answer},
    samples::texts,
};

pub(crate) fn run(arguments: &[u8]) {
    drop(answer(SCHEMA.as_bytes(), Operation::Search, arguments));
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    texts(&[
        "@t:{red|b*} -@n:[(1 +inf] | ~\"running fox\"\nWITHSCORES\nSCORER\nTFIDF\nSLOP\n1",
        "(@w:(%fix%|*unn*))=>{$weight: 2} | ismissing(@t) | @n>=1\nDIALECT\n2",
        "@g:[13 52 100 km]\nRETURN\n3\nn\nAS\nm\nSORTBY\nn\nDESC\nLIMIT\n0\n2",
        "*=>[KNN 2 @v $q EF_RUNTIME 9 AS d]\nPARAMS\n2\nq\nmmmAmmmA",
        "@v:[VECTOR_RANGE 1 $q]=>{$YIELD_DISTANCE_AS: d}\nPARAMS\n2\nq\nmmmAmmmA\nDIALECT\n3",
    ])
}
