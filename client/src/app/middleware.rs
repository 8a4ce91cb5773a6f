//! Chains of middleware, around jobs and around enqueue calls.

use std::pin::Pin;
use std::sync::Arc;

pub(super) type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;
pub(super) type Middleware<I, O> = Arc<dyn Fn(I, Next<I, O>) -> BoxFuture<O> + Send + Sync>;

/// What comes after a middleware: the others, and then the handler or the request.
pub struct Next<I, O>(Box<dyn FnOnce(I) -> BoxFuture<O> + Send>);

impl<I: 'static, O: 'static> Next<I, O> {
    /// Wraps `last` in the middleware, of which the first is outermost.
    pub(super) fn chain(all: &[Middleware<I, O>], last: impl FnOnce(I) -> BoxFuture<O> + Send + 'static) -> Self {
        all.iter()
            .rev()
            .cloned()
            .fold(Self(Box::new(last)), |next, outer| Self(Box::new(move |input| outer(input, next))))
    }

    pub async fn run(self, input: I) -> O {
        self.0(input).await
    }
}
