//! The messages, client and server of `grpc.health.v1`.

#[allow(missing_docs, unreachable_pub, clippy::all, clippy::pedantic, clippy::use_self)]
mod generated {
    include!("../generated/grpc.health.v1.rs");
}

pub use generated::*;

/// The encoded descriptors, for reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!("../generated/descriptors.bin");

#[cfg(test)]
mod tests {
    use std::{env, fs, path::Path};

    use prost::Message as _;

    #[test]
    fn the_generated_code_agrees_with_the_proto() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        let fresh = tempfile::tempdir().unwrap();
        let descriptors =
            protox::compile(["grpc/health/v1/health.proto"], [root.join("../../../proto")])
                .unwrap();
        fs::write(fresh.path().join("descriptors.bin"), descriptors.encode_to_vec()).unwrap();
        let generator = tonic_prost_build::configure().btree_map(".").out_dir(fresh.path());
        generator.compile_fds(descriptors).unwrap();
        for name in ["descriptors.bin", "grpc.health.v1.rs"] {
            let new = fs::read(fresh.path().join(name)).unwrap();
            let file = root.join("generated").join(name);
            if env::var_os("UPDATE_EXPECT").is_some() {
                fs::write(&file, &new).unwrap();
            }
            assert!(fs::read(file).unwrap() == new, "renew {name} with UPDATE_EXPECT=1");
        }
    }
}
