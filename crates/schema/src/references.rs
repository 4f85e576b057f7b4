//! Resolution of references between schema definitions, through the registry and never over the
//! network.

use std::collections::BTreeMap;

/// Looks up the definitions that a schema refers to.
///
/// Implementations must return the same bytes for a name for as long as a schema that uses it
/// exists, so that parsing the schema again gives the same result.
pub trait References {
    /// Returns the registered definition called `name`: the full name of an Avro type, the URI
    /// (without fragment) of a JSON Schema `$ref`, or the file name of a Protobuf import.
    fn definition(&self, name: &str) -> Option<Vec<u8>>;
}

/// A [`References`] implementation that resolves nothing, for self-contained definitions.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoReferences;

impl References for NoReferences {
    fn definition(&self, _name: &str) -> Option<Vec<u8>> {
        None
    }
}

impl References for BTreeMap<String, Vec<u8>> {
    fn definition(&self, name: &str) -> Option<Vec<u8>> {
        self.get(name).cloned()
    }
}
