"""Reads the Markdown pages of a repository: their code blocks, their inline code, and the commands in both."""

import re
import shlex
import subprocess
import textwrap
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
FENCE = re.compile(r"^ *```(\w*)\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
SHELLS = {"sh", "bash", "shell"}
# Words that can stand before the name of a program.
PREFIX = re.compile(r"do|then|else|if|elif|while|until|time|!|\{|\w+(\[.*\])?=.*", re.DOTALL)


def files(root, pattern="*"):
    """Returns the files of the repository, including new ones. Omits symbolic links."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", pattern]
    names = subprocess.run(command, cwd=root, check=True, capture_output=True, text=True).stdout.split("\0")
    return [path for name in sorted(set(names)) if (path := root / name).is_file() and not path.is_symlink()]


def blocks(text):
    """Returns the language and the code of each block."""
    return [(language, textwrap.dedent(code)) for language, code in FENCE.findall(text)]


def prose(text):
    return FENCE.sub("", text)


def inline_code(text):
    return [" ".join(code.split()) for code in re.findall(r"`([^`]+)`", prose(text))]


def simple_commands(script):
    """Returns the words of each command in a shell script, beginning with the program."""
    script = re.sub(r"(^|\s)#\s.*", "", script.replace("\\\n", " "), flags=re.MULTILINE)
    script = re.sub(r"\$\(\(.*\)\)", "0", script)
    lexer = shlex.shlex(script + "\n", posix=True, punctuation_chars="();<>|&\n")
    lexer.whitespace, lexer.whitespace_split, lexer.commenters = " \t", True, ""
    commands, words = [], []
    for word in lexer:
        if re.fullmatch(r"[<>]+&?", word):
            next(lexer, None)
        elif re.fullmatch(r"[();<>|&\n]+", word):
            if words and words[0] not in ("for", "done", "fi", "}"):
                commands.append(words)
            words = []
        else:
            # The lexer does not look into double quotes.
            for inner in re.findall(r"\$\(([^()]+)\)", word):
                commands += simple_commands(inner)
            if words or not PREFIX.fullmatch(word):
                words.append(word)
    return commands
