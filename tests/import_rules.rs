//! Checks a crate's imports against its table in `ARCHITECTURE.md`. The tests of both programs include this file.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::read_to_string;

/// Every module imports only what its row in the section `heading` allows. `roots` only list other modules, and have no row.
pub(super) fn check_layers(heading: &str, roots: &[&str]) {
    let page = include_str!("../ARCHITECTURE.md");
    let section = page.split("\n## ").find(|section| section.starts_with(heading)).unwrap();
    let names = |cell: &'static str| -> Vec<&str> { cell.split('`').skip(1).step_by(2).collect() };
    let rows = section.lines().filter(|line| line.starts_with("| `")).map(|line| line.split('|').collect());
    let rows: Vec<_> = rows.map(|cells: Vec<_>| (names(cells[1]), names(cells[3]))).collect();
    let find_row = |name: &str| rows.iter().position(|(modules, _)| modules.contains(&name));
    for (row, (modules, allowed)) in rows.iter().enumerate() {
        let is_above = |name: &&str| find_row(name).is_some_and(|other| other < row);
        assert!(
            allowed.iter().all(is_above),
            "{modules:?} may list only rows above it, or a cycle is possible"
        );
    }
    let listed_name =
        |path: &str| rows.iter().flat_map(|(modules, _)| modules).copied().find(|name| is_within(path, name));
    for (module, imported) in read_imports().iter().filter(|(module, _)| !roots.contains(&module.as_str())) {
        let row = listed_name(module).and_then(find_row).unwrap_or_else(|| panic!("`{module}` has no row"));
        for path in imported {
            let Some(name) = listed_name(path) else { continue };
            let is_free = [Some(0), Some(row)].contains(&find_row(name));
            assert!(is_free || rows[row].1.contains(&name), "`{module}` may not import `{path}`");
        }
    }
}

/// No files import each other, directly or through others. A module and those inside it may.
pub(super) fn check_for_cycles() {
    let mut imports = read_imports();
    for (module, imported) in &mut imports {
        imported.retain(|other| !is_within(other, module) && !is_within(module, other));
    }
    let reaches_itself = |start: &&String| {
        let mut reached = BTreeSet::new();
        let mut next = vec![*start];
        while let Some(module) = next.pop() {
            next.extend(imports[module].iter().filter(|other| reached.insert(*other)));
        }
        reached.contains(start)
    };
    let in_cycles: Vec<&String> = imports.keys().filter(reaches_itself).collect();
    assert!(in_cycles.is_empty(), "these files import each other: {in_cycles:?}");
}

/// Each module of the crate, such as `node/k3s/gate`, with the modules that it imports from.
pub(super) fn read_imports() -> BTreeMap<String, BTreeSet<String>> {
    let mut paths = BTreeMap::new();
    visit("", &mut |module, code| drop(paths.insert(module.to_owned(), find_paths(module, code))));
    let module_of = |path: &String| paths.keys().rfind(|module| is_within(path, module)).cloned();
    paths.iter().map(|(module, used)| (module.clone(), used.iter().filter_map(module_of).collect())).collect()
}

fn is_within(path: &str, module: &str) -> bool {
    path.strip_prefix(module).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Calls `check` for this module and all below it, with their code apart from comments and tests.
fn visit(module: &str, check: &mut dyn FnMut(&str, &str)) {
    let file =
        format!("{}/src/{}", env!("CARGO_MANIFEST_DIR"), if module.is_empty() { "lib" } else { module });
    let text =
        read_to_string(format!("{file}.rs")).or_else(|_| read_to_string(format!("{file}/mod.rs"))).unwrap();
    let (mut lines, mut code) = (text.lines().filter(|line| !line.trim().starts_with("//")), String::new());
    while let Some(line) = lines.next() {
        if let Some(indent) = line.strip_suffix("#[cfg(test)]") {
            // rustfmt indents the last line of an item as far as its first one.
            lines.find(|line| line.strip_suffix(line.trim()) == Some(indent) && line.ends_with([';', '}']));
        } else if let Some((_, child)) = line.strip_suffix(';').and_then(|line| line.split_once("mod ")) {
            visit(format!("{module}/{child}").trim_start_matches('/'), check);
        } else {
            code.extend([line, "\n"]);
        }
    }
    check(module, &code);
}

/// The paths in this code that begin with `crate` or `super`, from the crate's root and with `/` between their parts.
fn find_paths(module: &str, code: &str) -> Vec<String> {
    let (mut paths, mut groups) = (Vec::new(), Vec::<String>::new());
    for piece in code.split_inclusive(|c: char| !c.is_alphanumeric() && !"_:".contains(c)) {
        let word = piece.trim_end_matches(|c: char| !c.is_alphanumeric() && !"_:".contains(c));
        let path = groups.last().cloned().unwrap_or_default() + word;
        if piece.ends_with("::{") {
            groups.push(path);
        } else if path.starts_with("crate::") || path.starts_with("super::") {
            let mut parts: Vec<&str> = module.split('/').collect();
            path.split("::").for_each(|part| match part {
                "crate" => parts.clear(),
                "super" => drop(parts.pop()),
                _ => parts.push(part),
            });
            paths.push(parts.join("/"));
        }
        groups.pop_if(|_| piece.ends_with('}'));
    }
    paths
}
