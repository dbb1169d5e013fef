//! The provisioner's code imports only what `ARCHITECTURE.md` allows.

#[path = "../../../tests/import_rules.rs"]
mod rules;

#[test]
fn every_module_imports_only_what_its_row_allows() {
    rules::check_layers("The provisioner's modules", &["", "cli"]);
}

#[test]
fn no_command_imports_another() {
    // Such as `["manage", "node"]` for `cli/commands/manage/node/show`.
    fn command_of(module: &str) -> Option<Vec<&str>> {
        Some(module.strip_prefix("cli/commands/")?.split('/').take(2).collect())
    }
    for (module, imported) in rules::read_imports() {
        let Some(own) = command_of(&module) else { continue };
        for other in imported.iter().filter_map(|path| command_of(path)) {
            assert_eq!(own, other, "what `{module}` shares with another command belongs in cli/operations");
        }
    }
}

#[test]
fn no_files_import_each_other() {
    rules::check_for_cycles();
}
