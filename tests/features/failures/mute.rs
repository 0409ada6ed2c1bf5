use std::sync::{Arc, Mutex};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

/// A way to a server on which a connection can go silent in the middle of its work, without being closed.
pub(crate) struct Mute {
    pub(crate) url: String,
    trigger: Arc<Mutex<Option<&'static str>>>,
}

impl Mute {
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
        let mute = Self {
            url: url.replacen(&server, &listener.local_addr().unwrap().to_string(), 1),
            trigger: Arc::default(),
        };
        let trigger = mute.trigger.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(serve(
                    client,
                    TcpStream::connect(&server).await.unwrap(),
                    trigger.clone(),
                ));
            }
        });
        mute
    }

    /// The next connection that sends this text never gets an answer again.
    pub(crate) fn at(&self, text: &'static str) {
        *self.trigger.lock().unwrap() = Some(text);
    }

    pub(crate) fn has_struck(&self) -> bool {
        self.trigger.lock().unwrap().is_none()
    }
}

async fn serve(mut client: TcpStream, mut server: TcpStream, trigger: Arc<Mutex<Option<&'static str>>>) {
    client.set_nodelay(true).and(server.set_nodelay(true)).unwrap();
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();
    let requests = async {
        let mut buffer = vec![0; 65536];
        while let Ok(read @ 1..) = from_client.read(&mut buffer).await {
            let sent = String::from_utf8_lossy(&buffer[..read]);
            if trigger.lock().unwrap().take_if(|text| sent.contains(*text)).is_some() {
                std::future::pending::<()>().await;
            }
            to_server.write_all(&buffer[..read]).await.ok();
        }
    };
    tokio::select! {
        () = requests => {}
        _ = tokio::io::copy(&mut from_server, &mut to_client) => {}
    }
}
