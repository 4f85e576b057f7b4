//! Compiles a `.proto` text from memory. Imports come from the registry; Google's well-known types
//! are built in.

use super::editions::{self, Edition, join};
use super::tokens::tokens;
use super::{ProtobufEnum, ProtobufField, ProtobufMessage, ProtobufSchema, Reserved};
use crate::error::SchemaError;
use crate::limits::{
    DEFINITION_NESTING_MAX, DefinitionOrigin, NAMES_LEN_MAX, NODES_MAX, REFERENCES_LEN_MAX,
    REFERENCES_MAX,
};
use crate::references::References;
use danube_core::schema::SchemaType;
use prost::Message as _;
use prost_reflect::DescriptorPool;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
};
use protox::file::{File, FileResolver, GoogleFileResolver};
use std::collections::{BTreeMap, BTreeSet};

/// File name under which the definition itself is passed to the Protobuf compiler.
const OWN_NAME: &str = "danube-definition.proto";

/// Maximum size in bytes of a `.proto` file whose semantic errors include line numbers. Locating
/// all errors takes quadratic time.
const LOCATED_LEN_MAX: usize = 64 << 10;

const WELL_KNOWN: &str = "google/protobuf/";

pub(super) fn parse(
    definition: &[u8],
    references: &dyn References,
    origin: DefinitionOrigin,
) -> Result<ProtobufSchema, SchemaError> {
    // `protox` treats a lone CR as whitespace that does not end a comment. Stored definitions were
    // parsed that way, so try that interpretation first.
    let mut sources = Sources::new(origin, false);
    let literal = sources.compile(definition, references);
    if !sources.has_lone_cr || literal.is_ok() && origin == DefinitionOrigin::Stored {
        return literal;
    }
    let by_lines = Sources::new(origin, true).compile(definition, references)?;
    if literal.is_ok_and(|literal| literal.canonical != by_lines.canonical) {
        let why = "its lines end with a bare CR, so the end of a `//` comment is ambiguous; save \
                   it with LF or CRLF line endings";
        return Err(SchemaError::syntax(SchemaType::Protobuf, why));
    }
    Ok(by_lines)
}

/// The source files of one Protobuf definition, rewritten so that `protox` can parse them.
struct Sources {
    origin: DefinitionOrigin,
    cr_ends_line: bool,
    has_lone_cr: bool,
    texts: BTreeMap<String, String>,
    editions: BTreeMap<String, Edition>,
    names_len: usize,
}

impl Sources {
    fn new(origin: DefinitionOrigin, cr_ends_line: bool) -> Sources {
        let texts = BTreeMap::new();
        let editions = BTreeMap::new();
        Sources { origin, cr_ends_line, has_lone_cr: false, texts, editions, names_len: 0 }
    }

    /// Adds a file, and returns the names that it imports.
    fn add(&mut self, name: &str, bytes: &[u8]) -> Result<Vec<String>, SchemaError> {
        let mut text = utf8(bytes)?.trim_start_matches('\u{FEFF}').to_owned();
        self.has_lone_cr |= text.split('\r').skip(1).any(|after| !after.starts_with('\n'));
        if self.cr_ends_line {
            text = text.replace("\r\n", "\n").replace('\r', "\n");
        }
        self.check_size(&text)?;
        if let Some((proto2, edition)) = editions::to_proto2(&text)? {
            text = proto2;
            self.editions.insert(name.to_owned(), edition);
        }
        let file = File::from_source(name, &text).map_err(|error| syntax(&error))?;
        self.texts.insert(name.to_owned(), text);
        Ok(file.file_descriptor_proto().dependency.clone())
    }

