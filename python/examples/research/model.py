"""A scripted stand-in for a language model and a search engine. Like a real model, it words each answer differently."""

import asyncio
import random
import re
from collections.abc import AsyncIterator

SECONDS_PER_WORD = 0.12


async def stream(instruction: str, material: list[str]) -> AsyncIterator[str]:
    """Yields an answer word by word: three questions for `plan`, and otherwise a report."""
    if instruction == "plan":
        subject = material[0]
        text = f"Where does {subject} begin?\nWho depends on {subject}?\nHow is {subject} changing?"
    else:
        opening = random.choice(["Three findings stand out.", "Here is what the sources say.", "The picture is clear."])
        text = " ".join([opening, *material, "A real model would now draw a conclusion, and send you its bill."])
    for word in re.findall(r"\S+\s*", text):
        await asyncio.sleep(SECONDS_PER_WORD)
        yield word


async def search(question: str) -> str:
    await asyncio.sleep(10 * SECONDS_PER_WORD * random.random())
    return f"{random.randint(3, 40)} sources agree on “{question}”"
