//! Checks the sources against the architecture of the crate.
//!
//! Every top-level module belongs to a layer, and may only import from lower layers. The same holds for the modules
//! inside `api`. Import cycles between files are not allowed.
//!
//! The test also checks that there is no async code below `consensus`, that each library is used only in its module,
//! that `unsafe` is used in two files only, that files are short and start with a module comment, and that the comment
//! in `lib.rs` lists every module. Code under `#[cfg(test)]` may import anything, but must not use `unsafe` either.

mod cycles;
mod layers;
mod samples;
mod scan;

use std::{
    collections::BTreeSet,
    fmt, fs, io,
    path::{Path, PathBuf},
};

use self::{
    cycles::CircularImport,
    layers::{
        API_MODULES, ASYNC_LAYER_MIN, FILE_LINES_MAX, GATED_METHODS, LIBRARIES, MODULES, Module, PROST_NAMES_FOR_ALL,
        UNSAFE_FILES, layer_of, may_import,
    },
    scan::{PathFound, Token},
};

#[derive(Debug, PartialEq, Eq)]
struct Violation {
    /// Path relative to `src`.
    file: String,
    /// Line number, starting at 1.
    line: usize,
    what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "src/{}:{}: {}", self.file, self.line, self.what)
    }
}

/// One source file.
struct Source {
    /// Path relative to `src`, with `/` as separator.
    file: String,
    text: String,
    tokens: Vec<Token>,
}

#[test]
fn sources_follow_the_architecture() {
    let violations = check(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src")).expect("sources are readable");
    let lines: Vec<String> = violations.iter().map(ToString::to_string).collect();
    assert!(lines.is_empty(), "{} violations of the architecture:\n{}", lines.len(), lines.join("\n"));
}

/// Returns all violations in the directory `src`.
fn check(src: &Path) -> io::Result<Vec<Violation>> {
    let mut sources = Vec::new();
    for path in rust_files(src)? {
        let text = fs::read_to_string(&path)?;
        let relative = path.strip_prefix(src).map_err(io::Error::other)?;
        let tokens = scan::tokens(&text);
        sources.push(Source { file: relative.to_string_lossy().replace('\\', "/"), text, tokens });
    }
    let test_files = test_only_files(&sources);
    let mut violations = Vec::new();
    for source in &sources {
        let is_test_only = test_files.iter().any(|place| is_in(&source.file, place));
        check_form(source, is_test_only, &mut violations);
        if source.file == "lib.rs" {
            check_map(source, &sources, &mut violations);
        } else if !is_test_only {
            check_code(source, &mut violations);
        }
    }
    check_cycles(&sources, &test_files, &mut violations);
    Ok(violations)
}

/// Checks that there are no import cycles between files.
fn check_cycles(sources: &[Source], test_files: &BTreeSet<String>, violations: &mut Vec<Violation>) {
    let is_test_only = |source: &&Source| test_files.iter().any(|place| is_in(&source.file, place));
    let modules = sources.iter().filter(|source| !is_test_only(source)).map(|source| {
        let code = scan::without_tests(&source.tokens).tokens;
        cycles::Module::new(source.file.clone(), scan::paths(&code))
    });
    for CircularImport { file, line, imported } in cycles::circular_imports(modules.collect()) {
        violations.push(Violation { file, line, what: format!("imports {imported}, which imports this file") });
    }
}

fn rust_files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(rust_files(&path)?);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

/// Returns the files that are compiled only for tests, and the directories of such files with a `/` at the end.
fn test_only_files(sources: &[Source]) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for source in sources {
        let directory = match source.file.rsplit_once('/') {
            Some((directory, "mod.rs")) => format!("{directory}/"),
            None if matches!(source.file.as_str(), "lib.rs" | "main.rs") => String::new(),
            _ => format!("{}/", source.file.trim_end_matches(".rs")),
        };
        for module in scan::without_tests(&source.tokens).test_modules {
            found.insert(format!("{directory}{module}.rs"));
            found.insert(format!("{directory}{module}/"));
        }
    }
    found
}

/// Returns true if `place` is the file itself, or a directory that contains it.
fn is_in(file: &str, place: &str) -> bool {
    file == place || (place.ends_with('/') && file.starts_with(place))
}

/// Checks the rules for all files, including tests. Only test files may lack a module comment.
fn check_form(source: &Source, is_test_only: bool, violations: &mut Vec<Violation>) {
    let mut report = |line, what| violations.push(Violation { file: source.file.clone(), line, what });
    let lines = source.text.lines().count();
    if lines > FILE_LINES_MAX {
        report(lines, format!("{lines} lines, more than {FILE_LINES_MAX}"));
    }
    if !is_test_only && !source.text.starts_with("//!") {
        report(1, "does not begin with a //! comment".to_owned());
    }
    if UNSAFE_FILES.iter().all(|file| source.file != *file) {
        for token in source.tokens.iter().filter(|token| token.text == "unsafe") {
            report(token.line, format!("`unsafe` outside {}", UNSAFE_FILES.join(", ")));
        }
    }
}

