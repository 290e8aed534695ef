//! Checks the sources against the architecture of the crate.
//!
//! Every module belongs to a layer, and may only import from lower layers. Import cycles between files are not allowed.
//!
//! The test also checks that the store has no async code, that each library is used only in its module, that `unsafe` is
//! used in two files only, and that files are short and start with a module comment. Code under `#[cfg(test)]` may
//! import anything, but must not use `unsafe` either.

mod cycles;
mod layers;
mod rules;
mod samples;
mod scan;

use std::{
    collections::BTreeSet,
    fmt, fs, io,
    path::{Path, PathBuf},
};

use self::{
    cycles::CircularImport,
    layers::{Layers, Module, is_within},
    rules::{API_USERS_OF_CORE, FILE_LINES_MAX, GATED_METHODS, LIBRARIES, PROST_NAMES_FOR_ALL, UNSAFE_FILES},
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

#[test]
fn every_module_of_the_table_exists() {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    for module in Layers::read().modules() {
        let path = src.join(module.name.replace("::", "/"));
        assert!(path.is_dir() || path.with_extension("rs").is_file(), "`{}` does not exist", module.name);
    }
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
    let (layers, mut violations) = (Layers::read(), Vec::new());
    for source in &sources {
        let is_test_only = test_files.iter().any(|place| is_in(&source.file, place));
        check_form(source, is_test_only, &mut violations);
        if !is_test_only && source.file != "lib.rs" {
            check_code(source, &layers, &mut violations);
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

/// Checks the rules that do not apply to test code.
fn check_code(source: &Source, layers: &Layers, violations: &mut Vec<Violation>) {
    let mut report = |line, what| violations.push(Violation { file: source.file.clone(), line, what });
    let here = cycles::module_path(&source.file);
    let name = here.join("::");
    let module = match layers.module_of(&name) {
        Some(module) if module.name == name || !layers.is_group(module.name) => module,
        // Such a file only declares its modules.
        None if layers.is_group(&name) && !source.text.contains('{') => return,
        _ => return report(1, format!("`{name}` has no layer: add it to docs/internals/architecture.md")),
    };
    let code = scan::without_tests(&source.tokens).tokens;
    if module.is_in("store") || (module.is_in("base") && !module.is_in("base::task")) {
        for token in code.iter().filter(|token| matches!(token.text.as_str(), "async" | "await")) {
            report(token.line, format!("`{}` in `{}`", token.text, module.name));
        }
    }
    let is_above_gate = layers.module_of("cluster::node").is_some_and(|gate| module.is_above(gate));
    for call in code.windows(3).filter(|_| is_above_gate) {
        if call[0].text == "consensus" && GATED_METHODS.contains(&call[2].text.as_str()) {
            report(call[2].line, format!("`{}` bypasses the gate: use a method of `Core`", call[2].text));
        }
    }
    for access in code.windows(3).filter(|_| module.is_in("api") && !API_USERS_OF_CORE.contains(&module.name)) {
        if access[0].text == "services" && access[2].text == "core" {
            report(access[2].line, "`services.core` in a front end: call a service".to_owned());
        }
    }
    for path in scan::paths(&code) {
        if let Some(what) = wrong_import(layers, module, &here, &path).or_else(|| wrong_library(&source.file, &path)) {
            report(path.line, what);
        }
    }
}

/// Returns a description of the violation if a path in the module `here` leads to a layer that is not below `from`.
fn wrong_import(layers: &Layers, from: &Module, here: &[String], path: &PathFound) -> Option<String> {
    let climbs = path.parts.iter().take_while(|part| *part == "super").count();
    let target = match path.parts.split_first()? {
        (root, rest) if root == "crate" => rest.join("::"),
        _ if climbs > 0 => [&here[..here.len().checked_sub(climbs)?], &path.parts[climbs..]].concat().join("::"),
        _ => return None,
    };
    // Such a path stands in `pub(…)`, and imports nothing.
    if target.is_empty() || is_within(&here.join("::"), &target) {
        return None;
    }
    match layers.module_of(&target) {
        None => Some(format!("imports `{target}`, which has no layer")),
        Some(to) if to.name == from.name || from.is_above(to) => None,
        Some(to) => Some(format!("imports `{}`, which is not below `{}`", to.name, from.name)),
    }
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
