//! Checks that the committed code matches the `.proto` files, and rewrites it on request.
#![allow(clippy::disallowed_methods)] // these are files of the repository, not node data

use std::error::Error;
use std::path::Path;
use std::{env, fs};

#[test]
fn generated_code_matches_the_proto_files() -> Result<(), Box<dyn Error>> {
    let committed = Path::new("generated");
    if env::var_os("RINGWOOD_UPDATE_DOCS").is_some_and(|value| value == "1") {
        generate(committed)?;
    }
    let fresh = tempfile::tempdir()?;
    generate(fresh.path())?;
    for name in ["ringwood.v1.rs", "descriptors.bin"] {
        assert!(
            fs::read(committed.join(name))? == fs::read(fresh.path().join(name))?,
            "generated/{name} is stale; run this test with RINGWOOD_UPDATE_DOCS=1"
        );
    }
    Ok(())
}

/// Compiles the `.proto` files into `folder`. It uses `protox`, so that `protoc` is not needed.
fn generate(folder: &Path) -> Result<(), Box<dyn Error>> {
    let mut files = Vec::new();
    for entry in fs::read_dir("proto/ringwood/v1")? {
        files.push(entry?.path());
    }
    files.retain(|file| file.extension().is_some_and(|name| name == "proto"));
    // The order of a directory depends on the file system.
    files.sort();

    let mut compiler = protox::Compiler::new(["proto"])?;
    compiler.include_source_info(true).open_files(files)?;
    let descriptors = compiler.encode_file_descriptor_set();
    fs::write(folder.join("descriptors.bin"), descriptors)?;

    tonic_prost_build::configure()
        // The server dispatches calls itself (decision 86). Its tests use the generated clients.
        .build_server(false)
        .build_transport(false)
        .bytes(".")
        .btree_map(".")
        .out_dir(folder)
        .compile_fds(compiler.file_descriptor_set())?;
    Ok(())
}
