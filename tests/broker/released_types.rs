//! Programs that were written for a release still compile, also if they name every field and variant of a type.

#[cfg(not(feature = "test-format-level"))]
#[allow(dead_code, deprecated, clippy::all)]
mod release_0_2_0 {
    include!("../golden/releases/0.2.0/closed_types.rs");
}
