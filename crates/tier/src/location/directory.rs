//! The object store for a shared directory, which may hang, be unmounted or be mounted again.
//!
//! Invariant: no file system call runs on a thread of the async runtime. `LocalFileSystem` makes
//! some calls inline, so it is used only on [dedicated threads](threads).

mod root;
mod threads;
mod upload;

pub(super) use root::Root;

use crate::objects::{ConfirmDurable, HEADER_BYTES, is_claim_path};
use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload,
    ObjectMeta, ObjectStore, ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload,
    PutResult, Result,
};
use std::fmt;
use std::sync::Arc;
use threads::inline;
use upload::DirectoryUpload;

/// Bytes read by one operation. The timeout applies to each operation, not to a whole object.
const READ_BYTES: u64 = 2 << 20;
/// Objects listed by one operation.
const LIST_OBJECTS: usize = 1024;
const CONCURRENT_DELETES: usize = 10;

type Listing = BoxStream<'static, Result<ObjectMeta>>;

pub(super) struct DirectoryStore(Arc<Root>);

impl DirectoryStore {
    pub(super) fn new(root: Root) -> DirectoryStore {
        DirectoryStore(Arc::new(root))
    }

    fn list_with(
        &self,
        list: impl FnOnce(&LocalFileSystem) -> Listing + Send + 'static,
    ) -> Listing {
        let root = Arc::clone(&self.0);
        let pages = async move {
            let listing = root.run(0, move |_, files| Ok(list(files))).await?;
            Ok::<_, Error>(stream::try_unfold(Some(listing), move |listing| {
                next_page(Arc::clone(&root), listing)
            }))
        };
        stream::once(pages).try_flatten().map_ok(stream::iter).try_flatten().boxed()
    }
}

/// Returns the next objects of a listing, and the listing again if it may have more.
async fn next_page(
    root: Arc<Root>,
    listing: Option<Listing>,
) -> Result<Option<(Vec<Result<ObjectMeta>>, Option<Listing>)>> {
    let Some(mut listing) = listing else { return Ok(None) };
    let read = root.run(0, move |_, _| {
        let page: Vec<_> = inline(listing.by_ref().take(LIST_OBJECTS).collect());
        let rest = (page.len() == LIST_OBJECTS).then_some(listing);
        Ok(Some((page, rest)))
    });
    read.await
}

/// Reads the bytes of `object` from `begin` up to `end`, but at most [`READ_BYTES`], and returns
/// them with their end. The file is opened anew, because even closing it later could block.
async fn next_piece(
    root: Arc<Root>,
    object: ObjectMeta,
    begin: u64,
    end: u64,
) -> Result<Option<(Bytes, u64)>> {
    if begin >= end {
        return Ok(None);
    }
    let end = end.min(begin + READ_BYTES);
    let options = GetOptions::new().with_range(Some(begin..end)).with_if_match(object.e_tag);
    let read = root.run(end - begin, move |_, files| {
        inline(inline(files.get_opts(&object.location, options))?.bytes())
    });
    Ok(Some((read.await?, end)))
}

#[async_trait]
impl ObjectStore for DirectoryStore {
    async fn put_opts(
        &self,
        at: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        let at = at.clone();
        let put = self.0.run(payload.content_length() as u64, move |root, files| {
            let stored =
                root.write(&at, || inline(files.put_opts(&at, payload.clone(), options)))?;
            if is_claim_path(&at) {
                let header = payload.iter().flatten().copied().take(HEADER_BYTES);
                root.remember_claim(&at, header.collect());
            }
            Ok(stored)
        });
        put.await
    }

    async fn put_multipart_opts(
        &self,
        at: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        let shared = Arc::clone(&self.0);
        let at = at.clone();
        let begun = self.0.run(0, move |root, files| {
            let parts = root.write(&at, || inline(files.put_multipart_opts(&at, options)))?;
            Ok(DirectoryUpload::new(shared, at, parts))
        });
        Ok(Box::new(begun.await?))
    }

    async fn get_opts(&self, at: &Path, options: GetOptions) -> Result<GetResult> {
        let at = at.clone();
        let is_head = options.head;
        let confirms = options.extensions.get::<ConfirmDurable>().is_some();
        let opened = self.0.run(0, move |root, files| {
            let found = inline(files.get_opts(&at, options))?;
            if confirms {
                root.confirm_durable(&at)?;
            }
            let meta = found.meta.clone();
            let range = found.range.clone();
            let first = range.start..range.end.min(range.start + READ_BYTES);
            let first = if is_head || first.is_empty() {
                Bytes::new()
            } else {
                inline(GetResult { range: first, ..found }.bytes())?
            };
            Ok((meta, range, first))
        });
        let (meta, range, first) = opened.await?;
        let root = Arc::clone(&self.0);
        let object = meta.clone();
        let end = range.end;
        let rest = stream::try_unfold(range.start + first.len() as u64, move |begin| {
            next_piece(Arc::clone(&root), object.clone(), begin, end)
        });
        let payload = GetResultPayload::Stream(stream::iter([Ok(first)]).chain(rest).boxed());
        let (attributes, extensions) = Default::default();
        Ok(GetResult { payload, meta, range, attributes, extensions })
    }

    fn delete_stream(
        &self,
        objects: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let root = Arc::clone(&self.0);
        let deletes = objects.map(move |at| {
            let root = Arc::clone(&root);
            async move {
                let at = at?;
                root.run(0, move |_, files| inline(files.delete(&at)).map(|()| at)).await
            }
        });
        deletes.buffered(CONCURRENT_DELETES).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> Listing {
        let prefix = prefix.cloned();
        self.list_with(move |files| files.list(prefix.as_ref()))
    }

    fn list_with_offset(&self, prefix: Option<&Path>, offset: &Path) -> Listing {
        let prefix = prefix.cloned();
        let offset = offset.clone();
        self.list_with(move |files| files.list_with_offset(prefix.as_ref(), &offset))
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let prefix = prefix.cloned();
        self.0.run(0, move |_, files| inline(files.list_with_delimiter(prefix.as_ref()))).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        let from = from.clone();
        let to = to.clone();
        let copy = self.0.run(0, move |root, files| {
            root.write(&to, || inline(files.copy_opts(&from, &to, options)))
        });
        copy.await
    }
}

impl fmt::Display for DirectoryStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "file://{}", self.0.path().display())
    }
}

impl fmt::Debug for DirectoryStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

fn directory_error(why: String) -> Error {
    Error::Generic { store: "directory", source: why.into() }
}

#[cfg(test)]
mod tests;