    /// Enforces the limits on nesting and on the total length of full names before the file is
    /// parsed.
    fn check_size(&mut self, text: &str) -> Result<(), SchemaError> {
        // The length of the full name of each open bracket's scope.
        let mut scopes = Vec::new();
        let mut package_len = 0;
        let mut previous = "";
        let mut is_package = false;
        for token in tokens(text) {
            let scope_len = scopes.last().copied().unwrap_or(0);
            is_package =
                is_package && token.text != ";" || scopes.is_empty() && token.text == "package";
            package_len += if is_package { token.text.len() } else { 0 };
            match token.text {
                "{" | "[" | "(" | "<" => scopes.push(scope_len + previous.len()),
                "}" | "]" | ")" | ">" => drop(scopes.pop()),
                _ => {}
            }
            if scopes.len() > DEFINITION_NESTING_MAX {
                return Err(too_large("its nesting", scopes.len(), DEFINITION_NESTING_MAX));
            }
            self.names_len += if matches!(token.text, "{" | "=") { scope_len } else { 0 };
            previous = token.text;
        }
        let names = tokens(text).filter(|token| matches!(token.text, "{" | "=")).count();
        self.names_len = self.names_len.saturating_add(names.saturating_mul(package_len));
        let what = "the length of its full names in bytes";
        self.origin.limit(SchemaType::Protobuf, what, self.names_len, NAMES_LEN_MAX)
    }

    /// Adds the definition and everything that it imports.
    fn gather(
        &mut self,
        definition: &[u8],
        references: &dyn References,
    ) -> Result<(), SchemaError> {
        let mut pulled_len = 0;
        let mut pending = vec![("import".to_owned(), self.add(OWN_NAME, definition)?)];
        while let Some((importer, names)) = pending.pop() {
            for name in names {
                if name.starts_with(WELL_KNOWN) || self.texts.contains_key(&name) {
                    continue;
                }
                let Some(bytes) = references.definition(&name) else {
                    let kind = SchemaType::Protobuf;
                    return Err(SchemaError::UnknownReference { kind, path: importer, name });
                };
                pulled_len += bytes.len();
                if pulled_len > REFERENCES_LEN_MAX {
                    let what = "the length of its references in bytes";
                    return Err(too_large(what, pulled_len, REFERENCES_LEN_MAX));
                }
                if self.texts.len() > REFERENCES_MAX {
                    return Err(too_large(
                        "its number of references",
                        self.texts.len(),
                        REFERENCES_MAX,
                    ));
                }
                let imports = self.add(&name, &bytes)?;
                pending.push((name, imports));
            }
        }
        Ok(())
    }

    fn compile(
        &mut self,
        definition: &[u8],
        references: &dyn References,
    ) -> Result<ProtobufSchema, SchemaError> {
        self.gather(definition, references)?;
        let mut compiler =
            protox::Compiler::with_file_resolver(MemoryFileResolver(self.texts.clone()));
        compiler.include_imports(true).include_source_info(false);
        compiler.open_file(OWN_NAME).map_err(|error| syntax(&error))?;
        let mut files = compiler.file_descriptor_set().file;
        let mut pool = compiler.descriptor_pool();
        if !self.editions.is_empty() {
            for file in &mut files {
                if let Some(edition) = self.editions.get(file.name()) {
                    edition.apply(file);
                }
            }
            pool = DescriptorPool::new();
            pool.add_file_descriptor_protos(files.clone())
                .map_err(|error| SchemaError::syntax(SchemaType::Protobuf, error.to_string()))?;
        }
        let mut schema = assemble(&self.texts[OWN_NAME], files, &pool)?;
        for (name, edition) in &self.editions {
            schema.canonical.extend(format!("\n{name}{}", edition.canonical()).bytes());
        }
        Ok(schema)
    }
}

fn assemble(
    text: &str,
    mut files: Vec<FileDescriptorProto>,
    pool: &DescriptorPool,
) -> Result<ProtobufSchema, SchemaError> {
    let mut schema = Tables::default();
    for file in &files {
        let prefix = file.package().to_owned();
        let imported = file.name() != OWN_NAME;
        file.message_type
            .iter()
            .for_each(|message| add_message(&mut schema, &prefix, message, imported));
        file.enum_type.iter().for_each(|of| add_enum(&mut schema, &prefix, of, imported));
    }
    let nodes = schema.messages.values().map(|message| message.fields.len() + 1).sum::<usize>()
        + schema.enums.values().map(|of| of.values.len()).sum::<usize>();
    if nodes > NODES_MAX {
        return Err(too_large("its number of fields", nodes, NODES_MAX));
    }
    let root = root(text, &files, &schema)?;
    let descriptor = pool.get_message_by_name(&root).ok_or_else(|| {
        SchemaError::syntax(SchemaType::Protobuf, format!("message `{root}` was not found"))
    })?;
    let canonical = canonical(&mut files, &root);
    Ok(ProtobufSchema {
        messages: schema.messages,
        enums: schema.enums,
        root,
        canonical,
        descriptor,
    })
}

