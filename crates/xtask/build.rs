//! Names the build dependencies, which only select features, so that cargo does not report them as unused.

use {syn as _, syn2 as _};

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
}
