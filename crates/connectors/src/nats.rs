//! NATS JetStream: connections and publishing.

mod reader;
mod streams;

use std::sync::Arc;

use async_nats::connection::State;
use async_nats::{Client, ConnectOptions, HeaderMap, HeaderValue, jetstream};
use campanile_model::{BrokerSpec, PublishTarget};
use campanile_seam::broker::{Call, Message, Publisher};

use crate::support::{CLIENT_NAME, cannot, check_size};
pub use reader::subscribe;

const ID_HEADER: &str = "Nats-Msg-Id";

async fn open(broker: &BrokerSpec) -> Result<Client, String> {
    let address = broker.address()?;
    let mut options = ConnectOptions::new().name(CLIENT_NAME).require_tls(address.is_tls);
    // The client takes a configuration as a request for TLS.
    if address.is_tls {
        options = options.tls_client_config(crate::tls::client_config(broker)?);
    }
    if let Some((user, password)) = broker.username.clone().zip(broker.password.clone()) {
        options = options.user_and_password(user, password);
    }
    options = match broker.token.as_deref().map(str::trim) {
        Some(file) if file.contains("-----BEGIN NATS USER JWT-----") => {
            options.credentials(file).map_err(|_| "the secret of token is not a valid credentials file")?
        }
        Some(seed) if seed.starts_with("SU") && seed.len() == 58 => options.nkey(seed.to_owned()),
        Some(token) => options.token(token.to_owned()),
        None => options,
    };
    let servers: Vec<String> = address.hosts.iter().map(|(host, port)| format!("nats://{host}:{port}")).collect();
    options.connect(servers).await.map_err(cannot("connect"))
}

pub async fn connect(broker: BrokerSpec) -> Result<Arc<dyn Publisher>, String> {
    let client = open(&broker).await?;
    Ok(Arc::new(NatsPublisher { context: jetstream::new(client.clone()), client }))
}

struct NatsPublisher {
    client: Client,
    context: jetstream::Context,
}

impl Publisher for NatsPublisher {
    fn publish<'a>(&'a self, _: &'a PublishTarget, message: Message) -> Call<'a, ()> {
        Box::pin(async move {
            // A subject that starts with `$` would call the server's own API.
            if message.topic.starts_with(['$', '_']) || message.topic.contains([' ', '*', '>']) {
                return Err("a subject must not start with $ or _, or contain a space, * or >".to_owned());
            }
            let own = [(ID_HEADER, message.id), ("Content-Type", message.content_type)];
            let own = own.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
            let mut headers = HeaderMap::new();
            let mut bytes = "NATS/1.0\r\n\r\n".len() + message.body.len();
            for (name, value) in own.chain(message.headers) {
                bytes += name.len() + ": \r\n".len() + value.len();
                headers.insert(name.as_str(), HeaderValue::from_lossy(&value));
            }
            check_size(bytes, self.client.server_info().max_payload, "max_payload")?;
            let sent = self.context.publish_with_headers(message.topic, headers, message.body.into()).await;
            sent.map_err(cannot("send"))?.await.map(drop).map_err(cannot("store the message in a stream"))
        })
    }

    fn is_closed(&self) -> bool {
        self.client.connection_state() != State::Connected
    }
}
