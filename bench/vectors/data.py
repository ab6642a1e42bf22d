"""The vectors of the benchmark: embeddings of real sentences, and mixtures of them."""

import glob
import os
import random
import re
import sysconfig
from pathlib import Path

import numpy as np

MODEL = "Xenova/all-MiniLM-L6-v2"
DIMENSIONS = 384
REAL, REAL_QUERIES, QUERIES = 20_300, 200, 10_000


def sentences():
    """Short English sentences from the documentation on this machine: of Rust's crates, of Python, and ours."""
    patterns = ["~/.cargo/registry/src/*/*/*.md", f"{Path(__file__).parents[2]}/docs/**/*.md", f"{sysconfig.get_path('stdlib')}/**/*.py"]
    found = set()
    for file in (file for pattern in patterns for file in glob.glob(os.path.expanduser(pattern), recursive=True)):
        text = " ".join(Path(file).read_text(errors="ignore").split())
        found.update(re.findall(r"[A-Z][a-z]+(?: [A-Za-z,'-]+){4,13}(?=[.:])", text))
    return sorted(random.Random(1).sample(sorted(found), REAL + REAL_QUERIES), key=len)


def embed(texts):
    import onnxruntime
    from huggingface_hub import hf_hub_download
    from tokenizers import Tokenizer

    tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json"))
    tokenizer.enable_truncation(24)
    tokenizer.enable_padding()
    model, batches = onnxruntime.InferenceSession(hf_hub_download(MODEL, "onnx/model.onnx")), []
    for start in range(0, len(texts), 64):
        encoded = tokenizer.encode_batch(texts[start : start + 64])
        ids, mask = np.array([it.ids for it in encoded]), np.array([it.attention_mask for it in encoded])
        tokens = model.run(None, {"input_ids": ids, "attention_mask": mask, "token_type_ids": ids * 0})[0]
        batches.append((tokens * mask[..., None]).sum(axis=1))
    return np.random.default_rng(1).permutation(normalized(np.concatenate(batches)))


def normalized(vectors):
    return (vectors / np.linalg.norm(vectors, axis=1, keepdims=True)).astype("<f4")


def make(count, file):
    """Returns `count` vectors, as many to replace them, and queries. The first queries are real, and none is in the data."""
    if not file.exists():
        embed(sentences()).tofile(file)
    queries, real = np.split(np.fromfile(file, "<f4").reshape(-1, DIMENSIONS), [REAL_QUERIES])
    generator = np.random.default_rng(1)

    def mixtures(count):
        first, second = generator.integers(len(real), size=(2, count))
        weights = generator.uniform(0.5, 0.8, size=(count, 1)).astype("<f4")
        return normalized(weights * real[first] + (1 - weights) * real[second])

    vectors = generator.permutation(np.concatenate([real, mixtures(max(count - len(real), 0))])[:count])
    # So many that no cache has the vectors of all their results.
    return vectors, mixtures(count), np.concatenate([queries, mixtures(QUERIES - REAL_QUERIES)])


def drop_from_cache(directory):
    for file in Path(directory).rglob("*"):
        if file.is_file():
            with open(file, "rb") as opened:
                os.fsync(opened.fileno())
                os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
