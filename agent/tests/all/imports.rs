//! The agent's code imports only what the table "The agent's modules" in `ARCHITECTURE.md` allows.

use std::fs::read_to_string;

#[test]
fn every_module_imports_only_what_its_row_allows() {
    let page = include_str!("../../../ARCHITECTURE.md");
    let section = page.split("\n## ").find(|section| section.starts_with("The agent's modules")).unwrap();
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
    visit("", &mut |module, code| {
        let row = find_row(cut_to_row(module)).unwrap_or_else(|| panic!("`{module}` has no row"));
        for path in find_paths(module, code) {
            let name = cut_to_row(&path);
            let is_free = find_row(name).is_none_or(|other| other == 0 || other == row);
            assert!(is_free || rows[row].1.contains(&name), "`{module}` may not import `{path}`");
        }
    });
}

/// The name under which the table lists a path such as `node/k3s/gate/GRANT`.
fn cut_to_row(path: &str) -> &str {
    let end = path.match_indices('/').nth(usize::from(path.starts_with("node/")));
    end.map_or(path, |(end, _)| &path[..end])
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
    if !["", "node"].contains(&module) {
        check(module, &code);
    }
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
