"""Writes embeddings of WordNet's glosses, by all-MiniLM-L6-v2, for `cargo xtask bench --vectors FILE.npy`.

Needs Debian's wordnet-base, and numpy, onnxruntime, tokenizers 1 and huggingface_hub. Downloads the model.
"""

# mypy: disable-error-code="import-not-found"
import argparse
import random
import re
from pathlib import Path

import huggingface_hub
import numpy
import onnxruntime
import tokenizers


def model_file(name: str) -> str:
    return str(huggingface_hub.hf_hub_download("Xenova/all-MiniLM-L6-v2", name))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("file", type=Path)
    parser.add_argument("--count", type=int, default=100_500)
    parser.add_argument("--wordnet", type=Path, default="/usr/share/wordnet")
    options = parser.parse_args()
    text = "".join((options.wordnet / f"data.{part}").read_text("latin-1") for part in ("noun", "verb", "adj", "adv"))
    glosses = sorted(set(re.findall(r"^\d.*? \| (.*\S)", text, re.MULTILINE)))
    tokenizer = tokenizers.Tokenizer.from_file(model_file("tokenizer.json"))
    tokenizer.padding = None
    encoder = tokenizer.compile()
    session = onnxruntime.InferenceSession(model_file("onnx/model.onnx"))
    rows = []
    for gloss in random.Random(0).sample(glosses, options.count):
        tokens = encoder.encode(gloss)
        inputs = {"input_ids": tokens.ids, "attention_mask": tokens.attention_mask, "token_type_ids": tokens.type_ids}
        mean = session.run(None, {name: [values] for name, values in inputs.items()})[0][0].mean(axis=0)
        rows.append(mean / numpy.linalg.norm(mean))
    numpy.save(options.file, numpy.array(rows, "<f4"))


if __name__ == "__main__":
    main()
