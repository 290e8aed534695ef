"""Prints a code block of a page: block.py PAGE HEADING LANGUAGE [INDEX]. HEADING is the beginning of a heading."""

import re
import sys
from pathlib import Path


def block(page, heading, language, index=0):
    """Returns the code block with this index, counted per language, in a section, or else in a subsection."""
    text = Path(page).read_text(encoding="utf-8")
    sections, subsections = (
        [part for part in re.split(mark, text, flags=re.MULTILINE) if part.startswith(heading)]
        for mark in ("^## ", "^###? ")
    )
    [section] = sections or subsections
    return re.findall(rf"^```{language}\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)[index]


if __name__ == "__main__":
    page, heading, language, *index = sys.argv[1:]
    print(block(page, heading, language, *map(int, index)), end="")
