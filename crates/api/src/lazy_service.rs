//! A gRPC service that is built when it receives its first request.

use futures::future::{BoxFuture, poll_fn};
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};
use tonic::codegen::Service;
use tonic::server::NamedService;

type Build<S> = Box<dyn FnOnce() -> S + Send>;

/// Delays the cost of building `S`. All clones share one `S`.
#[derive(Clone)]
pub(crate) struct LazyService<S>(Arc<LazyLock<S, Build<S>>>);

impl<S> LazyService<S> {
    pub(crate) fn new(build: impl FnOnce() -> S + Send + 'static) -> LazyService<S> {
        LazyService(Arc::new(LazyLock::new(Box::new(build))))
    }
}

impl<S: NamedService> NamedService for LazyService<S> {
    const NAME: &'static str = S::NAME;
}

impl<S, R> Service<R> for LazyService<S>
where
    S: Service<R, Future: Send> + Clone + Send + 'static,
    R: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<S::Response, S::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: R) -> Self::Future {
        let mut service = S::clone(&self.0);
        Box::pin(async move {
            poll_fn(|context| service.poll_ready(context)).await?;
            service.call(request).await
        })
    }
}
