//! Runs libFuzzer on the selected target.
#![no_main]

libfuzzer_sys::fuzz_target!(init: fuzz::write_seeds(), |input: &[u8]| {
    (fuzz::SELECTED.run)(input);
});
