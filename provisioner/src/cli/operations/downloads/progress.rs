//! Shows the progress of downloads: one bar on a terminal, otherwise a line for each file every ten seconds.

use crate::cli::terminal::print;
use crate::fetch::download::Meter;
use indicatif::{ProgressBar, ProgressStyle};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

/// Shows the progress of these files until the other end of `until` is dropped.
pub(super) fn show(files: &[(&str, &Meter)], until: &Receiver<()>) {
    let bar = ProgressBar::no_length();
    let pause = if bar.is_hidden() { Duration::from_secs(10) } else { Duration::from_millis(200) };
    while until.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
        if bar.is_hidden() {
            files.iter().filter_map(|(name, meter)| line(name, meter)).for_each(|line| print::note(&line));
        } else {
            update(&bar, files, bar.elapsed());
        }
    }
    bar.finish_and_clear();
}

fn update(bar: &ProgressBar, files: &[(&str, &Meter)], elapsed: Duration) {
    let sum = |of: fn(&Meter) -> u64| files.iter().map(|(_, meter)| of(meter)).sum::<u64>();
    let template = match files.iter().all(|(_, meter)| meter.total() > 0) {
        true => "[{wide_bar}] {bytes} of {total_bytes}  {msg}",
        false => "{spinner} {bytes}  {msg}",
    };
    bar.set_style(ProgressStyle::with_template(template).expect("both are valid").progress_chars("#."));
    bar.update(|state| {
        state.set_len(sum(Meter::total));
        state.set_pos(sum(Meter::have));
    });
    // The bar's own rate would include what an earlier run has downloaded.
    let rate = u128::from(sum(Meter::received)) * 1000 / elapsed.as_millis().max(1);
    bar.set_message(format!("{}/s", print::bytes(u64::try_from(rate).unwrap_or(u64::MAX))));
}

/// `None` if the file has not begun or is complete.
fn line(name: &str, meter: &Meter) -> Option<String> {
    let (have, total) = (meter.have(), meter.total());
    if have == 0 || have == total {
        return None;
    }
    let of = if total > 0 { format!(" of {}", print::bytes(total)) } else { String::new() };
    Some(format!("{name}: {}{of}", print::bytes(have)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bar_sums_all_files_and_counts_what_came_just_now() {
        let (first, second) = (Meter::default(), Meter::default());
        let files = [("a", &first), ("b", &second)];
        first.begin(10 << 20, Some(20 << 20));
        first.add(5 << 20);
        let bar = ProgressBar::hidden();
        update(&bar, &files, Duration::from_secs(1));
        assert_eq!(bar.message(), "5.0 MiB/s");
        assert_eq!(line("a", &first).unwrap(), "a: 15.0 MiB of 20.0 MiB");
        assert_eq!(line("b", &second), None);
        second.begin(0, Some(10 << 20));
        update(&bar, &files, Duration::from_secs(5));
        assert_eq!((bar.position(), bar.length(), &*bar.message()), (15 << 20, Some(30 << 20), "1.0 MiB/s"));
        first.add(5 << 20);
        assert_eq!(line("a", &first), None, "complete");
    }
}
