//! Reads and writes the file in which the edge caches the cluster's schemas. See
//! `docs/formats/edge.md`.

use danube_broker_node::data_dir::create_private;
use danube_wire::proto::stream::GetSchemaResponse;
use prost::Message;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::Path;

const NAME: &str = "schemas";
/// The header of the schema cache file. Its last byte is the format version.
const MAGIC: &[u8] = b"DANUBESC\x01";

pub(super) fn read(dir: &Path) -> io::Result<Vec<GetSchemaResponse>> {
    match fs::read(dir.join(NAME)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        read => decode(&read?).ok_or_else(|| io::Error::other("damaged, or of another release")),
    }
}

/// Replaces the schema cache file atomically.
pub(super) fn write(dir: &Path, schemas: &[GetSchemaResponse]) -> io::Result<()> {
    create_private(dir)?;
    let temporary = dir.join(NAME).with_extension("new");
    let mut file = File::create(&temporary)?;
    file.write_all(&encode(schemas))?;
    file.sync_all()?;
    fs::rename(temporary, dir.join(NAME))?;
    File::open(dir)?.sync_all()
}

fn encode(schemas: &[GetSchemaResponse]) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    out.extend(schemas.iter().flat_map(Message::encode_length_delimited_to_vec));
    out.extend(crc32c::crc32c(&out).to_le_bytes());
    out
}

fn decode(bytes: &[u8]) -> Option<Vec<GetSchemaResponse>> {
    let (content, checksum) = bytes.split_last_chunk::<4>()?;
    let is_intact = crc32c::crc32c(content).to_le_bytes() == *checksum;
    let mut rest = content.strip_prefix(MAGIC).filter(|_| is_intact)?;
    let mut schemas = Vec::new();
    while !rest.is_empty() {
        schemas.push(GetSchemaResponse::decode_length_delimited(&mut rest).ok()?);
    }
    Some(schemas)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn schema(schema_id: u64, subject: String, text: Vec<u8>) -> GetSchemaResponse {
        GetSchemaResponse {
            schema_id,
            subject,
            version: 2,
            schema_type: "avro".into(),
            definition: text.clone().into(),
            references: [("unit".to_owned(), text.into())].into(),
        }
    }

    #[test]
    fn the_file_matches_the_golden_file() {
        let bytes = encode(&[schema(7, "readings".into(), b"\"long\"".to_vec())]);
        let hex: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        expect_test::expect_file!["../../../../docs/formats/golden/edge-schemas.hex"]
            .assert_eq(&(hex.concat() + "\n"));
    }

    proptest! {
        #[test]
        fn the_file_round_trips_and_damage_is_noticed(
            schemas in prop::collection::vec(
                any::<(u64, String, Vec<u8>)>()
                    .prop_map(|(id, subject, text)| schema(id, subject, text)),
                0..4,
            ),
            at in any::<prop::sample::Index>(),
        ) {
            let mut bytes = encode(&schemas);
            prop_assert_eq!(decode(&bytes), Some(schemas));
            prop_assert_eq!(decode(&bytes[..at.index(bytes.len())]), None);
            *at.get_mut(&mut bytes) ^= 1;
            prop_assert_eq!(decode(&bytes), None);
        }
    }
}
