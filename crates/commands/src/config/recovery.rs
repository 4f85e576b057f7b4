//! The recovery file: a configuration file that overrides flags and also accepts `super_admins` and
//! `load_manager`.

use super::layer::{Layer, Source};
use crate::failure::Failure;
use crate::yaml;
use danube_broker::Recovery;
use danube_catalog::LoadManager;
use danube_catalog::manifest::{self, Manifest};
use danube_ops::text_file;
use serde_json::{Map, Value, json};
use std::path::Path;

/// Reads the recovery file into a configuration layer and the recovery-only settings.
pub fn read(path: &Path) -> Result<(Source, Recovery), Failure> {
    let name = format!("recovery file `{}`", path.display());
    let text = text_file::read(path).map_err(|error| error.to_string());
    let (layer, recovery) = text.and_then(|text| parse(&text)).map_err(|why| {
        Failure::usage(format!("{name}: {why}"))
            .help("use the keys of --config-file, plus super_admins and a manifest's load_manager")
    })?;
    Ok((Source::new(name, layer), recovery))
}

fn parse(text: &str) -> Result<(Layer, Recovery), String> {
    let mut keys: Map<String, Value> = yaml::read(text)?.unwrap_or_default();
    let admins = keys.remove("super_admins").map(serde_json::from_value).transpose();
    let admins = admins.map_err(|error| format!("super_admins: {error}"))?;
    let load_manager = keys.remove("load_manager").map(load_manager).transpose()?.flatten();
    let mut layer: Layer =
        yaml::read_without(text, &["super_admins", "load_manager"])?.unwrap_or_default();
    layer.auth.super_admins = admins.or(layer.auth.super_admins);
    let seeds_are_survivors = layer.seed_nodes.is_some();
    Ok((layer.unnest()?, Recovery { seeds_are_survivors, load_manager }))
}

fn load_manager(section: Value) -> Result<Option<LoadManager>, String> {
    let text = json!({ "load_manager": section }).to_string();
    let read = manifest::read("", &text).map_err(|problem| vec![problem]);
    let parsed = read.and_then(|documents| Manifest::parse(&documents, None, &Default::default()));
    let manifest = parsed.map_err(|problems| {
        problems.into_iter().map(|problem| problem.to_string()).collect::<Vec<_>>().join("; ")
    })?;
    Ok(manifest.objects.into_iter().find_map(|object| object.load_manager).map(|set| *set))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_the_documented_keys_and_rejects_unknown_ones() {
        let text = "super_admins: [ada]\nload_manager: {rebalancing: {enabled: false}}\n\
            auto_create_topics: false";
        let (layer, recovery) = parse(text).expect("well formed");
        assert_eq!(layer.auth.super_admins, Some(vec!["ada".to_owned()]));
        assert_eq!(recovery.load_manager.and_then(|manager| manager.rebalance), Some(false));
        assert!(!recovery.seeds_are_survivors, "only seed_nodes in the file changes the voters");
        assert!(parse("seed_nodes: ['a:1']").expect("well formed").1.seeds_are_survivors);
        assert!(parse("seed_node: []").expect_err("misspelt").contains("seed_node"));
        assert!(
            parse("load_manager: {assignment_strategy: x}")
                .expect_err("unknown strategy")
                .contains("fair")
        );
    }
}
