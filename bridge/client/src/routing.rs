//! Finds the broker for a request, and opens or reuses the connection to it.

use std::sync::Arc;

use weir_net::runtime::Boxed;
use weir_net::runtime::tcp::Dialer;
use weir_net::tls::client::ClientConfigCache;
use weir_protocol::types::NodeId;
use weir_protocol::wire::group::FindCoordinatorRequest;

use super::connection::{Address, Connection, ConnectionSettings};
use super::{Bootstrap, Broker, Client, CoordinatorKind, Error, ErrorKind, Proxy, Result, Slot};

impl Client {
    pub(crate) async fn connection(&self, to: Broker<'_>) -> Result<Arc<Connection>> {
        let node = match to {
            Broker::Any => return self.any_connection().await,
            Broker::Controller if self.inner.settings.brokers_forward => {
                return self.any_connection().await;
            }
            Broker::Node(node) => node,
            Broker::Controller => self.controller().await?,
            Broker::Leader(topic, partition) => self.leader(topic, partition).await?,
            Broker::Group(group) => self.coordinator(CoordinatorKind::Group, group).await?,
            Broker::Transaction(id) => self.coordinator(CoordinatorKind::Transaction, id).await?,
        };
        if self.inner.settings.stays_with_lone_broker && self.is_lone_broker().await? {
            return self.any_connection().await;
        }
        let address = match &self.inner.settings.bootstrap {
            Bootstrap::Local(local) if local.node().0 == node => Address::Local(local.clone()),
            Bootstrap::Local(local) => {
                Address::Peer(local.clone(), NodeId(node), self.node_address(node).await?)
            }
            Bootstrap::Tcp(_) => Address::Tcp(self.node_address(node).await?),
        };
        self.connect(&address).await
    }

    /// Connects to the local node, else to a connected broker, else to a bootstrap address.
    pub(crate) async fn any_connection(&self) -> Result<Arc<Connection>> {
        let addresses = match &self.inner.settings.bootstrap {
            Bootstrap::Local(node) => return self.connect(&Address::Local(node.clone())).await,
            Bootstrap::Tcp(addresses) => addresses,
        };
        // Rotate after stale metadata, because a partitioned broker keeps returning it.
        let mut slots: Vec<Arc<Slot>> = self.state().slots.values().cloned().collect();
        let first = self.state().invalidations % slots.len().max(1);
        slots.rotate_left(first);
        for slot in slots {
            if let Some(connection) = slot.try_lock().as_deref().and_then(Option::as_ref)
                && connection.is_usable(self.inner.settings.idle_max)
            {
                return Ok(connection.clone());
            }
        }
        let mut failure = Error::new(ErrorKind::Network, "no bootstrap address is configured");
        let known = self.state().metadata.addresses();
        for _ in 0..addresses.len() {
            let next = {
                let mut state = self.state();
                state.bootstrap_next = state.bootstrap_next.wrapping_add(1);
                addresses[state.bootstrap_next.wrapping_sub(1) % addresses.len()].clone()
            };
            match self.connect(&Address::Tcp(next)).await {
                Ok(connection) => return Ok(connection),
                // Other brokers would reject it too, and repeated failures can cause a lockout.
                Err(error) if error.kind == ErrorKind::Login => return Err(error),
                Err(error) => failure = error,
            }
        }
        for address in known.into_iter().filter(|known| !addresses.contains(known)) {
            if let Ok(connection) = self.connect(&Address::Tcp(address)).await {
                return Ok(connection);
            }
        }
        Err(failure)
    }

    async fn connect(&self, address: &Address) -> Result<Arc<Connection>> {
        let key = match address {
            Address::Local(_) => String::new(),
            Address::Peer(_, _, address) | Address::Tcp(address) => address.clone(),
        };
        let slot = self.state().slots.entry(key).or_default().clone();
        let mut slot = slot.lock().await;
        let settings = &self.inner.settings;
        if let Some(connection) = slot.as_ref()
            && connection.is_usable(settings.idle_max)
        {
            return Ok(connection.clone());
        }
        *slot = None;
        let connection = Connection::open(address, &Arc::new(self.connection_settings()?)).await?;
        let connection = Arc::new(connection);
        *slot = Some(connection.clone());
        Ok(connection)
    }

    fn connection_settings(&self) -> Result<ConnectionSettings> {
        let settings = &self.inner.settings;
        let tls = self.inner.trust.as_ref().map(ClientConfigCache::config).transpose();
        let tunnel = settings.proxy.as_ref().map(Proxy::tunnel).transpose()?;
        Ok(ConnectionSettings {
            dialer: Dialer::new(settings.meter.clone(), tunnel),
            client: settings.clone(),
            tls: tls.map_err(|why| Error::new(ErrorKind::Login, why))?,
            tokens: self.inner.tokens.clone(),
        })
    }

    /// The level of a finalized feature when the connection was opened.
    pub fn feature<'a>(&'a self, name: &'a str) -> Boxed<'a, Result<Option<i16>>> {
        Box::pin(async move { Ok(self.any_connection().await?.versions().feature(name)) })
    }

    pub fn transaction_coordinator<'a>(&'a self, id: &'a str) -> Boxed<'a, Result<i32>> {
        Box::pin(self.coordinator(CoordinatorKind::Transaction, id))
    }

    async fn coordinator(&self, kind: CoordinatorKind, key: &str) -> Result<i32> {
        let entry = (kind, key.to_string());
        if let Some(node) = self.state().coordinators.get(&entry) {
            return Ok(*node);
        }
        let request = FindCoordinatorRequest {
            key: key.to_string(),
            key_type: kind as i8,
            ..Default::default()
        };
        let connection = self.any_connection().await?;
        let response = connection.request(&request).await?;
        Error::check(response.error_code, || format!("finding the coordinator of {key}"))?;
        let address = format!("{}:{}", response.host, response.port);
        let mut state = self.state();
        state.metadata.cache_address(response.node_id, address);
        state.coordinators.insert(entry, response.node_id);
        Ok(response.node_id)
    }
}
