//! Checks that the gRPC interface only grows.

use std::collections::BTreeSet;
use std::fs;

use prost::Message as _;
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorProto, FileDescriptorSet};

/// One line for each call, field and enum value. A line that the latest release uses is never changed or removed.
const RECORD: &str = "tests/fixtures/interface.txt";

fn files() -> Vec<FileDescriptorProto> {
    let bytes = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
    FileDescriptorSet::decode(bytes.as_slice()).unwrap().file
}

fn list_types(scope: &str, messages: &[DescriptorProto], enums: &[EnumDescriptorProto], lines: &mut BTreeSet<String>) {
    for message in messages {
        let name = format!("{scope}.{}", message.name());
        for field in &message.field {
            let kind = field.type_name.as_deref().unwrap_or(field.r#type().as_str_name());
            let label = match field.oneof_index {
                Some(index) if !field.proto3_optional() => message.oneof_decl[index as usize].name(),
                Some(_) => "optional",
                None if field.label() == prost_types::field_descriptor_proto::Label::Repeated => "repeated",
                None => "single",
            };
            lines.insert(format!("{name}.{} = {} {label} {kind}", field.name(), field.number()));
        }
        list_types(&name, &message.nested_type, &message.enum_type, lines);
    }
    for it in enums {
        let values = it.value.iter();
        lines.extend(values.map(|value| format!("{scope}.{}.{} = {}", it.name(), value.name(), value.number())));
    }
}

fn interface() -> BTreeSet<String> {
    let stream = |is_stream| if is_stream { "stream " } else { "" };
    let mut lines = BTreeSet::new();
    for file in files() {
        list_types(file.package(), &file.message_type, &file.enum_type, &mut lines);
        for service in &file.service {
            lines.extend(service.method.iter().map(|call| {
                format!(
                    "{}.{}/{}({}{}) returns ({}{})",
                    file.package(),
                    service.name(),
                    call.name(),
                    stream(call.client_streaming()),
                    call.input_type(),
                    stream(call.server_streaming()),
                    call.output_type()
                )
            }));
        }
    }
    lines
}

fn recorded() -> BTreeSet<String> {
    fs::read_to_string(RECORD).unwrap().lines().map(str::to_owned).collect()
}

#[test]
fn the_grpc_interface_only_grows() {
    let (recorded, current) = (recorded(), interface());
    let (lost, new) = (&recorded - &current, &current - &recorded);
    assert!(lost.is_empty(), "these were changed or removed: {lost:#?}");
    assert!(new.is_empty(), "run the ignored test that records these: {new:#?}");
}

#[test]
#[ignore = "adds the new calls, fields and enum values to the record"]
fn record_the_grpc_interface() {
    let lines = &recorded() | &interface();
    fs::write(RECORD, String::from_iter(lines.iter().map(|line| format!("{line}\n")))).unwrap();
}
