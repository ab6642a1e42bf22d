//! Generates `aryavarth.peer.v1.rs` from `peer.proto`. The output is written next to the input, or
//! to the directory given as an argument.
//!
//! ```text
//! $ cargo run --manifest-path crates/cluster/replication/proto/generate/Cargo.toml
//! ```

const PROTO: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let directory = std::env::args_os().nth(1).unwrap_or_else(|| PROTO.into());
    let files = protox::compile([format!("{PROTO}/peer.proto")], [PROTO])?;
    tonic_prost_build::configure()
        .bytes(".")
        .codec_path("crate::network::codec::Checked")
        .emit_rerun_if_changed(false)
        .out_dir(directory)
        .compile_fds(files)?;
    Ok(())
}
