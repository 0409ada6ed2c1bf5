//! An endpoint that moves from one server to another, as a managed database's does.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

pub(crate) struct Switch {
    pub(crate) port: u16,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    server: u16,
    accepted: usize,
    /// The connections that are open, numbered as they were accepted.
    open: BTreeSet<usize>,
    silence: CancellationToken,
}

impl Switch {
    pub(crate) async fn to(server: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let switch = Self {
            port: listener.local_addr().unwrap().port(),
            state: Arc::default(),
        };
        switch.lead_to(server);
        let state = Arc::clone(&switch.state);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(carry(client, Arc::clone(&state)));
            }
        });
        switch
    }

    /// Leads new connections to this port. The others stay where they are.
    pub(crate) fn lead_to(&self, server: u16) {
        let mut state = self.state.lock().unwrap();
        (state.server, state.silence) = (server, CancellationToken::new());
    }

    /// Drops everything on the connections to the current server, old and new, without closing them.
    pub(crate) fn silence(&self) {
        self.state.lock().unwrap().silence.cancel();
    }

    pub(crate) fn accepted(&self) -> usize {
        self.state.lock().unwrap().accepted
    }

    pub(crate) fn open(&self) -> BTreeSet<usize> {
        self.state.lock().unwrap().open.clone()
    }
}

async fn carry(mut client: TcpStream, state: Arc<Mutex<State>>) {
    let (number, port, silence) = {
        let mut state = state.lock().unwrap();
        state.accepted += 1;
        let number = state.accepted;
        state.open.insert(number);
        (number, state.server, state.silence.clone())
    };
    if let Ok(mut server) = TcpStream::connect(("127.0.0.1", port)).await {
        client.set_nodelay(true).unwrap();
        server.set_nodelay(true).unwrap();
        let carrying = tokio::io::copy_bidirectional(&mut client, &mut server);
        if silence.run_until_cancelled(carrying).await.is_none() {
            std::future::pending::<()>().await;
        }
    }
    state.lock().unwrap().open.remove(&number);
}
