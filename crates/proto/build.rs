//! Compiles the `.proto` files with `protox`, so that a build needs no `protoc`.

use std::error::Error;
use std::path::PathBuf;
use std::{env, fs};

#[allow(clippy::disallowed_methods)] // these are files of the build, not node data
fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=proto");
    let mut files = Vec::new();
    for entry in fs::read_dir("proto/ringwood/v1")? {
        files.push(entry?.path());
    }
    files.retain(|file| file.extension().is_some_and(|name| name == "proto"));
    // The order of a directory depends on the file system, and a build must be reproducible.
    files.sort();

    let mut compiler = protox::Compiler::new(["proto"])?;
    compiler.include_source_info(true).open_files(files)?;
    let descriptors = PathBuf::from(env::var("OUT_DIR")?).join("descriptors.bin");
    fs::write(descriptors, compiler.encode_file_descriptor_set())?;

    tonic_prost_build::configure()
        // The server dispatches calls itself (decision 86). Its tests use the generated clients.
        .build_server(false)
        .build_transport(false)
        .bytes(".")
        .btree_map(".")
        .compile_fds(compiler.file_descriptor_set())?;
    Ok(())
}
