//! Replaces the crate `protobuf-build`, which runs `protoc`, by a generator written in Rust.
//!
//! It has only the calls that the build script of `raft-proto` 0.7 makes.

use std::path::PathBuf;
use std::{env, fs};

use protobuf_codegen_pure::{Codegen, Customize};

#[derive(Default)]
pub struct Builder {
    directory: PathBuf,
}

impl Builder {
    pub fn new() -> Builder {
        Builder::default()
    }

    pub fn search_dir_for_protos(self, directory: &str) -> Builder {
        Builder { directory: directory.into() }
    }

    /// Does nothing: the generator has the imported files built in.
    pub fn includes(self, _directories: &[String]) -> Builder {
        self
    }

    /// Does nothing, for the same reason as [`includes`](Builder::includes).
    pub fn include_google_protos(self) -> Builder {
        self
    }

    /// Writes `$OUT_DIR/protos/`.
    pub fn generate(self) {
        let out = PathBuf::from(env::var_os("OUT_DIR").expect("Cargo sets it")).join("protos");
        fs::create_dir_all(&out).expect("the build directory is writable");
        fs::write(out.join("mod.rs"), "pub mod eraftpb;").expect("the build directory is writable");
        Codegen::new()
            .input(self.directory.join("eraftpb.proto"))
            .include(&self.directory)
            .customize(Customize { carllerche_bytes_for_bytes: Some(true), ..Customize::default() })
            .out_dir(out)
            .run()
            .expect("eraftpb.proto is valid");
    }
}
