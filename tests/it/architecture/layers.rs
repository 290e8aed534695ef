//! The layers of `src`. They stand in the table of `docs/internals/architecture.md`, and nowhere else.

const PAGE: &str = include_str!("../../../docs/internals/architecture.md");
const TABLE_HEAD: &str = "| modules | responsibility |";

/// A module that the table names.
#[derive(Debug)]
pub(super) struct Module {
    /// Path without `crate`, such as `store::wal`.
    pub(super) name: &'static str,
    /// Row of the table. The highest layer has the row 0.
    row: usize,
}

impl Module {
    pub(super) fn is_above(&self, other: &Module) -> bool {
        self.row < other.row
    }

    /// Returns true for the module with this name, and for those inside it.
    pub(super) fn is_in(&self, name: &str) -> bool {
        is_within(self.name, name)
    }
}

pub(super) struct Layers(Vec<Module>);

impl Layers {
    pub(super) fn read() -> Layers {
        let table = PAGE.lines().skip_while(|line| *line != TABLE_HEAD).take_while(|line| line.starts_with('|'));
        let mut modules = Vec::new();
        for (row, line) in table.skip(2).enumerate() {
            let first_cell = line.split('|').nth(1).unwrap_or_default();
            modules.extend(first_cell.split(',').map(|name| Module { name: name.trim_matches([' ', '`']), row }));
        }
        Layers(modules)
    }

    pub(super) fn modules(&self) -> &[Module] {
        &self.0
    }

    /// Returns the innermost module of the table that contains a path.
    pub(super) fn module_of(&self, path: &str) -> Option<&Module> {
        self.0.iter().filter(|module| is_within(path, module.name)).max_by_key(|module| module.name.len())
    }

    /// Returns true if the table names parts of this module.
    pub(super) fn is_group(&self, name: &str) -> bool {
        self.0.iter().any(|module| module.name != name && module.is_in(name))
    }
}

pub(super) fn is_within(path: &str, module: &str) -> bool {
    path.strip_prefix(module).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}
