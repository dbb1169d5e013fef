//! Faults of a restored provisioner whose backup lacks an install or a new identity.

use super::*;
