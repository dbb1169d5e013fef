//! The agent's code imports only what `ARCHITECTURE.md` allows.

#[path = "../../../tests/import_rules.rs"]
mod rules;

#[test]
fn every_module_imports_only_what_its_row_allows() {
    rules::check_layers("The agent's modules", &["", "node"]);
}

#[test]
fn no_files_import_each_other() {
    rules::check_for_cycles();
}
