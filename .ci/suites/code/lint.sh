#!/usr/bin/env bash
# Runs the linter of each language other than Rust on new files, and the type checker on new files outside tests/. Files in
# .ci/lint/exempt are older than these checks.
source "$(dirname "$0")/../../lib.sh"

readonly NODE_TOOLS="$TOOL_DIR/lint/node_modules/.bin"

have git git && have shellcheck shellcheck && have go golang-go &&
    python_environment lint --requirement .ci/lint/requirements.txt && node_packages lint .ci/lint/package.json ||
    skip "the linters are not available here"

# Prints the language of a file, from its name or from its first line.
language() {
    case $1 in
    *.py) echo python ;;
    *.sh) echo shell ;;
    *.go) echo go ;;
    *.js | *.mjs | *.cjs | *.ts) echo javascript ;;
    *) head -c 100 "$1" | sed -nE '1{s/^#!.*\bpython3?\b.*/python/p; s/^#!.*\b(ba)?sh\b.*/shell/p}' ;;
    esac
}

ruff_accepts() { "$PYTHON" -m ruff check --no-cache --config .ci/lint/ruff.toml "$@"; }
# mypy would not report errors below PYTHONPATH.
mypy_accepts() { PYTHONPATH='' MYPYPATH=tests:clients/python "$PYTHON" -m mypy --strict --scripts-are-modules --follow-imports=silent --cache-dir "$TOOL_DIR/mypy" "$@"; }
shellcheck_accepts() { shellcheck --external-sources --source-path=. --exclude="$SHELLCHECK_EXCLUDED" "$@"; }
biome_accepts() { "$NODE_TOOLS/biome" lint --error-on-warnings --config-path .ci/lint/biome.json "$@"; }
tsc_accepts() {
    "$NODE_TOOLS/tsc" --noEmit --strict --allowJs --checkJs --skipLibCheck --target esnext --module nodenext \
        --types node --typeRoots "$TOOL_DIR/lint/node_modules/@types" "$@"
}
# go vet reads whole packages, so this function ignores its findings in other files.
vet_accepts() {
    local file
    for file in "$@"; do
        go -C "$(dirname "$file")" vet -json . >"$WORK/vet" 2>&1 || { cat "$WORK/vet" && return 1; }
        if grep -FA 3 "\"posn\": \"$(realpath "$file"):" "$WORK/vet"; then return 1; fi
    done
}
# Suites use `A && B || skip` (SC2015), compute the path of lib.sh (SC1091), and pass functions to `check` (SC2317).
readonly SHELLCHECK_EXCLUDED=SC2015,SC1091,SC2317

# Runs a tool on a sample, which it must reject for the given reason, and then on the files that are listed in LIST.
# lint TOOL LIST SAMPLE_NAME SAMPLE_TEXT REASON
lint() {
    local tool=$1 sample="$TOOL_DIR/lint/$1/$3" files
    mapfile -t files <"$WORK/$2"
    mkdir -p "$(dirname "$sample")"
    printf '%b\n' "$4" >"$sample"
    if "${tool}_accepts" "$sample" >"$WORK/said" 2>&1 || ! grep -qF "$5" "$WORK/said"; then
        cat "$WORK/said"
        fail "$tool does not report the fault of its sample"
    elif [ "${#files[@]}" -gt 0 ]; then
        check "$tool accepts ${#files[@]} new files" "${tool}_accepts" "${files[@]}"
    fi
}

touch "$WORK"/{python,shell,go,javascript}
git -c core.quotePath=false ls-files --cached --others --exclude-standard | grep -vxFf .ci/lint/exempt >"$WORK/new"
while read -r file; do
    if [ -f "$file" ] && [ ! -L "$file" ]; then echo "$file" >>"$WORK/$(language "$file" | grep . || echo other)"; fi
done <"$WORK/new"
sed '/^tests\//d' "$WORK/python" >"$WORK/python-source"
# The suite `console` checks the types of the console, with the declarations of its libraries.
sed '/^tests\//d; /^src\/api\/console\//d' "$WORK/javascript" >"$WORK/javascript-source"
mkdir -p "$TOOL_DIR/lint/vet" && printf 'module sample\n\ngo 1.27\n' >"$TOOL_DIR/lint/vet/go.mod"

lint ruff python sample.py 'import os' F401
lint mypy python-source sample.py 'def double(number):\n    return 2 * number' no-untyped-def
lint shellcheck shell sample.sh '#!/bin/sh\nrm \x241' SC2086
lint vet go sample.go 'package sample\nimport "fmt"\nfunc F() { fmt.Printf("%d", "text") }' 'wrong type'
lint biome javascript sample.js 'debugger;' noDebugger
lint tsc javascript-source sample.mjs 'export const double = number => 2 * number;' TS7006
finish
