//! The rules for names that an owner chooses. `muster check` and the agent share them, so that a value never becomes a
//! path, an option or a second line.

/// A name of a file or a kernel module that cannot be taken for a path or an option.
pub fn is_plain_name(name: &str) -> bool {
    name.len() <= 64
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.bytes().all(|c| c.is_ascii_alphanumeric() || b"-_.".contains(&c))
}

/// A host name (RFC 1123 §2.1). A mistyped address is none.
pub fn is_host_name(name: &str) -> bool {
    let mut labels = name.strip_suffix('.').unwrap_or(name).rsplit('.');
    name.len() <= 253
        && labels.clone().all(is_plain_name)
        && labels.next().is_some_and(|last| last.starts_with(|c: char| c.is_ascii_alphabetic()))
}
