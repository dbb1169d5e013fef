//! `MUSTER_SOAK=1` switches on the tests that are marked `#[cfg_attr(not(soak), ignore)]`.

fn main() {
    println!("cargo::rustc-check-cfg=cfg(soak)");
    println!("cargo::rerun-if-env-changed=MUSTER_SOAK");
    if std::env::var_os("MUSTER_SOAK").is_some_and(|value| value == "1") {
        println!("cargo::rustc-cfg=soak");
    }
}
