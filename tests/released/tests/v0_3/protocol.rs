//! The wire: nothing that `proto/` had is gone or changed, so that clients generated from the released files go on working.
#![allow(clippy::unwrap_used, reason = "a test")]

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorProto};

/// One line for each message, field, enum value and method.
fn lines(file: &FileDescriptorProto, found: &mut BTreeSet<String>) {
    for service in &file.service {
        for method in &service.method {
            let stream = |is_stream| if is_stream { "stream " } else { "" };
            found.insert(format!(
                "{}.{}({}{}) -> {}{}",
                service.name(),
                method.name(),
                stream(method.client_streaming()),
                method.input_type(),
                stream(method.server_streaming()),
                method.output_type()
            ));
        }
    }
    file.message_type.iter().for_each(|message| of_message("", message, found));
    file.enum_type.iter().for_each(|values| of_enum("", values, found));
}

fn of_message(prefix: &str, message: &DescriptorProto, found: &mut BTreeSet<String>) {
    let name = format!("{prefix}{}", message.name());
    for field in &message.field {
        let kind = format!("{:?} {:?} {}", field.label(), field.r#type(), field.type_name());
        let choice = field.oneof_index.map(|index| message.oneof_decl[index as usize].name().to_owned());
        let choice = choice.map(|choice| format!(" in {choice}")).unwrap_or_default();
        found.insert(format!("{name}.{} = {}: {}{choice}", field.name(), field.number(), kind.trim_end()));
    }
    found.insert(name.clone());
    message.nested_type.iter().for_each(|nested| of_message(&format!("{name}."), nested, found));
    message.enum_type.iter().for_each(|values| of_enum(&format!("{name}."), values, found));
}

fn of_enum(prefix: &str, values: &EnumDescriptorProto, found: &mut BTreeSet<String>) {
    let line = |name: &str, number: i32| format!("{prefix}{}.{name} = {number}", values.name());
    found.extend(values.value.iter().map(|value| line(value.name(), value.number())));
}

#[test]
fn every_released_message_field_value_and_method_is_there() {
    let proto = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().parent().unwrap().join("proto");
    let entries = std::fs::read_dir(proto.join("d_engine/v1")).unwrap();
    let files: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    let mut today = BTreeSet::new();
    protox::compile(&files, [&proto]).unwrap().file.iter().for_each(|file| lines(file, &mut today));
    let gone: Vec<&str> = include_str!("protocol.txt").lines().filter(|line| !today.contains(*line)).collect();
    assert!(gone.is_empty(), "released, and gone or changed:\n{}", gone.join("\n"));
    // `--nocapture` shows the list that the next release will keep.
    println!("{}", today.into_iter().collect::<Vec<_>>().join("\n"));
}
