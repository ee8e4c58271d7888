"""Runs the Python blocks of docs/topics/search.md on the empty database at REDIS_URL, with stand-ins for models."""

import re
import zlib
from pathlib import Path

PAGE = Path(__file__).resolve().parents[2] / "docs/topics/search.md"
prompts = []


def embed(text):
    places = [zlib.crc32(word.encode()) % 384 for word in text.split()]
    return [float(places.count(place)) for place in range(384)]


def ask_model(prompt):
    prompts.append(prompt)
    return f"answer {len(prompts)}"


def start(block):
    names = {"embed": embed, "ask_model": ask_model}
    exec(block, names)  # noqa: S102 (the manual is under test)
    return names


cache, agent = re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL)

answer = start(cache)["answer"]
assert answer("ann", "how do I reset my password") == "answer 1"
assert answer("ann", "how do I reset my password please") == "answer 1"
assert answer("bob", "how do I reset my password") == "answer 2"
assert answer("ann", "where is the invoice") == "answer 3"

start(agent)["chat"]("ann", "monday", "my cat is Tom")
chat = start(agent)["chat"]
chat("ann", "monday", "I like tea")
assert prompts[-1].endswith("my cat is Tom\nanswer 4\nI like tea"), prompts
chat("ann", "friday", "who is my cat")
assert prompts[-1] == "Known: my cat is Tom; I like tea\nwho is my cat", prompts
chat("bob", "friday", "who is my cat")
assert prompts[-1] == "Known: \nwho is my cat", prompts
