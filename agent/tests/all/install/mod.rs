//! Runs the real installer. Except in [`real`], provisioner, firmware and disk are only in memory.

mod erase;
mod guards;
mod powercut;
mod real;
mod taken;
