//! Every message, field, enum value and method in `proto/` and `d-engine-etcd/proto/`.

use prost::Message as _;
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorProto, FileDescriptorSet};

use crate::list::{Lines, assert_still_there};

/// `cargo xtask codegen --check` compares these with the `.proto` files.
const DESCRIPTORS: [&[u8]; 2] = [
    include_bytes!("../../../d-engine-net/src/wire/generated/descriptors.bin"),
    include_bytes!("../../../d-engine-etcd/src/proto/descriptors.bin"),
];

#[test]
fn every_message_field_value_and_method_is_still_there() {
    let mut today = Lines::new();
    for descriptors in DESCRIPTORS {
        FileDescriptorSet::decode(descriptors).unwrap().file.iter().for_each(|file| lines(file, &mut today));
    }
    assert_still_there(include_str!("protocol.txt"), &today);
}

/// One line for each message, field, enum value and method.
fn lines(file: &FileDescriptorProto, found: &mut Lines) {
    for service in &file.service {
        for method in &service.method {
            let stream = |is_stream| if is_stream { "stream " } else { "" };
            found.insert(format!(
                "{}.{}.{}({}{}) -> {}{}",
                file.package(),
                service.name(),
                method.name(),
                stream(method.client_streaming()),
                method.input_type(),
                stream(method.server_streaming()),
                method.output_type()
            ));
        }
    }
    let package = format!("{}.", file.package());
    file.message_type.iter().for_each(|message| of_message(&package, message, found));
    file.enum_type.iter().for_each(|values| of_enum(&package, values, found));
}

fn of_message(prefix: &str, message: &DescriptorProto, found: &mut Lines) {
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

fn of_enum(prefix: &str, values: &EnumDescriptorProto, found: &mut Lines) {
    let line = |name: &str, number: i32| format!("{prefix}{}.{name} = {number}", values.name());
    found.extend(values.value.iter().map(|value| line(value.name(), value.number())));
}
