//! The check of a Redis server.

use redis::{AsyncConnectionConfig, Client, IntoConnectionInfo, RedisResult};

use crate::{Check, Error, Outcome};

/// Connects, authenticates and sends `PING`. Fails also while the server loads its data.
#[derive(Clone, Debug)]
pub struct Redis(Client);

impl Redis {
    /// Checks the server at a URL such as `redis://:password@host:6379`.
    ///
    /// # Errors
    /// If the URL is invalid.
    pub fn new(url: impl IntoConnectionInfo) -> Result<Self, Error> {
        Client::open(url).map(Self).map_err(|error| Error::new("url", error.to_string()))
    }

    async fn ping(&self) -> RedisResult<()> {
        // Only the check's own timeout applies.
        let config =
            AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
        let mut connection = self.0.get_multiplexed_async_connection_with_config(&config).await?;
        redis::cmd("PING").exec_async(&mut connection).await
    }
}

impl From<Client> for Redis {
    fn from(client: Client) -> Self {
        Self(client)
    }
}

impl Check for Redis {
    async fn run(&self) -> Outcome {
        self.ping().await.into()
    }
}
