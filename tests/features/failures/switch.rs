use std::net::SocketAddr;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio::task::JoinSet;

/// A way to a server that can be cut.
pub(crate) struct Switch {
    pub(crate) url: String,
    /// The open connections, or `None` while it is off.
    links: std::sync::Arc<Mutex<Option<JoinSet<()>>>>,
}

impl Switch {
    pub(crate) async fn before(url: &str) -> Self {
        let server = url
            .split_once('@')
            .unwrap()
            .1
            .split(['/', '?'])
            .next()
            .unwrap()
            .to_owned();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address: SocketAddr = listener.local_addr().unwrap();
        let switch = Self {
            url: url.replacen(&server, &address.to_string(), 1),
            links: Mutex::new(Some(JoinSet::new())).into(),
        };
        let links = switch.links.clone();
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                if let Some(links) = &mut *links.lock().await {
                    let mut server = TcpStream::connect(&server).await.unwrap();
                    client.set_nodelay(true).and(server.set_nodelay(true)).unwrap();
                    links.spawn(async move { drop(tokio::io::copy_bidirectional(&mut client, &mut server).await) });
                }
            }
        });
        switch
    }

    pub(crate) async fn turn(&self, is_on: bool) {
        let earlier = std::mem::replace(&mut *self.links.lock().await, is_on.then(JoinSet::new));
        earlier.unwrap_or_default().shutdown().await;
    }
}
