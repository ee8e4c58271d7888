"""The peer of `cargo xtask bench --only vectors`. Answers each line `["method", arguments…]` with a number."""

# mypy: disable-error-code="import-not-found"
import json
import sys
from time import perf_counter

import faiss
import numpy

QUERIES = 500
NEIGHBOURS = 10
# Similarities that differ by less are a tie in float32.
TIE = 1e-6


class Peer:
    def __init__(self, path: str) -> None:
        rows = numpy.load(path)
        if rows.dtype != "<f4" or rows.ndim != 2 or len(rows) < 3 * QUERIES or not rows.flags.c_contiguous:
            sys.exit(f"{path} must have at least {3 * QUERIES} rows of float32")
        self.stored, self.queries = numpy.split(rows, [-QUERIES])

    def count(self) -> int:
        return len(self.stored)

    def dimensions(self) -> int:
        return len(self.stored[0])

    def build(self, algorithm: str) -> float:
        """Vectors per second."""
        kind = {"FLAT": "Flat", "HNSW": "HNSW16"}[algorithm]
        self.index = faiss.index_factory(self.dimensions(), kind, faiss.METRIC_INNER_PRODUCT)
        if algorithm == "HNSW":
            self.index.hnsw.efConstruction = 200
            self.index.hnsw.efSearch = 64
        begun = perf_counter()
        self.index.add(self.stored)
        return self.count() / (perf_counter() - begun)

    def search(self) -> float:
        """Queries per second, one at a time."""
        begun = perf_counter()
        self.found = [self.index.search(self.queries[at : at + 1], NEIGHBOURS)[1][0] for at in range(QUERIES)]
        return QUERIES / (perf_counter() - begun)

    def recall(self, found: list[list[int]] | None = None, percent: int = 100) -> float:
        """The percentage of true neighbours in `found` or the last search, among the first rows of each hundred."""
        scores = self.queries @ self.stored.T
        scores[:, numpy.arange(self.count()) % 100 >= percent] = -numpy.inf
        hits = 0
        for row, keys in zip(scores, found or self.found, strict=True):
            worst = numpy.partition(row, -NEIGHBOURS)[-NEIGHBOURS]
            hits += sum(1 for key in set(keys) if row[key] >= worst - TIE)
        return 100 * hits / (QUERIES * NEIGHBOURS)


if __name__ == "__main__":
    faiss.omp_set_num_threads(1)
    peer = Peer(sys.argv[1])
    for method, *arguments in map(json.loads, sys.stdin):
        print(getattr(peer, method)(*arguments), flush=True)