/// The messages and enums of all files of a definition, by full name.
#[derive(Default)]
struct Tables {
    messages: BTreeMap<String, ProtobufMessage>,
    enums: BTreeMap<String, ProtobufEnum>,
}

fn utf8(bytes: &[u8]) -> Result<&str, SchemaError> {
    std::str::from_utf8(bytes).map_err(|error| {
        SchemaError::syntax(
            SchemaType::Protobuf,
            format!("it is not UTF-8: bad byte at offset {}", error.valid_up_to()),
        )
    })
}

fn too_large(what: &'static str, got: usize, max: usize) -> SchemaError {
    SchemaError::TooLarge { kind: SchemaType::Protobuf, what, got, max }
}

fn syntax(error: &protox::Error) -> SchemaError {
    // The error names the file; replace the internal file name, which means nothing to the user.
    let why = format!("{error:?}").replace(OWN_NAME, "definition");
    SchemaError::syntax(SchemaType::Protobuf, why.chars().take(400).collect::<String>())
}

/// Resolves imports from in-memory sources and Google's well-known types only.
struct MemoryFileResolver(BTreeMap<String, String>);

impl FileResolver for MemoryFileResolver {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        match self.0.get(name) {
            Some(text) if text.len() <= LOCATED_LEN_MAX => File::from_source(name, text),
            Some(text) => {
                let mut file = File::from_source(name, text)?.file_descriptor_proto().clone();
                file.source_code_info = None;
                Ok(File::from_file_descriptor_proto(file))
            }
            None => GoogleFileResolver::new().open_file(name),
        }
    }
}

/// Returns the name of the message that payloads are decoded as: the one in a `// danube:root=NAME`
/// comment, or else the first in the file.
fn root(text: &str, files: &[FileDescriptorProto], schema: &Tables) -> Result<String, SchemaError> {
    let own = files.iter().find(|file| file.name() == OWN_NAME);
    let package = own.map_or("", FileDescriptorProto::package);
    let requested = text.lines().find_map(|line| {
        line.trim().strip_prefix("//")?.trim().strip_prefix("danube:root=").map(str::trim)
    });
    if let Some(requested) = requested {
        let full = join(package, requested);
        return [full.as_str(), requested]
            .into_iter()
            .find(|name| schema.messages.contains_key(*name))
            .map(str::to_owned)
            .ok_or_else(|| {
                SchemaError::invalid(
                    SchemaType::Protobuf,
                    "danube:root",
                    format!("message `{requested}` is not defined here"),
                )
            });
    }
    match own.and_then(|file| file.message_type.first()) {
        Some(first) => Ok(join(package, first.name())),
        None => Err(SchemaError::invalid(
            SchemaType::Protobuf,
            "the file",
            "it defines no message; at least one is required as the payload type",
        )),
    }
}

fn add_message(schema: &mut Tables, prefix: &str, of: &DescriptorProto, imported: bool) {
    let full = join(prefix, of.name());
    let mut message = ProtobufMessage {
        is_map_entry: of.options.as_ref().is_some_and(|options| options.map_entry()),
        imported,
        ..ProtobufMessage::default()
    };
    for field in &of.field {
        message.required.extend((field.label() == Label::Required).then_some(field.number()));
        message.fields.insert(field.number(), field_of(field, of));
    }
    // The end of a message's range is excluded, the end of an enum's is not.
    message.reserved = Reserved {
        ranges: of
            .reserved_range
            .iter()
            .map(|range| (i64::from(range.start()), i64::from(range.end()) - 1))
            .collect(),
        names: of.reserved_name.iter().cloned().collect(),
    };
    of.nested_type.iter().for_each(|nested| add_message(schema, &full, nested, imported));
    of.enum_type.iter().for_each(|nested| add_enum(schema, &full, nested, imported));
    schema.messages.insert(full, message);
}

