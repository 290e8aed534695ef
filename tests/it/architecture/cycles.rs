//! Finds import cycles between source files.
//!
//! A module and its ancestors may use each other: parents declare their children, and children use the types that their
//! parents define. An import through a re-export counts as an import of the file that defines the item.

use std::collections::{BTreeMap, BTreeSet};

use super::scan::PathFound;

/// Longest chain of re-exports that is followed.
const REEXPORTS_MAX: usize = 8;

/// A module path without `crate`: `["wal", "reader"]` for `wal/reader.rs`.
type ModulePath = Vec<String>;

/// A source file, with the paths in its code.
pub(super) struct Module {
    file: String,
    paths: Vec<PathFound>,
    /// Paths with more than one part, grouped by their last part.
    imports: BTreeMap<String, Vec<Vec<String>>>,
}

impl Module {
    pub(super) fn new(file: String, paths: Vec<PathFound>) -> Module {
        let mut imports: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for PathFound { parts, .. } in paths.iter().filter(|path| path.parts.len() > 1) {
            imports.entry(parts[parts.len() - 1].clone()).or_default().push(parts.clone());
        }
        Module { file, paths, imports }
    }
}

/// An import that is part of a cycle.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct CircularImport {
    pub(super) file: String,
    pub(super) line: usize,
    pub(super) imported: String,
}

/// Returns every import that leads back to the importing file.
pub(super) fn circular_imports(modules: Vec<Module>) -> Vec<CircularImport> {
    let modules: BTreeMap<ModulePath, Module> =
        modules.into_iter().map(|module| (module_path(&module.file), module)).collect();
    let imports: BTreeMap<&ModulePath, BTreeMap<ModulePath, usize>> =
        modules.keys().map(|path| (path, imports_of(&modules, path))).collect();
    let mut found = Vec::new();
    for (path, imported) in &imports {
        for (target, line) in imported.iter().filter(|(target, _)| reaches(&imports, target, path)) {
            let (file, imported) = (modules[*path].file.clone(), modules[target].file.clone());
            found.push(CircularImport { file, line: *line, imported });
        }
    }
    found
}

/// Returns the module path of a file, which is empty for `lib.rs`.
pub(super) fn module_path(file: &str) -> ModulePath {
    let path = file.trim_end_matches(".rs");
    let path = path.strip_suffix("/mod").unwrap_or(path);
    if path == "lib" { Vec::new() } else { path.split('/').map(str::to_owned).collect() }
}

/// Returns the modules that a module imports, with the first line of each import.
fn imports_of(modules: &BTreeMap<ModulePath, Module>, from: &ModulePath) -> BTreeMap<ModulePath, usize> {
    let mut imports = BTreeMap::new();
    for path in modules[from].paths.iter().filter(|path| path.parts.len() > 1) {
        let Some(target) = absolute(modules, from, &path.parts).and_then(|path| definition(modules, path)) else {
            continue;
        };
        if !from.starts_with(&target) && !target.starts_with(from) {
            imports.entry(target).or_insert(path.line);
        }
    }
    imports
}

/// Converts a path in the code of a module to a path from the crate root. Returns `None` for libraries and local names.
fn absolute(modules: &BTreeMap<ModulePath, Module>, from: &ModulePath, parts: &[String]) -> Option<ModulePath> {
    let climbs = parts.iter().take_while(|part| *part == "super").count();
    let (base, rest) = match parts.first()?.as_str() {
        "crate" => (&[][..], &parts[1..]),
        "self" => (&from[..], &parts[1..]),
        "super" => (&from[..from.len().checked_sub(climbs)?], &parts[climbs..]),
        child if modules.contains_key(&[&from[..], &[child.to_owned()]].concat()) => (&from[..], parts),
        _ => return None,
    };
    Some([base, rest].concat())
}

/// Returns the module that defines the item with this path, after following re-exports.
fn definition(modules: &BTreeMap<ModulePath, Module>, mut path: ModulePath) -> Option<ModulePath> {
    for _ in 0..REEXPORTS_MAX {
        let length = (1..=path.len()).rev().find(|length| modules.contains_key(&path[..*length]))?;
        let module = path[..length].to_vec();
        let reexported = path.get(length).and_then(|item| {
            let mut imports = modules[&module].imports.get(item)?.iter();
            imports.find_map(|parts| absolute(modules, &module, parts)).filter(|target| *target != path)
        });
        match reexported {
            Some(target) => path = target,
            None => return Some(module),
        }
    }
    None
}

/// Returns true if imports lead from one module to another.
fn reaches(imports: &BTreeMap<&ModulePath, BTreeMap<ModulePath, usize>>, from: &ModulePath, to: &ModulePath) -> bool {
    let (mut seen, mut next) = (BTreeSet::from([from]), vec![from]);
    while let Some(module) = next.pop() {
        if module == to {
            return true;
        }
        next.extend(imports[module].keys().filter(|imported| seen.insert(imported)));
    }
    false
}
