//! Generates the gRPC code of d-engine-net and d-engine-etcd from their `.proto` files, without protoc, and the descriptions of the
//! services, for server reflection and the JSON gateway.

use std::fs;
use std::path::{Path, PathBuf};

use protox::Compiler;
use protox::prost::Message as _;
use tonic_prost_build::FileDescriptorSet;

/// A set of `.proto` files, and the code that comes of it.
struct Api {
    proto_dir: &'static str,
    out_dir: &'static str,
    code: &'static [&'static str],
    has_servers: bool,
    /// Path of the type that encodes and decodes messages.
    codec: &'static str,
}

const APIS: [Api; 2] = [
    Api {
        proto_dir: "proto",
        out_dir: "d-engine-net/src/wire/generated",
        code: &["d_engine.v1.rs", "grpc.health.v1.rs"],
        has_servers: true,
        codec: "crate::wire::codec::SmallBuffers",
    },
    Api {
        proto_dir: "d-engine-etcd/proto",
        out_dir: "d-engine-etcd/src/proto",
        code: &["authpb.rs", "etcdserverpb.rs", "mvccpb.rs", "v3electionpb.rs", "v3lockpb.rs"],
        // One table of methods serves gRPC and the JSON gateway.
        has_servers: false,
        codec: "tonic_prost::ProstCodec",
    },
];
const DESCRIPTORS: &str = "descriptors.bin";

/// A generated file: its name and its content.
type Generated = (&'static str, Vec<u8>);

/// Generates the files and writes them, or with `check` compares them with the committed ones.
///
/// # Errors
/// A `.proto` file is wrong, a file cannot be read or written, or (with `check`) a committed file is stale.
pub(crate) fn codegen(check: bool) -> Result<(), String> {
    APIS.iter().try_for_each(|api| write_or_check(api, check))
}

fn write_or_check(api: &Api, check: bool) -> Result<(), String> {
    let root = crate::root();
    for (name, fresh) in generate(api, &root.join(api.proto_dir))? {
        let path = root.join(api.out_dir).join(name);
        if !check {
            fs::write(&path, fresh).map_err(|error| format!("writing {}: {error}", path.display()))?;
            continue;
        }
        let committed = fs::read(&path).map_err(|error| format!("reading {}: {error}", path.display()))?;
        if committed != fresh {
            return Err(format!(
                "{} is not what proto/ generates: run `cargo xtask codegen` and commit the result",
                path.display()
            ));
        }
    }
    Ok(())
}

fn generate(api: &Api, proto_dir: &Path) -> Result<Vec<Generated>, String> {
    let files = proto_files(proto_dir)?;
    let compiled = Compiler::new([proto_dir]).and_then(|mut compiler| {
        compiler.include_source_info(true).include_imports(true).open_files(&files)?;
        Ok(compiler.file_descriptor_set())
    });
    let descriptors = compiled.map_err(|error| format!("{error:?}"))?;
    let out = std::env::temp_dir().join(format!("d-engine-codegen-{}", std::process::id()));
    fs::create_dir_all(&out).map_err(|error| format!("creating {}: {error}", out.display()))?;
    let read = |name: &&'static str| Ok((*name, fs::read(out.join(name))?));
    let generated = tonic_prost_build::configure()
        .bytes(".")
        // Rare and long: without this every response would have room for them.
        .boxed(".d_engine.v1.Response.result.error")
        .boxed(".d_engine.v1.Response.result.status")
        .boxed(".d_engine.v1.Response.result.inspection")
        .build_server(api.has_servers)
        .codec_path(api.codec)
        .out_dir(&out)
        // Channels are made in wire/channel.rs; a generated `connect` would collide with the method of that name.
        .build_transport(false)
        .emit_rerun_if_changed(false)
        .compile_fds(descriptors.clone())
        .and_then(|()| api.code.iter().map(read).collect::<std::io::Result<Vec<_>>>())
        .map_err(|error| format!("generating code: {error}"));
    // The directory is this process's own; what stays behind when this fails is a temporary file.
    let _ = fs::remove_dir_all(&out);
    let mut generated = generated?;
    generated.push((DESCRIPTORS, described(descriptors).encode_to_vec()));
    Ok(generated)
}

/// The services for people who ask a node: with the comments, and without the place of every word.
fn described(mut descriptors: FileDescriptorSet) -> FileDescriptorSet {
    for info in descriptors.file.iter_mut().flat_map(|file| &mut file.source_code_info) {
        info.location.retain(|location| location.leading_comments.is_some() || location.trailing_comments.is_some());
        info.location.iter_mut().for_each(|location| location.leading_detached_comments.clear());
    }
    descriptors
}

/// Every `.proto` file below the directory, in the same order on every machine.
fn proto_files(dir: &Path) -> Result<Vec<PathBuf>, String> {
    let failed = |error: std::io::Error| format!("reading {}: {error}", dir.display());
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        if path.is_dir() {
            files.extend(proto_files(&path)?);
        } else if path.extension().is_some_and(|extension| extension == "proto") {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}
