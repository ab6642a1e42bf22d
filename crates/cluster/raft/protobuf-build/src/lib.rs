//! A stand-in for the `protobuf-build` crate that uses a pure Rust code generator, so that building
//! does not require `protoc`.
//!
//! It implements only the methods that the build script of `raft-proto` 0.7 calls.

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

    /// Does nothing, because the generator has the imported `.proto` files built in.
    pub fn includes(self, _directories: &[String]) -> Builder {
        self
    }

    /// Does nothing. As with [`includes`](Builder::includes), the generator already has these files
    /// built in.
    pub fn include_google_protos(self) -> Builder {
        self
    }

    /// Generates Rust code for `eraftpb.proto` in `$OUT_DIR/protos/`.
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
