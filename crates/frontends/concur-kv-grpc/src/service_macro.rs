//! `grpc_service!` replaces `#[tonic::async_trait]` on the frontends' services, to shorten their compilation.

/// Implements a generated gRPC service. Associated types come first, followed by `async fn`s that take `&self` and a request.
///
/// The compiler must prove that each method's future is `Send`. Under the lifetime bounds of an `async_trait` method it caches no step of
/// that proof, and so examines the whole node's types again for every method. Here each future is boxed in a function without bounds.
#[macro_export]
macro_rules! grpc_service {
    (impl $service:ident for $frontend:ty {
        $(type $stream:ident = $stream_type:ty;)*
        $($(#[$attribute:meta])* async fn $method:ident(&$self:ident, $request:tt: $request_type:ty $(,)?) -> $result:ty $body:block)*
    }) => {
        const _: () = {
            type CallFuture<'a, T> = ::std::pin::Pin<Box<dyn Future<Output = T> + Send + 'a>>;

            impl $service for $frontend {
                $(type $stream = $stream_type;)*

                $($(#[$attribute])* fn $method<'this: 'call, 'call>(&'this self, request: $request_type) -> CallFuture<'call, $result> {
                    trait Handler {
                        fn boxed_call(&self, request: $request_type) -> CallFuture<'_, $result>;
                    }
                    impl Handler for $frontend {
                        fn boxed_call(&$self, $request: $request_type) -> CallFuture<'_, $result> {
                            Box::pin(async move $body)
                        }
                    }
                    self.boxed_call(request)
                })*
            }
        };
    };
}
