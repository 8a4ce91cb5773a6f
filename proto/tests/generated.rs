//! Checks the committed code against the `.proto` files. `UPDATE_GOLDEN=1` regenerates it.

use std::fs;
use std::path::Path;

use prost_types::field_descriptor_proto::{Label, Type};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

fn compile() -> protox::Compiler {
    let entries = fs::read_dir(Path::new(ROOT).join("campanile/v1")).unwrap();
    let mut files: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    files.sort();
    let mut compiler = protox::Compiler::new([ROOT]).unwrap();
    compiler.include_imports(true).include_source_info(true).open_files(files).unwrap();
    compiler
}

#[test]
fn the_generated_code_is_current() {
    let compiler = compile();
    let out = tempfile::tempdir().unwrap();
    let builder = tonic_prost_build::configure().build_transport(false).btree_map(".").out_dir(out.path());
    builder.compile_fds(compiler.file_descriptor_set()).unwrap();
    let code = fs::read(out.path().join("campanile.v1.rs")).unwrap();
    for (name, expected) in [("campanile.v1.rs", code), ("descriptors.bin", compiler.encode_file_descriptor_set())] {
        let path = Path::new(ROOT).join("src/generated").join(name);
        if std::env::var_os("UPDATE_GOLDEN").is_some() {
            fs::write(&path, &expected).unwrap();
        }
        assert!(fs::read(path).unwrap() == expected, "run with UPDATE_GOLDEN=1 to regenerate {name}");
    }
}

/// The server authorizes a call by these two fields, before it knows the request's type.
#[test]
fn every_request_starts_with_its_namespace_and_resource() {
    let files = compile().file_descriptor_set().file;
    let messages = files.iter().flat_map(|file| &file.message_type);
    let requests: Vec<_> = messages.filter(|message| message.name().ends_with("Request")).collect();
    assert_eq!(requests.len(), files.iter().flat_map(|file| &file.service).map(|service| service.method.len()).sum());
    for request in requests {
        assert_eq!((request.field[0].name(), request.field[0].number()), ("namespace", 1), "{}", request.name());
        for field in request.field.iter().filter(|field| field.number() <= 2) {
            assert_eq!((field.r#type(), field.label()), (Type::String, Label::Optional), "{}", request.name());
        }
    }
}
