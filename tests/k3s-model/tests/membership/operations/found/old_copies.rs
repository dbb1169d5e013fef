//! Faults of a store whose file was put back by hand.

use super::*;
