//! States from which no hint has led back to a ready cluster.

use super::*;
