//! The macro with which each module of handlers declares its actions.

/// Defines the module's `ROWS`. A row has these parts:
///
/// ```text
/// /// The summary in the OpenAPI document
/// METHOD "/path" "/other/path" => handler,
///     "name" Class Operation, field: value, field: value;
/// ```
///
/// The fields are those of `Description`. They can name any type of `ringwood_api::json`. The
/// handler has one of these forms:
///
/// - `function`: an async function that takes the `Call`.
/// - `strong(function)`: the function also takes the strong namespace in the path. An eventual
///   namespace fails with `OTHER_KIND`.
/// - `forward(group.method)`: returns the result of an administrative method without arguments as JSON.
/// - `command(group.method)`: like `forward`, but the request body must be empty or `{}`.
macro_rules! actions {
    ($(
        #[doc = $summary:literal]
        $method:ident $($path:literal)+ => $handler:ident $(($($target:tt)+))?,
        $name:literal $class:ident $operation:ident $(, $field:ident: $value:expr)*;
    )+) => {
        pub(in $crate::http::handlers) const ROWS: &[$crate::http::handlers::Row] = &[$({
            #[allow(unused_imports, reason = "some rows have no JSON body")]
            use ringwood_api::json::*;
            use $crate::http::action::{Action, Class, description::*};

            fn start<'a>(call: &'a mut Call<'_>) -> $crate::http::handlers::Pending<'a> {
                Box::pin(actions!(@run call $handler $($($target)+)?))
            }
            let action = Action {
                index: 0,
                name: $name,
                method: const { &hyper::Method::$method },
                paths: &[$($path),+],
                class: Class::$class,
                operation: ringwood_service::auth::Operation::$operation,
                description: Description { summary: $summary, $($field: $value,)* ..DEFAULTS },
            };
            (action, start as $crate::http::handlers::Handler)
        }),+];
    };
    (@run $call:ident $function:ident) => { $function($call) };
    (@run $call:ident strong $function:ident) => {
        async move {
            let (app, namespace) = ($call.app, $call.namespace()?);
            $function($call, app.service.strong(&namespace)?).await
        }
    };
    (@run $call:ident forward $group:ident.$method:ident) => {
        async move {
            $call.query.finish()?;
            let reply = $call.app.admin.$group().$method(&$call.context).await?;
            Ok($crate::http::response::json::ok(&reply))
        }
    };
    (@run $call:ident command $($target:tt)+) => {
        async move {
            let $crate::http::handlers::call::NoArguments {} = $call.arguments().await?;
            actions!(@run $call forward $($target)+).await
        }
    };
}
