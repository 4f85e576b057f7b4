//! Arguments shared by the schema operations: a subject, and a definition from a file or as text.

use crate::choices;
use crate::error::OpError;
use danube_core::{SchemaType, SubjectName};
use std::path::PathBuf;

/// The schema subject that an operation acts on.
#[derive(Debug, Clone, clap::Args)]
pub struct SubjectArg {
    /// Subject name, such as `order-events`
    #[arg(value_name = "SUBJECT")]
    subject: String,
}

impl SubjectArg {
    /// Returns the parsed subject name.
    ///
    /// # Errors
    /// [`ErrorKind::Usage`](crate::ErrorKind::Usage) if the name is invalid.
    pub(super) fn name(&self) -> Result<SubjectName, OpError> {
        Ok(SubjectName::parse(&self.subject)?)
    }
}

/// A schema definition and its type.
#[derive(Debug, clap::Args)]
pub struct DefinitionArg {
    /// Schema language, or a primitive message type that needs no definition
    #[arg(long, value_name = "TYPE", value_parser = choices::schema_type())]
    schema_type: String,
    #[command(flatten)]
    source: DefinitionSource,
}

#[derive(Debug, clap::Args)]
#[group(multiple = false)]
struct DefinitionSource {
    /// File that contains the schema definition
    #[arg(long, value_name = "FILE")]
    // Command line only: callers that send JSON arguments use `schema`.
    file: Option<PathBuf>,
    /// Text of the schema definition
    #[arg(long, value_name = "TEXT")]
    schema: Option<String>,
}

impl DefinitionArg {
    /// Returns the schema type and the bytes of the definition.
    ///
    /// # Errors
    /// [`ErrorKind::Usage`](crate::ErrorKind::Usage) if the type is unknown, a required definition
    /// is missing, or the file cannot be read.
    pub(super) fn read(self) -> Result<(SchemaType, Vec<u8>), OpError> {
        let schema_type: SchemaType = self.schema_type.parse()?;
        let plain =
            matches!(schema_type, SchemaType::String | SchemaType::Number | SchemaType::Bytes);
        let definition = match (self.source.file, self.source.schema) {
            (Some(path), _) => {
                std::fs::read(&path).map(danube_schema::utf16_to_utf8).map_err(|error| {
                    OpError::usage(format!("file `{}` cannot be read: {error}", path.display()))
                        .help("give the path of a readable file, or the definition with --schema")
                })?
            }
            (None, Some(text)) => text.into_bytes(),
            (None, None) if plain => Vec::new(),
            (None, None) => {
                return Err(OpError::usage(format!("the {schema_type} definition is missing"))
                    .help("give --file FILE or --schema TEXT"));
            }
        };
        Ok((schema_type, definition))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn given(schema_type: &str, file: Option<&str>, schema: Option<&str>) -> DefinitionArg {
        let source =
            DefinitionSource { file: file.map(Into::into), schema: schema.map(Into::into) };
        DefinitionArg { schema_type: schema_type.into(), source }
    }

    #[test]
    fn plain_types_need_no_definition() {
        assert_eq!(given("STRING", None, None).read(), Ok((SchemaType::String, Vec::new())));
        assert!(given("avro", None, None).read().is_err());
        let (schema_type, text) = given("json", None, Some("true")).read().expect("given");
        assert_eq!((schema_type, text.as_slice()), (SchemaType::JsonSchema, b"true".as_slice()));
        let missing = given("avro", Some("/nowhere/at.all"), None).read().expect_err("no file");
        assert!(missing.message.contains("/nowhere/at.all"), "{missing}");
        assert!(given("thrift", None, Some("x")).read().is_err());
    }
}
