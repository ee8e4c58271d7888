//! Generates a client and a server of a gRPC service that are not generic.
//!
//! tonic's own are compiled again in every crate that uses them, with the codec and the messages of each method. These are
//! compiled once, here, for the price of an allocation per call.

use protox::prost_reflect::prost_types::{MethodDescriptorProto, ServiceDescriptorProto};

/// The source of `Client` and `add_service`, for the module that has tonic's code for `service`.
pub(crate) fn generate(service: &ServiceDescriptorProto) -> String {
    let name = service.name();
    let module = snake_case(name);
    let client = format!("{module}_client::{name}Client<meridian_rt::net::Channel>");
    let calls: String = service.method.iter().map(|method| call(&client, method)).collect();
    let forwards: String = service.method.iter().map(forward).collect();
    let streaming = || service.method.iter().filter(|method| method.server_streaming());
    let streams: Vec<String> = streaming()
        .map(|method| {
            format!("{}Stream = tonic::codegen::BoxStream<{}>", method.name(), path(method.output_type()))
        })
        .collect();
    let stream_types: String = streams.iter().map(|stream| format!("type {stream};")).collect();
    let handler = format!("Box<dyn {module}_server::{name}<{}>>", streams.join(", "));
    format!(
        "
        /// A client of the service.
        #[derive(Clone, Debug)]
        pub struct Client({client});

        impl Client {{
            /// A client that sends and accepts messages up to `limits`.
            pub fn new(channel: meridian_rt::net::Channel, limits: crate::MessageLimits) -> Client {{
                let client = <{client}>::new(channel);
                Client(client.max_decoding_message_size(limits.received).max_encoding_message_size(limits.sent))
            }}
            {calls}
        }}

        /// Adds the service to `routes`. It sends and accepts messages up to `limits`.
        pub fn add_service(
            routes: tonic::service::Routes,
            handler: {handler},
            limits: crate::MessageLimits,
        ) -> tonic::service::Routes {{
            struct Handler({handler});

            #[tonic::async_trait]
            impl {module}_server::{name} for Handler {{
                {stream_types}
                {forwards}
            }}

            let server = {module}_server::{name}Server::new(Handler(handler));
            routes.add_service(server.max_decoding_message_size(limits.received).max_encoding_message_size(limits.sent))
        }}
        "
    )
}

/// A method of the client. Only the conversion of its argument is generic.
fn call(client: &str, method: &MethodDescriptorProto) -> String {
    let name = function_name(method);
    let input = path(method.input_type());
    let output = streamed_if(method.server_streaming(), path(method.output_type()));
    let stream = format!("futures_util::Stream<Item = {input}>");
    let [parameter, converted, request] = if method.client_streaming() {
        [
            format!("impl {stream} + Send + 'static"),
            "Box::pin(request)".to_owned(),
            format!("futures_util::stream::BoxStream<'static, {input}>"),
        ]
    } else {
        [
            format!("impl tonic::IntoRequest<{input}>"),
            "request.into_request()".to_owned(),
            format!("tonic::Request<{input}>"),
        ]
    };
    let future =
        format!("futures_util::future::BoxFuture<'c, Result<tonic::Response<{output}>, tonic::Status>>");
    format!(
        "
        pub fn {name}<'c>(&'c mut self, request: {parameter}) -> {future} {{
            fn boxed<'c>(client: &'c mut {client}, request: {request}) -> {future} {{
                Box::pin(client.{name}(request))
            }}
            boxed(&mut self.0, {converted})
        }}
        "
    )
}

/// The source of the trait `Call`, and of its implementation for the request of each method of `service`.
pub(crate) fn generate_calls(service: &ServiceDescriptorProto) -> String {
    let future =
        "futures_util::future::BoxFuture<'static, Result<tonic::Response<Self::Response>, tonic::Status>>";
    let implementation = |method: &MethodDescriptorProto| {
        let name = function_name(method);
        let input = path(method.input_type());
        let output = streamed_if(method.server_streaming(), path(method.output_type()));
        format!(
            "
            impl Call for {input} {{
                type Response = {output};

                fn send(self, mut client: Client) -> {future} {{
                    Box::pin(async move {{ client.0.{name}(self.into_request()).await }})
                }}
            }}
            "
        )
    };
    let implementations: String = service.method.iter().map(implementation).collect();
    format!(
        "
        use tonic::IntoRequest as _;

        /// A request that knows its method.
        pub trait Call: Clone + Send + Sync + 'static {{
            type Response: Send;

            fn send(self, client: Client) -> {future};
        }}
        {implementations}
        "
    )
}

/// A method of the server, which calls the boxed handler.
fn forward(method: &MethodDescriptorProto) -> String {
    let name = function_name(method);
    let input = streamed_if(method.client_streaming(), path(method.input_type()));
    let output = if method.server_streaming() {
        format!("Self::{}Stream", method.name())
    } else {
        path(method.output_type())
    };
    format!(
        "
        async fn {name}(&self, request: tonic::Request<{input}>) -> Result<tonic::Response<{output}>, tonic::Status> {{
            self.0.{name}(request).await
        }}
        "
    )
}

/// A raw identifier, because a method may be named like a keyword.
fn function_name(method: &MethodDescriptorProto) -> String {
    format!("r#{}", snake_case(method.name()))
}

fn streamed_if(is_stream: bool, message: String) -> String {
    if is_stream { format!("tonic::Streaming<{message}>") } else { message }
}

/// The Rust path of a message, such as `crate::admin::v1::InitRequest` for `.meridian.admin.v1.InitRequest`.
fn path(message: &str) -> String {
    message.replacen(".meridian", "crate", 1).replace('.', "::")
}

fn snake_case(name: &str) -> String {
    let mut snake = String::new();
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && !snake.is_empty() {
            snake.push('_');
        }
        snake.push(letter.to_ascii_lowercase());
    }
    snake
}
