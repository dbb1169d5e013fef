//! A scenario with rows runs several checks on one cluster. `MUSTER_ROWS=first,second` selects some of them.

/// The rows that `MUSTER_ROWS` names, in their own order, or all if it is not set.
pub(crate) fn select_rows<Row>(rows: &[Row], name_of: fn(&Row) -> &str) -> Vec<&Row> {
    let list = std::env::var("MUSTER_ROWS").unwrap_or_default();
    let names: Vec<&str> = list.split_terminator(',').collect();
    let known: Vec<&str> = rows.iter().map(name_of).collect();
    assert!(names.iter().all(|name| known.contains(name)), "MUSTER_ROWS={list}: the rows are {known:?}");
    rows.iter().filter(|row| names.is_empty() || names.contains(&name_of(row))).collect()
}