fn field_of(field: &FieldDescriptorProto, of: &DescriptorProto) -> ProtobufField {
    let oneof = field
        .oneof_index
        .filter(|_| !field.proto3_optional())
        .and_then(|at| of.oneof_decl.get(usize::try_from(at).ok()?))
        .map(|oneof| oneof.name().to_owned());
    ProtobufField {
        name: field.name().to_owned(),
        json_name: field.json_name().to_owned(),
        kind: field.r#type(),
        type_name: field.type_name().trim_start_matches('.').to_owned(),
        repeated: field.label() == Label::Repeated,
        required: field.label() == Label::Required,
        oneof,
    }
}

fn add_enum(schema: &mut Tables, prefix: &str, of: &EnumDescriptorProto, imported: bool) {
    let mut values: BTreeMap<i32, BTreeSet<String>> = BTreeMap::new();
    for value in &of.value {
        values.entry(value.number()).or_default().insert(value.name().to_owned());
    }
    let reserved = Reserved {
        ranges: of
            .reserved_range
            .iter()
            .map(|range| (i64::from(range.start()), i64::from(range.end())))
            .collect(),
        names: of.reserved_name.iter().cloned().collect(),
    };
    schema.enums.insert(join(prefix, of.name()), ProtobufEnum { values, reserved, imported });
}

/// Builds the canonical form for fingerprinting: the descriptors, sorted wherever order has no
/// meaning.
fn canonical(files: &mut Vec<FileDescriptorProto>, root: &str) -> Vec<u8> {
    files.retain(|file| !file.name().starts_with(WELL_KNOWN));
    files.sort_by(|a, b| a.name().cmp(b.name()));
    let mut form = format!("root {root}\n").into_bytes();
    for file in files {
        file.source_code_info = None;
        file.message_type.iter_mut().for_each(sort_message);
        file.message_type.sort_by(|a, b| a.name().cmp(b.name()));
        file.enum_type.iter_mut().for_each(sort_enum);
        file.enum_type.sort_by(|a, b| a.name().cmp(b.name()));
        if file.public_dependency.is_empty() && file.weak_dependency.is_empty() {
            file.dependency.sort();
        }
        form.extend(file.encode_length_delimited_to_vec());
    }
    form
}

fn sort_message(message: &mut DescriptorProto) {
    // Oneofs are referred to by position, so their order follows that of their first field.
    let mut first_fields = vec![None::<i32>; message.oneof_decl.len()];
    for field in &message.field {
        let at = field.oneof_index.and_then(|index| usize::try_from(index).ok());
        if let Some(first) = at.and_then(|at| first_fields.get_mut(at)) {
            *first = Some(first.map_or(field.number(), |first| first.min(field.number())));
        }
    }
    let mut order: Vec<usize> = (0..message.oneof_decl.len()).collect();
    order.sort_by_key(|at| first_fields[*at]);
    let moved_to: BTreeMap<usize, i32> = order.iter().copied().zip(0..).collect();
    let declared = std::mem::take(&mut message.oneof_decl);
    message.oneof_decl = order.iter().map(|at| declared[*at].clone()).collect();
    for field in &mut message.field {
        if let Some(index) = &mut field.oneof_index {
            let now = usize::try_from(*index).ok().and_then(|at| moved_to.get(&at));
            *index = now.copied().unwrap_or(*index);
        }
    }
    message.field.sort_by_key(FieldDescriptorProto::number);
    message.nested_type.iter_mut().for_each(sort_message);
    message.nested_type.sort_by(|a, b| a.name().cmp(b.name()));
    message.enum_type.iter_mut().for_each(sort_enum);
    message.enum_type.sort_by(|a, b| a.name().cmp(b.name()));
    message.reserved_range.sort_by_key(|range| (range.start(), range.end()));
    message.reserved_name.sort();
}

/// Sorts an enum's reservations. Values keep their order, because the first is the default.
fn sort_enum(of: &mut EnumDescriptorProto) {
    of.reserved_range.sort_by_key(|range| (range.start(), range.end()));
    of.reserved_name.sort();
}

/// Returns whether a field type is a message or a group.
pub(super) fn is_message(kind: Type) -> bool {
    matches!(kind, Type::Message | Type::Group)
}
