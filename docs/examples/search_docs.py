"""Searches this documentation by meaning. docs/search-by-meaning.md explains it.

python search_docs.py load              embeds the paragraphs, and stores them
python search_docs.py ask QUESTION      prints the three closest ones
"""

import os
import re
import sys
import textwrap
from pathlib import Path

import numpy
import onnxruntime
import redis
from huggingface_hub import hf_hub_download
from redis.commands.search.query import Query
from tokenizers import Tokenizer

# sentence-transformers/all-MiniLM-L6-v2 in the format ONNX, which needs no PyTorch.
MODEL = "Xenova/all-MiniLM-L6-v2"
DOCS = Path(__file__).resolve().parents[1]
INDEX = "docs PREFIX 1 doc: SCHEMA page TAG text TEXT vector VECTOR HNSW 6 TYPE FLOAT32 DIM 384 DISTANCE_METRIC COSINE"

server = redis.from_url(os.environ.get("REDIS_URL", "redis://127.0.0.1:6379"))
model = onnxruntime.InferenceSession(hf_hub_download(MODEL, "onnx/model.onnx"))
tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json"))
tokenizer.no_padding()
tokenizer.enable_truncation(256)


def embed(text):
    """384 numbers as bytes: the mean of the vectors of the text's tokens."""
    tokens = numpy.array([tokenizer.encode(text).ids], dtype=numpy.int64)
    inputs = {"input_ids": tokens, "attention_mask": numpy.ones_like(tokens), "token_type_ids": numpy.zeros_like(tokens)}
    return model.run(None, inputs)[0][0].mean(axis=0).astype("<f4").tobytes()


def paragraphs():
    """Yields page, heading and text. It omits code, tables, and the guide, which contains the questions."""
    for page in sorted(set(DOCS.glob("*.md")) - {DOCS / "search-by-meaning.md"}):
        heading = ""
        for block in re.sub(r"(?ms)^```.*?^```", "", page.read_text(encoding="utf-8")).split("\n\n"):
            text = " ".join(block.split())
            if text.startswith("#"):
                heading = text.lstrip("# ")
            elif len(text) > 100 and not text.startswith("|"):
                yield page.name, heading, text


def load():
    try:
        server.execute_command("FT.DROPINDEX", "docs", "DD")
    except redis.ResponseError as error:
        if "Unknown Index name" not in str(error):
            raise
    server.execute_command("FT.CREATE", *INDEX.split())
    for number, (page, heading, text) in enumerate(paragraphs()):
        fields = {"page": page, "heading": heading, "text": text, "vector": embed(f"{heading}. {text}")}
        server.hset(f"doc:{number}", mapping=fields)
    print(f"stored {server.ft('docs').info()['num_docs']} paragraphs")


def ask(question):
    query = Query("*=>[KNN 3 @vector $question AS distance]").sort_by("distance").return_fields("page", "heading", "text")
    for hit in server.ft("docs").search(query, {"question": embed(question)}).docs:
        print(f"{hit.page}: {hit.heading}\n    {textwrap.shorten(hit.text, 110, placeholder=' …')}")


match sys.argv[1:]:
    case ["load"]:
        load()
    case ["ask", question]:
        ask(question)
    case _:
        sys.exit(__doc__)
