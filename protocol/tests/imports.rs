//! The files of this crate form no cycle.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "../../tests/import_rules.rs"]
#[expect(dead_code, reason = "this crate has no table of layers")]
mod rules;

#[test]
fn no_files_import_each_other() {
    rules::check_for_cycles();
}
