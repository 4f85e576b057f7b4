//! Exposes the catalog's contents as JSON documents for inspection.

use crate::deps::AdminDeps;
use danube_core::Fault;
use danube_wire::proto::control;

pub(super) async fn get(
    deps: &AdminDeps,
    request: control::GetDocumentRequest,
) -> Result<control::GetDocumentResponse, Fault> {
    let document = deps.catalog.view().document(&request.key).ok_or_else(|| {
        Fault::not_found(format!(
            "no document at `{}`; `danube ctl metadata list` shows the keys",
            request.key.escape_debug()
        ))
    })?;
    let document = control::Document { key: request.key, json: document.to_string() };
    Ok(control::GetDocumentResponse { document: Some(document) })
}

pub(super) async fn list(
    deps: &AdminDeps,
    request: control::ListDocumentsRequest,
) -> Result<control::ListDocumentsResponse, Fault> {
    let documents = deps
        .catalog
        .view()
        .documents(&request.prefix)
        .into_iter()
        .map(|(key, value)| control::Document { key, json: value.to_string() })
        .collect();
    Ok(control::ListDocumentsResponse { documents })
}
