//! Drives headless Chromium.

use std::process::Command;

use fantoccini::{Client, ClientBuilder, Locator};
use hyper_util::client::legacy::connect::HttpConnector;
use idem_tests::examples::Process;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::task::block_in_place;

use crate::until;

const ARGUMENTS: [&str; 8] = [
    "--headless=new",
    // The sandbox does not start as root, which is how containers run tests.
    "--no-sandbox",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    // With a pipe, the browser ends when its driver does.
    "--remote-debugging-pipe",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    "--window-size=1200,1300",
];

pub(crate) struct Browser {
    client: Client,
    _driver: Process,
    _profile: TempDir,
}

impl Browser {
    pub(crate) async fn open(url: &str) -> Self {
        let profile = TempDir::new().unwrap();
        let mut command = Command::new("chromedriver");
        let mut driver = Process::start(command.arg("--port=0").env("TMPDIR", profile.path()), "chromedriver");
        let port = block_in_place(|| {
            let line = driver.wait_for("its port", |line| line.contains("started successfully"));
            line.rsplit(' ').next().unwrap().trim_end_matches('.').to_owned()
        });
        let capabilities = [("goog:chromeOptions".to_owned(), json!({ "args": ARGUMENTS }))];
        let mut builder = ClientBuilder::new(HttpConnector::new());
        builder.capabilities(capabilities.into_iter().collect());
        let client = builder.connect(&format!("http://127.0.0.1:{port}")).await.unwrap();
        client.goto(url).await.unwrap();
        Self {
            client,
            _driver: driver,
            _profile: profile,
        }
    }

    pub(crate) async fn go(&self, url: &str) {
        self.client.goto(url).await.unwrap();
    }

    pub(crate) async fn back(&self) {
        self.client.back().await.unwrap();
    }

    pub(crate) async fn reload(&self) {
        self.client.refresh().await.unwrap();
    }

    pub(crate) async fn sign_out(&self) {
        self.client.delete_all_cookies().await.unwrap();
    }

    pub(crate) async fn resize(&self, width: u32, height: u32) {
        self.client.set_window_size(width, height).await.unwrap();
    }

    pub(crate) async fn evaluate(&self, expression: &str) -> Value {
        self.client
            .execute(&format!("return {expression}"), Vec::new())
            .await
            .unwrap()
    }

    /// Waits until the page shows this text.
    pub(crate) async fn sees(&self, text: &str) {
        let shown = async || self.client.execute("return document.body.innerText", Vec::new()).await;
        let has_text = |shown: Value| shown.as_str().unwrap().contains(text);
        until(text, async || shown().await.is_ok_and(has_text)).await;
    }

    /// Clicks the first link or button with this text, once there is one.
    pub(crate) async fn click(&self, text: &str) {
        self.click_on(&format!("(//a|//button)[contains(., '{text}')]")).await;
    }

    pub(crate) async fn click_on(&self, xpath: &str) {
        // A page that refreshes itself may replace the element before it is clicked.
        let click = async || self.client.find(Locator::XPath(xpath)).await?.click().await;
        until(xpath, async || click().await.is_ok()).await;
    }

    /// Replaces the text of the field with this name.
    pub(crate) async fn enter(&self, name: &str, text: &str) {
        let field = self.client.find(Locator::Css(&format!("[name={name}]"))).await.unwrap();
        field.clear().await.unwrap();
        field.send_keys(text).await.unwrap();
    }

    /// Types wherever the focus is.
    pub(crate) async fn press(&self, keys: &str) {
        let focused = self.client.active_element().await.unwrap();
        focused.send_keys(keys).await.unwrap();
    }

    /// Saves what the window shows, if `IDEM_SCREENSHOTS` names a directory.
    pub(crate) async fn photograph(&self, name: &str) {
        if let Some(directory) = std::env::var_os("IDEM_SCREENSHOTS") {
            let file = std::path::Path::new(&directory).join(format!("{name}.png"));
            std::fs::write(file, self.client.screenshot().await.unwrap()).unwrap();
        }
    }

    pub(crate) async fn close(self) {
        self.client.close().await.unwrap();
    }
}

/// The driver's code for the key Enter.
pub(crate) const ENTER: char = '\u{e007}';