/// Checks that the module comment in `lib.rs` lists every existing top-level module.
fn check_map(lib: &Source, sources: &[Source], violations: &mut Vec<Violation>) {
    let map: String = lib.text.lines().filter(|line| line.starts_with("//!")).collect();
    for module in &MODULES {
        let is_there = sources.iter().any(|source| {
            source.file == format!("{}.rs", module.name) || is_in(&source.file, &format!("{}/", module.name))
        });
        if is_there && !map.contains(&format!("`{}`", module.name)) {
            let what = format!("the //! comment does not list the module `{}`", module.name);
            violations.push(Violation { file: lib.file.clone(), line: 1, what });
        }
    }
}

/// Checks the rules that do not apply to test code.
fn check_code(source: &Source, violations: &mut Vec<Violation>) {
    let mut report = |line, what| violations.push(Violation { file: source.file.clone(), line, what });
    let name = source.file.split(['/', '.']).next().unwrap_or_default();
    let Some(module) = MODULES.iter().find(|module| module.name == name) else {
        report(1, format!("`{name}` has no layer: add it to tests/it/architecture/layers.rs"));
        return;
    };
    let code = scan::without_tests(&source.tokens).tokens;
    if module.layer < ASYNC_LAYER_MIN {
        for token in code.iter().filter(|token| matches!(token.text.as_str(), "async" | "await")) {
            report(token.line, format!("`{}` below layer {ASYNC_LAYER_MIN}", token.text));
        }
    }
    for call in code.windows(3).filter(|_| Some(module.layer) > layer_of("member")) {
        if call[0].text == "consensus" && GATED_METHODS.contains(&call[2].text.as_str()) {
            report(call[2].line, format!("`{}` bypasses the gate: use a method of `Core`", call[2].text));
        }
    }
    for path in scan::paths(&code) {
        if let Some(what) = wrong_import(module, &source.file, &path)
            .or_else(|| wrong_api_import(&source.file, &path))
            .or_else(|| wrong_library(&source.file, &path))
        {
            report(path.line, what);
        }
    }
}

/// Returns a description of the violation if a path is a forbidden import of another top-level module.
fn wrong_import(module: &Module, file: &str, path: &PathFound) -> Option<String> {
    let parts: Vec<&str> = path.parts.iter().map(String::as_str).collect();
    let to = match parts.as_slice() {
        ["crate", to, ..] => *to,
        ["revgate", to, ..] if module.name == "main" => *to,
        ["super", ..] => {
            let climbs = parts.iter().take_while(|part| **part == "super").count();
            let to = parts.get(climbs)?;
            // A path that does not reach the crate root stays within the top-level module.
            if climbs < depth_of(file) || layer_of(to).is_none() {
                return None;
            }
            to
        }
        _ => return None,
    };
    if may_import(module, to) {
        return None;
    }
    let (here, there) = (module.layer, layer_of(to));
    Some(match there {
        Some(there) if there > here => format!("imports `{to}` (layer {there}), which is above layer {here}"),
        Some(_) => format!("imports `{to}`, which is in the same layer ({here})"),
        None => format!("imports `{to}`, which has no layer"),
    })
}

/// Returns a description of the violation if a path is a forbidden import inside `api`.
fn wrong_api_import(file: &str, path: &PathFound) -> Option<String> {
    let from = file.strip_prefix("api/")?.split(['/', '.']).next().filter(|name| *name != "mod")?;
    let climbs = path.parts.iter().take_while(|part| *part == "super").count();
    let to = match path.parts.as_slice() {
        [root, api, to, ..] if root == "crate" && api == "api" => to,
        parts if climbs > 0 && climbs + 1 == depth_of(file) => parts.get(climbs)?,
        _ => return None,
    };
    let layer_of = |name: &str| API_MODULES.iter().find(|module| module.name == name).map(|module| module.layer);
    match (layer_of(from), layer_of(to)) {
        (None, _) => Some(format!("`api::{from}` has no layer: add it to tests/it/architecture/layers.rs")),
        (here, there @ Some(_)) if from == to || there < here => None,
        _ => Some(format!("imports `api::{to}`, which is not below `api::{from}`")),
    }
}

/// Returns the module depth of a file: 1 for `wal/mod.rs`, 2 for `wal/reader.rs`.
fn depth_of(file: &str) -> usize {
    let parts = file.split('/').count();
    if file.ends_with("/mod.rs") { parts - 1 } else { parts }
}

/// Returns a description of the violation if a path uses a library outside its module.
fn wrong_library(file: &str, path: &PathFound) -> Option<String> {
    // The name of a library is the first part of a path.
    let (library, places) = LIBRARIES
        .iter()
        .find(|(library, _)| path.parts.first().is_some_and(|first| first == library))
        .filter(|_| path.parts.len() > 1)?;
    if places.iter().any(|place| is_in(file, place)) {
        return None;
    }
    let shared = *library == "prost" && PROST_NAMES_FOR_ALL.contains(&path.parts[1].as_str());
    (!shared).then(|| format!("`{}` outside {}", path.parts.join("::"), places.join(", ")))
}
