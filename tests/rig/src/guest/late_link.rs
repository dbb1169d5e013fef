//! A link that comes late, as with 10GBASE-T or spanning tree: the firmware has one, and Linux gets it only after a while.

use super::console::{Echo, Line};
use super::qmp;
use netns::stop;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Longer than an installed machine waits for the provisioner.
const DELAY: Duration = Duration::from_secs(20);

/// Follows the console. Takes the link of these NICs down before PID 1 loads their drivers, and brings it back [`DELAY`]
/// after PID 1 began to wait for it. Each line also goes to `next`.
pub(super) fn follow(socket: PathBuf, nics: Vec<usize>, next: Option<Echo>) -> Echo {
    // These fail only if the machine is off.
    let set = move |up| {
        for n in &nics {
            drop(UnixStream::connect(&socket).map(|stream| qmp::set_link(&stream, *n, up)));
        }
    };
    Echo(Arc::new(move |line: &Line| {
        if line.text.contains("as PID 1") {
            set(false);
        } else if line.text.contains("step network done") {
            let set = set.clone();
            std::thread::spawn(move || stop::pause(DELAY).map(|()| set(true)));
        }
        if let Some(Echo(next)) = &next {
            next(line);
        }
    }))
}
