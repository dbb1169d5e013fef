//! Output, questions and exit codes. Results go to stdout, messages to stderr.

pub(crate) mod ask;
pub(crate) mod confirm;
pub(crate) mod consent;
pub(crate) mod exit;
pub(crate) mod hardware;
pub(crate) mod interrupt;
pub(crate) mod print;
pub(crate) mod prompt_time;
pub(crate) mod spinner;
pub(crate) mod wrap;
