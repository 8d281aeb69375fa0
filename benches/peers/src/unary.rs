//! Unary gRPC calls over a few connections, as a client in any language would make them.

use bytes::Bytes;
use cluster_bench::{Work, key_of};
use prost::Message;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

use crate::Result;
use crate::cluster::Data;
use crate::subject::{Called, Calls};

/// Connections, which the callers share.
const CONNECTIONS: usize = 10;

/// The puts and gets of a service.
pub trait Protocol: Send + Sync + 'static {
    fn put(channel: Channel, key: Bytes, value: Bytes) -> impl Future<Output = Outcome<()>> + Send;

    /// Reads a key; `None` if it does not exist.
    fn get(channel: Channel, work: Work, key: Bytes) -> impl Future<Output = Outcome<Option<Bytes>>> + Send;
}

pub type Outcome<T> = std::result::Result<T, Status>;

/// Calls on one server.
pub struct Unary<P> {
    channels: Vec<Channel>,
    data: Data,
    value: Bytes,
    protocol: std::marker::PhantomData<P>,
}

impl<P> Unary<P> {
    /// Connects with the first call.
    pub fn new(endpoint: &Endpoint, data: Data) -> Self {
        let channels = (0..CONNECTIONS).map(|_| endpoint.connect_lazy()).collect();
        Self { channels, data, value: data.value(), protocol: std::marker::PhantomData }
    }

    pub fn at(address: &str, data: Data) -> Result<Self> {
        Ok(Self::new(&Endpoint::from_shared(format!("http://{address}"))?, data))
    }
}

impl<P: Protocol> Calls for Unary<P> {
    async fn call(&self, work: Work, random: u64, callers: usize) -> Called {
        // The low bits select the key.
        let channel = self.channels[(random >> 40) as usize % callers.min(CONNECTIONS)].clone();
        let key = key_of(random % self.data.keys);
        if work == Work::Put {
            return P::put(channel, key, self.value.clone()).await.map_err(|status| status.to_string());
        }
        let value = P::get(channel, work, key).await.map_err(|status| status.to_string())?;
        self.data.check(value.as_deref())
    }
}

/// One call.
pub async fn unary<Q, A>(channel: Channel, request: Q, path: &'static str) -> Outcome<A>
where
    Q: Message + Send + Sync + 'static,
    A: Message + Default + Send + Sync + 'static,
{
    let mut grpc = Grpc::new(channel);
    grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let codec = ProstCodec::<Q, A>::default();
    let answer = grpc.unary(Request::new(request), PathAndQuery::from_static(path), codec).await?;
    Ok(answer.into_inner())
}
