//! The owner's Kubernetes YAML, which `[[manifests]]` names: from the files to the server that applies them.

/// Gives jobs to the servers, and knows how they ended. Pure.
pub mod dispatch;
/// Checks the YAML of one file. Pure.
pub mod documents;
/// Reads the files on the operator's host.
pub mod files;
/// Compresses the files, and limits their size.
pub mod packing;
/// Plans and saves a change of the files.
pub mod stored;
